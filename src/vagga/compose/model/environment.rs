//! The keys `environment` and `env_file` of a Compose service.

use std::collections::BTreeSet;

use sys::path::ConfinedRootDir;
use vagga_base::environ_file;

use crate::ConfigImportWarning;
use crate::files::{find_template, read_project_file};
use crate::load::paths::join;
use crate::load::tree::ComposeYamlNode;
use crate::variables::dotenv::{self, DotenvAssignment};
use crate::variables::{InterpolationScope, ReferenceForm, VariableReference};

#[derive(Debug)]
pub struct ServiceEnvironment {
    /// The variables in the order of their last assignment. A variable without a value stays unset.
    pub variables: Vec<VariableDefinition>,
    pub env_files: Vec<EnvFileUse>,
    /// The container path of an `env_file` that vagga reads when the service starts. `variables` lacks its values.
    pub referenced_file: Option<String>,
    /// The entries of `env_file` that cannot be read.
    pub unread_files: Vec<ConfigImportWarning>,
}

/// An entry of `env_file`.
#[derive(Debug, Clone)]
pub struct EnvFileUse {
    pub path: String,
    pub location: String,
    pub is_required: bool,
}

/// The assignment that determines an environment variable of a service.
#[derive(Debug, Clone)]
pub struct VariableDefinition {
    pub name: String,
    pub value: Option<String>,
    /// `FILE:LINE`, or only the path of a file whose values come from a deploy file.
    pub location: String,
    /// The `env_file` that contains the assignment.
    pub file: Option<String>,
    pub references: Vec<VariableReference>,
}

impl ServiceEnvironment {
    pub(super) fn read(
        project: &ConfinedRootDir,
        variables: &InterpolationScope<'_>,
        item: &ComposeYamlNode,
    ) -> Result<Self, String> {
        let env_files = item.get_list("env_file").into_iter().filter_map(|entry| {
            Some(EnvFileUse {
                path: env_file_path(entry)?,
                location: entry.location.to_string(),
                is_required: !entry.is_optional(),
            })
        });
        let mut unread_files = Vec::new();
        let (referenced_file, variables) = definitions(project, variables, item, &mut unread_files)?;
        Ok(ServiceEnvironment {
            variables,
            env_files: env_files.collect(),
            referenced_file,
            unread_files,
        })
    }

    /// Returns the names under `environment` that have no value. They remove the image's variables.
    pub fn unset_names(&self) -> impl Iterator<Item = &String> {
        let variables = self.variables.iter();
        let unset = variables.filter(|variable| variable.value.is_none() && variable.file.is_none());
        unset.map(|variable| &variable.name)
    }

    pub fn get(&self, name: &str) -> Option<&VariableDefinition> {
        self.variables.iter().find(|definition| definition.name == name)
    }
}

