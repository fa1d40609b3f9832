//! Reads the project's environment files, and checks the entries of `env-files` that replace them in production.

use std::collections::BTreeSet;
use std::path::Path;

use common::escape::shell_quote_if_needed;
use common::secrets::SecretFingerprints;
use vagga_base::failure::{VaggaError, exit};
use vagga_base::fetch::digest::hash_strings;
use vagga_compose::variables::parse_env_file;
use vagga_project::config::VaggaProject;

use super::passwords::UrlLogin;
use super::production_values::{ProductionValues, ValuesByName};
use super::{ciphertext, variables};
use crate::deploy_file::ApplicationDeployFile;
use crate::lithos::parse_environ_file;
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::readers;
use common::secrets::credential_names::{has_word, is_credential};

/// Environment variables that the export reads, apart from ports.
const EXPORT_VARIABLES: [&str; 3] = ["HOME", "PATH", "PGDATA"];

/// Joins `names`, unless there are none.
pub fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<String> {
    Some(Vec::from_iter(names.into_iter().cloned()).join(", ")).filter(|text| !text.is_empty())
}

/// Returns the suffixes of the files in which users keep production values, as in `.env.production`.
pub fn production_suffixes<'a>(values: &ProductionValues<'a>) -> [&'a str; 3] {
    [&values.file.application, "production", "prod"]
}

/// Identifies the values `stored`, whether or not they are encrypted.
pub fn digest(stored: &ValuesByName) -> String {
    // Without a key, each fingerprint counts as it is written, so all clients compute the same digest.
    let unkeyed = SecretFingerprints::default();
    let parts = stored
        .iter()
        .map(|(name, value)| format!("{name}={}", ciphertext::fingerprint(&unkeyed, value)));
    let parts = Vec::from_iter(parts);
    format!(
        "{:.16}",
        hash_strings::<sha2::Sha256>(parts.iter().map(String::as_str))
    )
}

/// Returns whether anything can read the file `path`. A command of `vagga.yaml` has the whole project in `/work`.
pub fn is_read(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    path: &str,
) -> bool {
    values.named_env_files().contains(path)
        || !readers::find(values, project, processes, path).is_empty()
        || values.file.config.env_file_texts.contains_key(path)
            && processes.iter().any(|process| !process.is_from_compose())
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
    let text = common::text::decode(&values.checkout.read(Path::new(path)).ok()?).ok()?;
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
            usage.is_needed_for_export()
                || (usage.is_split && value.contains(char::is_whitespace))
                || usage.variable.as_deref().is_some_and(is_read_by_export)
        });
    let is_boolean = matches!(value.to_lowercase().as_str(), "true" | "false") && !is_credential(name, "");
    value.is_empty()
        || is_boolean
        || (is_needed && !is_credential(name, value) && UrlLogin::parse(value).is_none())
}

/// Returns whether the Compose files or `vagga.yaml` read the variable `name` from the file `path`.
fn is_used(values: &ProductionValues, path: &str, name: &str) -> bool {
    let mut uses = values
        .production
        .uses_of(name)
        .chain(values.committed.uses_of(name));
    values.service_env_files().contains(path) || name.starts_with("COMPOSE_") || uses.next().is_some()
}

/// Returns whether every use of the variable `name` gets its value from an entry of `env-files`, so that it needs no
/// entry in `secrets`. `values` must be translated.
pub fn are_only_source(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    name: &str,
) -> bool {
    let config = &values.file.config;
    let stored = Vec::from_iter(
        values
            .host
            .env_files
            .values()
            .filter_map(|entries| entries.get(name)),
    );
    let mut references = values.production.uses_of(name);
    let services = values.production.services.values();
    let mut definitions = services.filter_map(|service| service.environment.get(name));
    let in_unreplaced_file = |path: &String| {
        !config.env_files.contains_key(path)
            && read_project_file(values, path).is_some_and(|entries| entries.contains_key(name))
    };
    let in_vagga_yaml = |process: &PlannedReleaseProcess| {
        let container = project.config.containers.get(&process.info.container);
        !process.is_from_compose()
            && (process.info.environ.contains_key(name)
                || container.is_some_and(|container| container.environ.contains_key(name)))
    };
    !stored.is_empty()
        && !processes.iter().any(in_vagga_yaml)
        && !config.secrets.contains_key(name)
        && !config
            .extra_variables
            .values()
            .flatten()
            .any(|extra| extra == name)
        && references.all(|usage| stored.contains(&&usage.reference.text))
        && definitions.all(|definition| {
            definition
                .value
                .as_ref()
                .is_some_and(|value| stored.contains(&value))
        })
        && !values.environ_files().iter().any(in_unreplaced_file)
}

pub fn unused_names<'a>(values: &ProductionValues, path: &str, entries: &'a ValuesByName) -> Vec<&'a str> {
    entries
        .keys()
        .map(String::as_str)
        .filter(|name| !is_used(values, path, name))
        .collect()
}

/// Returns a warning for each service whose own values hide some `entries` of the file `path`.
pub fn hidden_value_warnings(values: &ProductionValues, path: &str, entries: &ValuesByName) -> Vec<String> {
    let mut warnings = Vec::new();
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

/// Refuses the entries of `env-files` that the project does not read or that drop tracked settings, and names the
/// values without an effect.
pub fn check(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let file = values.file;
    for (path, entries) in &file.config.env_files {
        if !is_read(values, project, processes, path) {
            let error = file.error(&["env-files", path], &format!("the project does not read {path}"));
            problems.add(
                error.message,
                format!("Remove its entries, or {}.", target_hint(values)),
            );
            continue;
        }
        let mut warnings = hidden_value_warnings(values, path, entries);
        let development = read_project_file(values, path);
        if file.config.env_file_texts.contains_key(path)
            && !readers::find(values, project, processes, path).is_empty()
        {
            let names = development.iter().flat_map(|development| development.keys());
            if let Some(names) = list(names.filter(|name| !entries.contains_key(*name))) {
                let command = edit_command(values.file, path);
                let problem = format!("{names}: set in {path}, but not in its production version");
                // An untracked file may have variables for development only, and CI lacks that file.
                match values.files.selection.files.contains(Path::new(path)) {
                    true => problems.add(
                        format!("{problem}, which replaces the whole tracked file."),
                        format!("Add them, with an empty value if production needs none:\n  {command}"),
                    ),
                    false => warnings.push(format!("{problem}; to add them, run `{command}`")),
                }
            }
        } else {
            // A value that development does not use either is no surprise.
            let development = development.or_else(|| values.templates.get(path).cloned());
            let mut unused = unused_names(values, path, entries);
            unused.retain(|name| development.as_ref().is_some_and(|own| !own.contains_key(*name)));
            if !unused.is_empty() {
                warnings.push(format!(
                    "no service receives {} from {path}, because the Compose files do not use them. {}",
                    unused.join(", "),
                    variables::declaration_hint(values, &unused)
                ));
            }
        }
        warnings
            .into_iter()
            .for_each(|warning| values.notes.info(warning));
    }
}

/// Returns the command that opens the production version of `path` in an editor.
pub fn edit_command(file: &ApplicationDeployFile, path: &str) -> String {
    file.secret_command(&format!("--edit --as {}", shell_quote_if_needed(path)))
}
