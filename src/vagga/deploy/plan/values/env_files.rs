//! Reads the project's environment files, and checks the entries of `env-files` that replace them in production.

use std::collections::BTreeSet;
use std::path::Path;

use vagga_base::failure::{exit, VaggaError};
use vagga_compose::variables::parse_env_file;

use super::passwords::UrlLogin;
use super::production_values::{ProductionValues, ValuesByName};
use super::variables;
use crate::known_programs::credential_names::has_word;
use crate::lithos::parse_environ_file;
use crate::plan::problems::DeploymentProblems;

/// Environment variables that the export reads, apart from ports.
const EXPORT_VARIABLES: [&str; 3] = ["HOME", "PATH", "PGDATA"];

/// Joins `names`, unless there are none.
pub fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<String> {
    Some(Vec::from_iter(names.into_iter().cloned()).join(", ")).filter(|text| !text.is_empty())
}

pub fn target_hint(values: &ProductionValues) -> String {
    match list(&values.named_env_files()) {
        Some(paths) => format!(
            "use one of these paths: {paths}; for another Compose file, first set `compose` in {}",
            values.file.name
        ),
        None => {
            "name the file in `environ-file` of a container in vagga.yaml, or import it without --as".into()
        }
    }
}

/// Parses the file `name` in the syntax of the project file `target`. Also returns the undefined variables.
pub fn parse(
    values: &ProductionValues,
    name: &str,
    text: &str,
    target: &str,
) -> Result<(ValuesByName, BTreeSet<String>), VaggaError> {
    if values.production.files.is_empty()
        || (values.environ_files().contains(target) && !values.production.dotenv_files.contains(target))
    {
        return Ok((
            parse_environ_file(Path::new(name), text.as_bytes())?,
            BTreeSet::new(),
        ));
    }
    parse_env_file(name, text).map_err(|reason| VaggaError::new(reason).with_exit(exit::CONFIG))
}

/// Returns the values of the project file `path`, unless it is missing or invalid.
pub fn read_project_file(values: &ProductionValues, path: &str) -> Option<ValuesByName> {
    let text = String::from_utf8(values.checkout.read(Path::new(path)).ok()?).ok()?;
    parse(values, path, &text, path).ok().map(|(entries, _)| entries)
}

/// Returns whether an import leaves the variable `name` unencrypted. Only the user can decide that for a credential.
pub fn stays_clear(values: &ProductionValues, name: &str, value: &str) -> bool {
    let is_read_by_export = |name: &str| {
        EXPORT_VARIABLES.contains(&name)
            || ((has_word(name, "PORT") || name == "PGPORT") && value.parse::<u16>().is_ok())
    };
    // A production value hides the references in its default, so the tracked files are searched too.
    let mut uses = values
        .production
        .uses_of(name)
        .chain(values.committed.uses_of(name));
    let is_needed = name.starts_with("COMPOSE_")
        || is_read_by_export(name)
        || uses.any(|usage| {
            usage.needs_clear_text()
                || (usage.is_split && value.contains(char::is_whitespace))
                || usage.variable.as_deref().is_some_and(is_read_by_export)
        });
    let is_boolean =
        matches!(value.to_lowercase().as_str(), "true" | "false") && !values.is_credential(name, "");
    value.is_empty()
        || is_boolean
        || (is_needed && !values.is_credential(name, value) && UrlLogin::parse(value).is_none())
}

/// Returns whether the project reads the variable `name` from the file `path`.
pub fn is_used(values: &ProductionValues, path: &str, name: &str) -> bool {
    let mut uses = values
        .production
        .uses_of(name)
        .chain(values.committed.uses_of(name));
    values.service_env_files().contains(path) || name.starts_with("COMPOSE_") || uses.next().is_some()
}

pub fn unused_names<'a>(values: &ProductionValues, path: &str, entries: &'a ValuesByName) -> Vec<&'a str> {
    entries
        .keys()
        .map(String::as_str)
        .filter(|name| !is_used(values, path, name))
        .collect()
}

/// Returns a warning for each group of `entries` that reaches no service in place of the file `path`.
pub fn unused_value_warnings(values: &ProductionValues, path: &str, entries: &ValuesByName) -> Vec<String> {
    let mut warnings = Vec::new();
    let unused = unused_names(values, path, entries);
    if !unused.is_empty() {
        warnings.push(format!(
            "no service receives {} from {path}, because the Compose files do not use them. {}",
            unused.join(", "),
            variables::declaration_hint(values, &unused)
        ));
    }
    for (service, usage) in &values.production.services {
        let is_literal = |name: &&String| {
            usage
                .environment
                .get(name)
                .is_some_and(|definition| definition.file.is_none() && definition.references.is_empty())
                && values.listed(name).is_none()
        };
        let reads_file = usage.environment.env_files.iter().any(|entry| entry.path == path);
        if let (Some(names), true) = (list(entries.keys().filter(is_literal)), reads_file) {
            warnings.push(format!("{service}: `environment` takes precedence over {path} for {names}; to replace a value, set it under `environ` or `secrets` in {}", values.file.name));
        }
    }
    for (name, container) in &values.project.config.containers {
        let reads_file = container
            .environ_file
            .as_ref()
            .is_some_and(|file| *file == Path::new("/work").join(path));
        let shadowed = entries.keys().filter(|name| {
            reads_file && container.environ.contains_key(*name) && values.listed(name).is_none()
        });
        if let Some(names) = list(shadowed) {
            warnings.push(format!("{name}: `environ` in vagga.yaml takes precedence over {path} for {names}; to replace a value, set it under `environ` or `secrets` in {}", values.file.name));
        }
    }
    warnings
}

/// Refuses the entries of `env-files` that the project does not read, and warns about unused values in the others.
pub fn check(values: &ProductionValues, problems: &mut DeploymentProblems) {
    for (path, entries) in &values.file.config.env_files {
        if values.named_env_files().contains(path) {
            for warning in unused_value_warnings(values, path, entries) {
                values.notes.warn(warning);
            }
        } else {
            let error = values
                .file
                .error(&["env-files", path], &format!("the project does not read {path}"));
            problems.add(
                error.message,
                format!("Remove the entry, or {}.", target_hint(values)),
            );
        }
    }
}
