//! The keys `secrets` and `configs`, which place single files in a container or a build.

use std::path::{Path, PathBuf};

use vagga_base::build_secret::BuildSecretSource;

use super::ModelSource;
use super::volumes::{bind_source, outside_project_note};
use crate::Checked;
use crate::load::paths::{join, project_relative};
use crate::load::tree::ComposeYamlNode;

/// Default directory for secrets in a container.
pub const SECRETS_DIR: &str = "/run/secrets";

/// A secret or config of a service.
#[derive(Debug)]
pub struct MountedFile {
    /// The path in the container.
    pub target: PathBuf,
    pub content: FileContent,
    /// The item of the service's list, with its options.
    pub(super) entry: ComposeYamlNode,
}

#[derive(Debug)]
pub enum FileContent {
    ProjectFile(PathBuf),
    Text(String),
}

impl MountedFile {
    pub(super) fn read_all(source: &ModelSource, item: &ComposeYamlNode) -> Vec<Checked<MountedFile>> {
        let mut files = Vec::new();
        for (kind, dir) in [("secrets", SECRETS_DIR), ("configs", "/")] {
            for entry in item.get_list(kind) {
                let name = definition_name(entry);
                let target = Path::new(dir).join(entry.get_text("target").unwrap_or(name));
                let definition = source.document.get(kind).and_then(|all| all.get(name));
                let warning = |reason: &str| entry.warning(format!("{kind}: {name} {reason}"));
                files.push(match read_content(source, definition) {
                    Ok(Some(FileContent::Text(_))) if kind == "secrets" && !target.starts_with(SECRETS_DIR) => {
                        let reason = format!(
                            "was skipped, because it would be stored in the image; choose a `target` in {SECRETS_DIR}, \
                             or use `file`"
                        );
                        Err(warning(&reason).unsupported(kind, Some(name)))
                    }
                    Ok(Some(content)) => Ok(MountedFile { target, content, entry: entry.clone() }),
                    Ok(None) => {
                        let reason = "has no `file` inside the project, so it was not imported; save its content to a \
                                      project file and name that file in `file`";
                        Err(warning(reason).unsupported(kind, Some(name)))
                    }
                    Err(reason) => Err(warning(&reason)),
                });
            }
        }
        files
    }
}

/// Returns the ID and the source of an entry of `build.secrets`.
pub(super) fn read_build_secret(
    source: &ModelSource,
    entry: &ComposeYamlNode,
) -> Checked<(String, BuildSecretSource)> {
    let name = definition_name(entry);
    let get = |key| source.document.get("secrets")?.get(name)?.get_text(key);
    let refuse = |problem: &str| {
        let warning = entry.warning(format!("build: the secret {name}: {problem}"));
        warning.unsupported("build.secrets", Some(name))
    };
    let source = match (get("environment"), get("file")) {
        (Some(variable), _) => BuildSecretSource::Env(variable.into()),
        (_, Some(file)) => match join("", file) {
            Some(path) => BuildSecretSource::File(path.into()),
            None => bind_source(file, &source.variables.context.host)
                .map(BuildSecretSource::External)
                .ok_or_else(|| refuse(&outside_project_note(file)))?,
        },
        _ => return Err(refuse("add `environment` or `file` to its definition")),
    };
    Ok((entry.get_text("target").unwrap_or(name).into(), source))
}

/// Returns the name of the top-level secret or config that `entry` refers to.
pub(crate) fn definition_name(entry: &ComposeYamlNode) -> &str {
    entry.text().or(entry.get_text("source")).unwrap_or_default()
}

/// Returns the content of a top-level secret or config, or `None` if it is outside the project. The error describes
/// the problem and its fix.
fn read_content(
    source: &ModelSource,
    definition: Option<&ComposeYamlNode>,
) -> Result<Option<FileContent>, String> {
    let definition = definition.ok_or(
        "is not defined at the top level of the Compose file; define it there, or remove it from the service",
    )?;
    if let Some(name) = definition.get_text("environment") {
        let value = source.variables.get_at(name, &definition.location);
        return match value.or_else(|| source.variables.context.host.is_deployment.then(String::new)) {
            Some(value) => Ok(Some(FileContent::Text(value))),
            None => Err(format!(
                "comes from the environment variable {name}, which is not set; set it in .env"
            )),
        };
    }
    if let Some(text) = definition.get_string("content") {
        return Ok(Some(FileContent::Text(text)));
    }
    let file = definition.get_text("file").and_then(project_relative);
    Ok(file.map(FileContent::ProjectFile))
}