/// Returns the path for the container's `environ-file` key, if any, and the environment variables of the
/// Compose service `item`.
///
/// If the service has a single `env_file` that vagga parses in the same way as Compose, a printed
/// configuration refers to that file. Otherwise the values are copied into the configuration.
fn definitions(
    project: &ConfinedRootDir,
    variables: &InterpolationScope<'_>,
    item: &ComposeYamlNode,
    unread_files: &mut Vec<ConfigImportWarning>,
) -> Result<(Option<String>, Vec<VariableDefinition>), String> {
    let host = &variables.context.host;
    let mut environ: Vec<VariableDefinition> = Vec::new();
    let mut define = |mut definition: VariableDefinition| {
        if definition.value.is_none() {
            definition.value = variables.get_at(&definition.name, &definition.location);
            // The lines of a private file lack a value only because a deployment does not read it.
            if !definition.file.as_ref().is_some_and(|file| host.is_private(file)) {
                definition.references =
                    vec![variables.implicit_reference(&definition.name, ReferenceForm::Optional)];
            }
        }
        environ.push(definition);
    };
    let mut earlier_files = variables.child();
    let files = item.get_list("env_file");
    let mut referenced_file = None;
    for file in &files {
        if let Some((path, values)) = env_file_path(file).and_then(|path| host.env_files.get_key_value(&path))
        {
            earlier_files.overrides.extend(values.clone());
            for (name, value) in values.clone() {
                define(VariableDefinition {
                    name,
                    value: Some(value),
                    location: path.clone(),
                    file: Some(path.clone()),
                    references: Vec::new(),
                });
            }
            continue;
        }
        let Some((path, text)) = read_env_file(project, variables, file, unread_files) else {
            continue;
        };
        // A deployment asks the user to accept the usual format, in which it has stored the file's values.
        let all = match file.get_text("format") {
            Some("raw") if !host.is_deployment => dotenv::parse_raw(&text),
            _ => dotenv::parse(&text, &earlier_files)
                .map_err(|(line, reason)| format!("{path}:{line}: {reason}"))?,
        };
        variables.context.warn_about_unset(&path, &all);
        // A deployment uses only the names in a private `environ-file`, and works if that file is missing.
        let is_private = host.is_private(&path);
        let prefers_reference = is_private || (files.len() == 1 && !host.is_in_memory);
        if prefers_reference && referenced_file.is_none() && parses_identically(&text, &all) {
            referenced_file = Some(format!("/work/{path}"));
            continue;
        }
        variables.context.copied.borrow_mut().insert(path.clone());
        for DotenvAssignment {
            name,
            value,
            line,
            references,
            ..
        } in all
        {
            let own_value = if is_private { None } else { value };
            let value = own_value.or_else(|| earlier_files.overrides.get(&name).cloned());
            earlier_files
                .overrides
                .extend(value.clone().map(|value| (name.clone(), value)));
            define(VariableDefinition {
                name,
                value,
                location: format!("{path}:{line}"),
                file: Some(path.clone()),
                references,
            });
        }
    }
    for (name, value, node) in item.get_pairs("environment") {
        let references = node.references.as_deref().cloned().unwrap_or_default();
        define(VariableDefinition {
            name,
            value,
            location: node.location.to_string(),
            file: None,
            references,
        });
    }
    let mut names = BTreeSet::new();
    environ.reverse();
    environ.retain(|definition| names.insert(definition.name.clone()));
    environ.reverse();
    Ok((referenced_file, environ))
}

/// Returns the path of an `env_file` entry, unless it is outside the project.
fn env_file_path(entry: &ComposeYamlNode) -> Option<String> {
    join("", entry.text().or_else(|| entry.get_text("path"))?)
}

/// Returns the path and contents of an `env_file` entry. Records a warning if a required file is unavailable.
fn read_env_file(
    project: &ConfinedRootDir,
    variables: &InterpolationScope<'_>,
    file: &ComposeYamlNode,
    unread_files: &mut Vec<ConfigImportWarning>,
) -> Option<(String, String)> {
    let path = file.text().or_else(|| file.get_text("path")).unwrap_or_default();
    let reason = match join("", path).map(|path| (read_project_file(project, &path), path)) {
        Some((Ok(Some(text)), path)) => return Some((path, text)),
        Some((Ok(None), path)) if variables.context.host.is_private(&path) => {
            return Some((path, String::new()));
        }
        Some((Ok(None), _)) if file.is_optional() => return None,
        Some((Ok(None), path)) => match find_template(project, &path) {
            Some(example) => format!("{path} does not exist; run `cp {example} {path}`"),
            None => format!("{path} does not exist; create it"),
        },
        Some((Err(reason), _)) => reason,
        None => {
            let text = format!(
                "env_file: {path} is outside the project; copy the file into the project and use that path"
            );
            unread_files.push(file.warning(text).unsupported("env_file", Some(path)));
            return None;
        }
    };
    unread_files.push(file.warning(format!("env_file: {reason}")).for_dropped_value());
    None
}

/// Returns `true` if vagga's `environ-file` parser gets the same assignments from `text` as Compose does.
fn parses_identically(text: &str, all: &[DotenvAssignment]) -> bool {
    let Ok(parsed) = environ_file::parse(text.as_bytes()) else {
        return false;
    };
    let mut expected: Vec<_> = all
        .iter()
        .filter_map(|a| Some((a.name.clone().into(), a.value.clone()?.into())))
        .collect();
    expected.sort();
    expected.dedup_by(|a, b| a.0 == b.0);
    expected == parsed.into_iter().collect::<Vec<_>>() && all.iter().all(|a| a.value.is_some())
}
