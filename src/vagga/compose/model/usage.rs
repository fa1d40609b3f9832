//! Lists where a Compose service uses variables, for the checks of a deployment.

use super::ModelSource;
use super::environment::ServiceEnvironment;
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue};
use crate::variables::{ReferenceForm, VariableReference};

/// Keys that have no effect on a release.
const IGNORED_KEYS: [&str; 8] = [
    "annotations",
    "cache_from",
    "cache_to",
    "develop",
    "labels",
    "logging",
    // Each step is a service with its own uses.
    "pre_start",
    "pull_policy",
];

/// The moment at which the value of a variable is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VariableNeed {
    /// The container starts. Only then can a secret provide the value.
    AtStart,
    /// The release is built and exported.
    AtExport,
    /// A host port is parsed during the export, but may be missing.
    HostPort,
    Never,
}

/// A reference to a variable, and its place in the Compose file.
#[derive(Debug, Clone)]
pub struct VariableUse {
    pub reference: VariableReference,
    /// `FILE:LINE`.
    pub location: String,
    /// The key of the service, or the top-level key.
    pub key: String,
    /// The environment variable whose value contains the reference.
    pub variable: Option<String>,
    pub need: VariableNeed,
    /// Whether the text is split into arguments after the substitution.
    pub is_split: bool,
    /// Whether the reference is in `build.args`. A deployment decrypts such a secret for the build.
    pub is_build_argument: bool,
}

impl VariableUse {
    fn new(reference: VariableReference, location: &str, key: &str, need: VariableNeed) -> VariableUse {
        VariableUse {
            reference,
            location: location.into(),
            key: key.into(),
            variable: None,
            need,
            is_split: false,
            is_build_argument: false,
        }
    }

    /// Returns whether the service cannot be built or exported, because this reference has no value.
    pub fn blocks_export(&self) -> bool {
        self.need == VariableNeed::AtExport && !self.reference.missing.is_empty()
    }

    pub fn is_needed_for_export(&self) -> bool {
        matches!(self.need, VariableNeed::AtExport | VariableNeed::HostPort)
    }

    pub fn needs_clear_text(&self) -> bool {
        self.is_needed_for_export() && !self.is_build_argument
    }
}

/// Returns the service `item` without the keys that lack a value, so that the rest can be validated and a deployment
/// can ask for those values. A build is kept, because other services may use its image.
pub(super) fn without_incomplete_keys(item: &ComposeYamlNode, uses: &[VariableUse]) -> ComposeYamlNode {
    let mut item = item.clone();
    for usage in uses.iter().filter(|usage| usage.blocks_export()) {
        match (usage.key.as_str(), item.get_mut("image")) {
            ("build", _) => {}
            ("image", Some(image)) => image.value = ComposeYamlValue::Text("unknown".into()),
            (key, _) => item.remove(key),
        }
    }
    item
}

/// Returns the references of the service `item`.
pub(super) fn find(
    source: &ModelSource,
    item: &ComposeYamlNode,
    environment: &ServiceEnvironment,
) -> Vec<VariableUse> {
    let mut uses = Vec::new();
    for definition in &environment.variables {
        uses.extend(definition.references.iter().map(|reference| VariableUse {
            variable: Some(definition.name.clone()),
            ..VariableUse::new(
                reference.clone(),
                &definition.location,
                "environment",
                VariableNeed::AtStart,
            )
        }));
    }
    for (key, node) in item.entries().iter().filter(|(key, _)| key != "environment") {
        add_uses(&mut uses, node, &[key], None);
    }
    let arguments = item
        .get("build")
        .into_iter()
        .flat_map(|build| build.get_pairs("args"));
    for (name, _, node) in arguments.filter(|(_, value, _)| value.is_none()) {
        let reference = source
            .variables
            .implicit_reference(&name, ReferenceForm::Optional);
        uses.push(VariableUse {
            is_build_argument: true,
            ..VariableUse::new(reference, &node.location, "build", VariableNeed::AtExport)
        });
    }
    for (key, need) in [
        ("secrets", VariableNeed::AtStart),
        ("configs", VariableNeed::AtExport),
        ("volumes", VariableNeed::AtExport),
    ] {
        let entries = item.get_list(key).into_iter();
        let names = entries.filter_map(|entry| entry.text().or(entry.get_text("source"))?.split(':').next());
        for definition in names.filter_map(|name| source.document.get(key)?.get(name)) {
            add_uses(&mut uses, definition, &[key], None);
            if let Some(name) = definition.get_text("environment") {
                let reference = source.variables.implicit_reference(name, ReferenceForm::Required);
                uses.push(VariableUse::new(reference, &definition.location, key, need));
            }
        }
    }
    if let Some(include) = source.document.get("include") {
        add_uses(&mut uses, include, &["include"], None);
    }
    uses
}

/// Adds the references below `node`, which is at the keys `path` and at the position `index` of a list.
fn add_uses(uses: &mut Vec<VariableUse>, node: &ComposeYamlNode, path: &[&str], index: Option<usize>) {
    match &node.value {
        ComposeYamlValue::Null => {}
        ComposeYamlValue::List(items) => {
            for (index, item) in items.iter().enumerate() {
                add_uses(uses, item, path, Some(index));
            }
        }
        ComposeYamlValue::Map(entries) => {
            for (key, item) in entries {
                add_uses(uses, item, &[path, &[key]].concat(), None);
            }
        }
        ComposeYamlValue::Text(text) => {
            for reference in node.references.as_deref().into_iter().flatten() {
                // In a health check, CMD precedes the program.
                let program_index = usize::from(path == ["healthcheck", "test"]);
                let is_program = index.unwrap_or(0) == program_index
                    && !reference.text.is_empty()
                    && text.starts_with(&reference.text);
                let need = match path {
                    _ if path
                        .iter()
                        .any(|key| IGNORED_KEYS.contains(key) || key.starts_with("x-")) =>
                    {
                        VariableNeed::Never
                    }
                    ["command" | "entrypoint"]
                    | ["healthcheck", "test"]
                    | ["post_start" | "pre_stop", "command"]
                        if !is_program =>
                    {
                        VariableNeed::AtStart
                    }
                    ["secrets", "content"] | ["post_start" | "pre_stop", "environment", ..] => {
                        VariableNeed::AtStart
                    }
                    ["ports"] if reference.precedes_colon => VariableNeed::HostPort,
                    ["ports", "published" | "host_ip"] => VariableNeed::HostPort,
                    _ => VariableNeed::AtExport,
                };
                uses.push(VariableUse {
                    is_split: index.is_none() && matches!(path, [.., "command" | "entrypoint"]),
                    is_build_argument: matches!(path, ["build", "args", ..]),
                    ..VariableUse::new(
                        reference.clone(),
                        &node.location,
                        path.first().unwrap_or(&""),
                        need,
                    )
                });
            }
        }
    }
}
