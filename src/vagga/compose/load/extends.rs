//! `extends`: a service inherits the keys of another service, in the same file or in another one.

use std::rc::Rc;

use vagga_base::expansion::InputExpansionByteBudget;

use super::paths::join;
use super::tree::ComposeYamlNode;

/// Maximum length of a chain of services that extend one another.
const MAX_CHAIN: usize = 64;

/// The services of one file, before their `extends` keys are resolved.
pub struct ComposeServiceFile {
    /// The file's path in the project. It is empty if the services come from the merged Compose
    /// configuration.
    pub path: String,
    /// Base directory for relative paths.
    pub dir: String,
    /// The `services` mapping.
    pub services: ComposeYamlNode,
}

/// Callback that loads another Compose file of the project. Returns `None` if the file is not available.
pub type ComposeFileLoader<'a> = &'a mut dyn FnMut(&str) -> Result<Option<Rc<ComposeServiceFile>>, String>;

/// Returns the Compose service `service` from `file`, merged with everything that it inherits through
/// `extends`. If a base service is not available, the `extends` key is kept, so that it causes a warning when
/// the service is converted.
///
/// Errors have the form `FILE:LINE: REASON`.
pub fn resolve(
    file: &Rc<ComposeServiceFile>,
    service: &ComposeYamlNode,
    open: ComposeFileLoader<'_>,
    budget: &InputExpansionByteBudget,
) -> Result<ComposeYamlNode, String> {
    let mut file = file.clone();
    let mut resolved = service.clone();
    let mut derived = Vec::new();
    let mut visited: Vec<(String, String)> = Vec::new();
    while let Some(extends) = resolved.get("extends") {
        let fail = |reason: String| format!("{}: extends: {reason}", extends.location);
        let name = extends
            .text()
            .or_else(|| extends.get_text("service"))
            .unwrap_or_default();
        if let Some(path) = extends.get_text("file") {
            let Some(other) = join(&file.dir, path)
                .map(|path| open(&path))
                .transpose()?
                .flatten()
            else {
                break;
            };
            if other.services.get(name).is_none() {
                return Err(fail(format!(
                    "service {name:?} is not defined in {}; check the service name and the file",
                    other.path
                )));
            }
            file = other;
        }
        let Some(base) = file.services.get(name) else {
            break;
        };
        let key = (file.path.clone(), name.to_string());
        if visited.contains(&key) {
            return Err(fail(format!(
                "service {name:?} extends itself; remove one `extends` to break the cycle"
            )));
        }
        if visited.len() >= MAX_CHAIN {
            return Err(fail(format!(
                "more than {MAX_CHAIN} services extend one another in a chain; use fewer levels of \
                 `extends`"
            )));
        }
        visited.push(key);
        budget.spend(base.size()).map_err(fail)?;
        derived.push(std::mem::replace(&mut resolved, base.clone()));
    }
    Ok(derived.into_iter().rev().fold(resolved, inherit))
}

/// Merges `service` over its `base`.
fn inherit(mut base: ComposeYamlNode, mut service: ComposeYamlNode) -> ComposeYamlNode {
    service.remove("extends");
    base.merge("", ComposeYamlNode { tag: None, ..service });
    base
}
