//! Lists where the services of a Compose project use and define variables, for the checks of a deployment.

use std::collections::{BTreeMap, BTreeSet};

use sys::path::ConfinedRootDir;

use super::environment::{self, VariableDefinition};
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue};
use crate::translate::service::string_list;
use crate::variables::{
    ComposeHostInputs, InterpolationContext, InterpolationScope, ReferenceForm, VariableReference,
};

/// Keys that have no effect on a release.
const IGNORED_KEYS: [&str; 7] = [
    "annotations",
    "cache_from",
    "cache_to",
    "develop",
    "labels",
    "logging",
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
}

/// An entry of `env_file`.
#[derive(Debug, Clone)]
pub struct EnvFileUse {
    pub path: String,
    pub location: String,
    pub is_required: bool,
}

/// The variables of one service.
#[derive(Debug, Default)]
pub struct ServiceVariableUsage {
    pub image: String,
    pub profiles: Vec<String>,
    /// Includes the uses in the top-level definitions that affect the service.
    pub uses: Vec<VariableUse>,
    pub environ: BTreeMap<String, VariableDefinition>,
    pub env_files: Vec<EnvFileUse>,
}

/// The variables of a Compose project.
#[derive(Debug, Default)]
pub struct ComposeVariableUsage {
    pub compose_files: Vec<String>,
    /// The path of the project's `.env`, which need not exist.
    pub dotenv_path: String,
    pub dotenv_values: BTreeMap<String, String>,
    /// `dotenv_path` and the variable files of `include`.
    pub dotenv_files: BTreeSet<String>,
    /// The files of the top-level `secrets`.
    pub secret_files: Vec<String>,
    pub services: BTreeMap<String, ServiceVariableUsage>,
}

impl ComposeVariableUsage {
    /// Reads the Compose `files`, or the default files if the list is empty.
    pub fn read(
        project: &ConfinedRootDir,
        files: &[String],
        host: ComposeHostInputs,
    ) -> Result<Self, String> {
        let context = InterpolationContext {
            host: ComposeHostInputs {
                is_in_memory: true,
                ..host
            },
            ..InterpolationContext::default()
        };
        let compose_files = match files {
            [] => crate::default_files(project, &context)?,
            _ => files.to_vec(),
        };
        let (document, variables, _) = crate::load_merged(project, &compose_files, &context)?;
        let entries = |key| document.get(key).into_iter().flat_map(ComposeYamlNode::entries);
        let mut services = BTreeMap::new();
        for (name, item) in entries("services") {
            services.insert(
                name.clone(),
                ServiceVariableUsage::read(project, &document, &variables, item)?,
            );
        }
        let secret_files = entries("secrets")
            .filter_map(|(_, secret)| crate::load::paths::join("", secret.get_text("file")?));
        Ok(ComposeVariableUsage {
            dotenv_path: crate::dotenv_path(
                project,
                compose_files.first().map_or("", String::as_str),
                &context.host,
            ),
            dotenv_values: variables.defaults,
            dotenv_files: context.dotenv_files.take(),
            secret_files: secret_files.collect(),
            compose_files,
            services,
        })
    }

    pub fn uses(&self) -> impl Iterator<Item = &VariableUse> {
        self.services.values().flat_map(|service| &service.uses)
    }

    pub fn uses_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a VariableUse> {
        self.uses().filter(move |usage| usage.reference.name == name)
    }

    /// Returns whether the variable `name` is used where a secret cannot work.
    pub fn needs_clear_text(&self, name: &str) -> bool {
        self.uses_of(name).any(VariableUse::needs_clear_text)
    }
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
        }
    }

    pub fn needs_clear_text(&self) -> bool {
        matches!(self.need, VariableNeed::AtExport | VariableNeed::HostPort)
    }
}

impl ServiceVariableUsage {
    fn read(
        project: &ConfinedRootDir,
        document: &ComposeYamlNode,
        variables: &InterpolationScope<'_>,
        item: &ComposeYamlNode,
    ) -> Result<Self, String> {
        let list = |key| item.get(key).into_iter().flat_map(ComposeYamlNode::list);
        let env_files = list("env_file").filter_map(|entry| {
            Some(EnvFileUse {
                path: environment::env_file_path(entry)?,
                location: entry.location.to_string(),
                is_required: entry.get_text("required") != Some("false"),
            })
        });
        let mut service = ServiceVariableUsage {
            image: item.get_text("image").unwrap_or_default().into(),
            profiles: string_list(item.get("profiles")),
            env_files: env_files.collect(),
            ..ServiceVariableUsage::default()
        };
        for definition in environment::definitions(project, variables, item)?.1 {
            service
                .uses
                .extend(definition.references.iter().map(|reference| VariableUse {
                    variable: Some(definition.name.clone()),
                    ..VariableUse::new(
                        reference.clone(),
                        &definition.location,
                        "environment",
                        VariableNeed::AtStart,
                    )
                }));
            service.environ.insert(definition.name.clone(), definition);
        }
        for (key, node) in item.entries().iter().filter(|(key, _)| key != "environment") {
            service.add_uses(node, &[key], None);
        }
        let arguments = item.get("build").and_then(|build| build.get("args"));
        for (name, _, node) in arguments
            .into_iter()
            .flat_map(ComposeYamlNode::pairs)
            .filter(|(_, value, _)| value.is_none())
        {
            let reference = variables.implicit_reference(&name, ReferenceForm::Optional);
            service.uses.push(VariableUse::new(
                reference,
                &node.location,
                "build",
                VariableNeed::AtExport,
            ));
        }
        for key in ["secrets", "configs", "volumes"] {
            let names =
                list(key).filter_map(|entry| entry.text().or(entry.get_text("source"))?.split(':').next());
            for definition in names.filter_map(|name| document.get(key)?.get(name)) {
                service.add_uses(definition, &[key], None);
                if let Some(name) = definition.get_text("environment") {
                    let need = if key == "secrets" {
                        VariableNeed::AtStart
                    } else {
                        VariableNeed::AtExport
                    };
                    let reference = variables.implicit_reference(name, ReferenceForm::Required);
                    service
                        .uses
                        .push(VariableUse::new(reference, &definition.location, key, need));
                }
            }
        }
        if let Some(include) = document.get("include") {
            service.add_uses(include, &["include"], None);
        }
        Ok(service)
    }

    /// Adds the references below `node`, which is at the keys `path` and at the position `index` of a list.
    fn add_uses(&mut self, node: &ComposeYamlNode, path: &[&str], index: Option<usize>) {
        match &node.value {
            ComposeYamlValue::Null => {}
            ComposeYamlValue::List(items) => {
                for (index, item) in items.iter().enumerate() {
                    self.add_uses(item, path, Some(index));
                }
            }
            ComposeYamlValue::Map(entries) => {
                for (key, item) in entries {
                    self.add_uses(item, &[path, &[key]].concat(), None);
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
                        ["command" | "entrypoint"] | ["healthcheck", "test"] if !is_program => {
                            VariableNeed::AtStart
                        }
                        ["secrets", "content"] => VariableNeed::AtStart,
                        ["ports"] if reference.precedes_colon => VariableNeed::HostPort,
                        ["ports", "published" | "host_ip"] => VariableNeed::HostPort,
                        _ => VariableNeed::AtExport,
                    };
                    self.uses.push(VariableUse {
                        is_split: index.is_none() && matches!(path, ["command" | "entrypoint"]),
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
}
