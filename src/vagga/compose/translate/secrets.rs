//! Converts the `secrets` and `configs` keys of a Compose service, which place individual files in its
//! container.

use std::path::Path;

use vagga_base::yaml::{GeneratedYamlMappingEntry, GeneratedYamlValue};

use super::volumes::{container_path, project_relative};
use crate::load::paths::join;
use crate::load::tree::ComposeYamlNode;
use crate::variables::InterpolationScope;
use crate::ConfigImportWarning;

/// Default directory for secrets in a container.
const SECRETS_DIR: &str = "/run/secrets";

/// The volumes and build steps that provide a service's secrets and configs.
#[derive(Debug, Default)]
pub struct SecretAndConfigFiles {
    /// Volumes that are mounted while the service runs.
    pub volumes: Vec<GeneratedYamlMappingEntry>,
    /// Build steps that write files into the service's container.
    pub steps: Vec<GeneratedYamlValue>,
}

/// The source of the content of a Compose secret or config.
enum ComposeSecretContentOrigin {
    /// The path of a file in the project.
    File(String),
    Text(String),
}

/// Converts the `secrets` and `configs` of the service `item`. `config` is the whole Compose file, which has
/// their top-level definitions.
pub fn translate(
    config: &ComposeYamlNode,
    variables: &InterpolationScope<'_>,
    item: &ComposeYamlNode,
    notes: &mut Vec<ConfigImportWarning>,
) -> SecretAndConfigFiles {
    let mut files = SecretAndConfigFiles::default();
    // Secrets with inline values go in a tmpfs, so that they are not stored in an image.
    let mut in_memory: Vec<(String, String)> = Vec::new();
    for (kind, dir) in [("secrets", SECRETS_DIR), ("configs", "/")] {
        for reference in item.get(kind).map(ComposeYamlNode::list).unwrap_or_default() {
            let name = reference.text().or_else(|| reference.get_text("source"));
            let name = name.unwrap_or_default();
            let definition = config.get(kind).and_then(|all| all.get(name));
            let content = match content_source(definition, variables) {
                Ok(content) => content,
                Err(reason) => {
                    notes.push(ConfigImportWarning::new(
                        &reference.location,
                        format!("{kind}: {name} {reason}"),
                    ));
                    continue;
                }
            };
            let target = Path::new(dir).join(reference.get_text("target").unwrap_or(name));
            let secret_name = target
                .strip_prefix(SECRETS_DIR)
                .map(|rest| rest.to_string_lossy().into_owned());
            let target = target.to_string_lossy().into_owned();
            match (content, secret_name) {
                (ComposeSecretContentOrigin::File(source), secret_name) => {
                    in_memory.extend(secret_name.ok().map(|name| (name, String::new())));
                    let value = GeneratedYamlValue::tagged("BindRO", GeneratedYamlValue::text(source));
                    files.volumes.push(GeneratedYamlMappingEntry::new(target, value));
                }
                (ComposeSecretContentOrigin::Text(text), Ok(name)) => in_memory.push((name, text)),
                (ComposeSecretContentOrigin::Text(_), Err(_)) if kind == "secrets" => {
                    let text = format!(
                        "secrets: {name} was skipped, because it would be stored in the image; choose a \
                         `target` in {SECRETS_DIR}, or use `file`"
                    );
                    notes.push(ConfigImportWarning::new(&reference.location, text));
                }
                (ComposeSecretContentOrigin::Text(text), Err(_)) => {
                    files.steps.push(GeneratedYamlValue::tagged(
                        "Text",
                        GeneratedYamlValue::pairs([(target, text)]),
                    ));
                }
            }
        }
    }
    if in_memory.iter().any(|(_, text)| !text.is_empty()) {
        let content = GeneratedYamlValue::Map(vec![GeneratedYamlMappingEntry::new(
            "files",
            GeneratedYamlValue::pairs(in_memory),
        )]);
        files.volumes.insert(
            0,
            GeneratedYamlMappingEntry::new(SECRETS_DIR, GeneratedYamlValue::tagged("Tmpfs", content)),
        );
    }
    files
}

/// Converts the `secrets` of a service's `build`. `definitions` is the top-level `secrets` section.
pub fn build_secrets(
    definitions: Option<&ComposeYamlNode>,
    build: &ComposeYamlNode,
    notes: &mut Vec<ConfigImportWarning>,
) -> Vec<GeneratedYamlMappingEntry> {
    let mut entries = Vec::new();
    for reference in build
        .get("secrets")
        .map(ComposeYamlNode::list)
        .unwrap_or_default()
    {
        let name = reference
            .text()
            .or(reference.get_text("source"))
            .unwrap_or_default();
        let get = |key| definitions?.get(name)?.get_text(key);
        let (tag, source) = match (get("environment"), get("file").and_then(|file| join("", file))) {
            (Some(variable), _) => ("Env", variable.into()),
            (_, Some(file)) => ("File", file),
            _ => {
                let text = format!("build: the secret {name} needs `environment` or a `file` in the project");
                notes.push(ConfigImportWarning::new(&reference.location, text));
                continue;
            }
        };
        let source = GeneratedYamlValue::tagged(tag, GeneratedYamlValue::Text(source));
        entries.push(GeneratedYamlMappingEntry::new(
            reference.get_text("target").unwrap_or(name),
            source,
        ));
    }
    entries
}

/// Returns the content source of a top-level secret or config. The error describes the problem and its fix.
fn content_source(
    definition: Option<&ComposeYamlNode>,
    variables: &InterpolationScope<'_>,
) -> Result<ComposeSecretContentOrigin, String> {
    let Some(definition) = definition else {
        return Err(
            "is not defined at the top level of the Compose file; define it there, or remove it from the \
             service"
                .into(),
        );
    };
    if let Some(name) = definition.get_text("environment") {
        let value = variables
            .get(name)
            .map(String::from)
            .or_else(|| variables.unset_marker(name))
            .map(ComposeSecretContentOrigin::Text);
        return value.ok_or_else(|| {
            format!("comes from the environment variable {name}, which is not set; set it in .env")
        });
    }
    if let Some(text) = definition.get_text("content") {
        return Ok(ComposeSecretContentOrigin::Text(text.into()));
    }
    let file = definition.get_text("file").and_then(project_relative);
    let file = file.map(|file| ComposeSecretContentOrigin::File(container_path(&file)));
    file.ok_or_else(|| {
        "has no `file` inside the project, so it was not imported; save its content to a \
        project file and name that file in `file`"
            .into()
    })
}
