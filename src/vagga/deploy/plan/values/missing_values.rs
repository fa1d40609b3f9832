//! Finds the variables and environment files of a Compose project that lack a usable production value.
//!
//! | Case | Result |
//! |---|---|
//! | An untracked `env_file` has no entry in `env-files` | Refused, unless it is optional and missing or empty |
//! | A first release's build copies an untracked environment file, or a service mounts it | Refused |
//! | `.env` sets `COMPOSE_PROFILES`, and the deploy file selects no profiles | Refused |
//! | `.env` sets a variable, and production would use another default or nothing | Refused, except for host ports |
//! | `${NAME:?}`, or `${NAME}` in `image`, `volumes`, `env_file` or a container port, is unset | Refused |
//! | `${NAME}` is unset and guards access, such as `DB_PASSWORD` | Refused |
//! | Another `${NAME}` is unset, also in development | Empty, as under Compose |

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use common::escape::shell_quote_if_needed;
use vagga_compose::model::usage::{VariableNeed, VariableUse};
use vagga_compose::variables::ReferenceForm;
use vagga_project::config::VaggaProject;
use vagga_project::config::build_graph::container_names_of_build;

use super::ciphertext;
use super::passwords::{PasswordLinks, UrlLogin};
use super::production_values::{ProductionValues, ValuesByName, has_secret};

use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::question::{AnswerStep, EnvFileRequest, QuestionStage};
use crate::plan::values::env_files;
use crate::plan::{build_context, readers};
use common::secrets::credential_names::{engine, is_credential, store_kind};

/// Returns the references that `process` needs, including those in the builds of other services that its image uses.
fn needed_uses<'a>(
    values: &'a ProductionValues,
    project: &VaggaProject,
    process: &PlannedReleaseProcess,
) -> Vec<&'a VariableUse> {
    let names = container_names_of_build(project, &process.info.container).into_iter();
    let builders = names.filter_map(|name| values.production.services.get(name));
    let builder_uses = builders.flat_map(|service| &service.uses);
    let mut uses = values.uses(process);
    uses.extend(builder_uses.filter(|usage| ["build", "image"].contains(&usage.key.as_str())));
    uses
}

/// Returns a line for each variable without a production value, by name.
fn find<'a>(
    values: &ProductionValues,
    processes: &[PlannedReleaseProcess],
    uses_of: impl Fn(&PlannedReleaseProcess) -> Vec<&'a VariableUse>,
) -> ValuesByName {
    let mut missing = ValuesByName::new();
    for process in processes {
        let uses = uses_of(process).into_iter();
        for usage in uses.filter(|usage| matches!(usage.need, VariableNeed::AtStart | VariableNeed::AtExport))
        {
            let reference = &usage.reference;
            let location = &usage.location;
            for name in &reference.missing {
                let mut line = format!("{location}: {} uses ${{{name}}}", process.name);
                if *name == reference.name && values.is_configured(usage) && values.is_required(name) {
                    line += ", which must not be empty";
                }
                missing.entry(name.into()).or_insert(line);
            }
            let development = values
                .same_use(&values.development, process, usage)
                .map(|usage| &usage.reference);
            let differs = development.is_some_and(|other| other.is_set && other.text != reference.text);
            if differs && !reference.is_set && !values.is_configured(usage) {
                let line = format!(
                    "{location}: {} would use the default of ${{{}}}, unlike development",
                    process.name, reference.name
                );
                missing.entry(reference.name.clone()).or_insert(line);
            }
        }
    }
    missing
}

/// Refuses the untracked environment files that production needs, and returns their paths.
///
/// `values` then behaves as if the user had followed the hints, so that the same run finds the remaining problems.
pub fn require_env_files(
    values: &mut ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    is_first_release: bool,
    problems: &mut DeploymentProblems,
) -> Vec<String> {
    let read = |values: &ProductionValues, path: &str| {
        env_files::read_project_file(values, path).unwrap_or_default()
    };
    let lacks_values =
        |path: &str| values.host.is_private(path) && !values.file.config.env_files.contains_key(path);
    let mut reasons: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for process in processes.iter().filter(|process| !process.is_on_demand()) {
        let entries = values
            .service(&values.production, process)
            .into_iter()
            .flat_map(|service| &service.environment.env_files);
        for entry in entries.filter(|entry| lacks_values(&entry.path)) {
            if entry.is_required || !read(values, &entry.path).is_empty() {
                reasons
                    .entry(entry.path.clone())
                    .or_default()
                    .push(format!("{}: {} reads this file", entry.location, process.name));
            }
        }
    }
    let missing = find(values, processes, |process| needed_uses(values, project, process));
    for path in values
        .production
        .dotenv_files
        .iter()
        .filter(|path| lacks_values(path))
    {
        for line in read(values, path).keys().filter_map(|name| missing.get(name)) {
            reasons.entry(path.clone()).or_default().push(line.clone());
        }
    }
    if values.awaits_profiles {
        let path = &values.production.dotenv_path;
        let line = format!("{path} sets COMPOSE_PROFILES, which selects the services");
        reasons.entry(path.clone()).or_default().push(line);
    }
    let mut paths = values.checkout.find_env_files(&values.files.selection.files);
    paths.extend(values.named_env_files());
    let sources = build_context::import_sources(values, project, processes, &paths);
    paths.retain(|path| lacks_values(path) && !sources.contains(path) && !read(values, path).is_empty());
    for path in paths {
        let is_mounted_secret = values.file.config.secret_files.contains_key(&path);
        let readers = readers::find(values, project, processes, &path).into_iter();
        for reader in readers.filter(|reader| reader.is_build || !reader.is_omitted && !is_mounted_secret) {
            let lines = reasons.entry(path.clone()).or_default();
            if !lines.contains(&reader.description) {
                lines.push(reader.description);
            }
        }
    }
    let paths = Vec::from_iter(reasons.keys().cloned());
    // A fresh clone has only a template of `.env`. Its variables may be empty, so no problem is added.
    let dotenv = &values.production.dotenv_path;
    if lacks_values(dotenv)
        && !values.checkout.exists(Path::new(dotenv))
        && !reasons.contains_key(dotenv)
        && is_first_release
    {
        offer_template(values, processes, &missing, problems);
    }
    for (path, lines) in reasons {
        let is_interpolated = is_first_release && path == values.production.dotenv_path;
        let request = request(
            values,
            processes,
            &path,
            missing.keys().filter(|_| is_interpolated),
        );
        let (source, original) = (production_file_name(values, &path), request.original.clone());
        let problem = format!(
            "{path} has no production values, and git does not track it:\n  {}",
            lines.join("\n  ")
        );
        problems.add(&problem, import_hint(values, &path, &source, original.as_deref()));
        let mut entries = original
            .as_ref()
            .map(|original| read(values, original))
            .unwrap_or_default();
        problems.ask(
            QuestionStage::EnvFiles,
            problem,
            AnswerStep::EnterEnvFile(request),
        );
        for (name, value) in &mut entries {
            if !env_files::stays_clear(values, name, value) {
                *value = ciphertext::placeholder(value);
            }
        }
        values.replace_env_file(&path, entries);
    }
    paths
}

/// Describes how to create the production version of the file `path`, which can also set the variables `missing`.
pub fn request<'a>(
    values: &ProductionValues,
    processes: &[PlannedReleaseProcess],
    path: &str,
    missing: impl IntoIterator<Item = &'a String>,
) -> EnvFileRequest {
    let source = production_file_name(values, path);
    let original = [&source, path]
        .into_iter()
        .find(|name| values.checkout.exists(Path::new(name)))
        .map(String::from)
        .or_else(|| values.checkout.find_template(path));
    let entries = original
        .as_ref()
        .and_then(|original| env_files::read_project_file(values, original))
        .unwrap_or_default();
    let missing = missing
        .into_iter()
        .filter(|name| !entries.contains_key(*name) && is_independent(values, processes, &entries, name));
    EnvFileRequest {
        missing: missing.cloned().collect(),
        path: path.into(),
        is_for_production: original.as_ref() == Some(&source),
        original,
        fixed_copies: fixed_copies(values, processes, &entries),
    }
}

/// Returns whether `name` can get any value beside `entries`. Otherwise the later question about passwords, which knows
/// the images, must find the value that it has to match.
fn is_independent(
    values: &ProductionValues,
    processes: &[PlannedReleaseProcess],
    entries: &ValuesByName,
    name: &str,
) -> bool {
    if !is_credential(name, "") {
        return true;
    }
    let is_server = |process: &PlannedReleaseProcess| {
        let image = process.declared().and_then(|service| service.image.as_deref());
        image.and_then(engine).is_some()
            && values
                .uses(process)
                .iter()
                .any(|usage| usage.reference.name == name)
    };
    let has_login = entries.iter().any(|(other, value)| {
        UrlLogin::parse(value).is_some()
            || is_credential(other, value) && store_kind(other) == store_kind(name)
    });
    !values.production.needs_clear_text(name)
        && (store_kind(name).is_none() || !has_login && processes.iter().any(is_server))
}

fn offer_template(
    values: &ProductionValues,
    processes: &[PlannedReleaseProcess],
    missing: &ValuesByName,
    problems: &mut DeploymentProblems,
) {
    let path = &values.production.dotenv_path;
    let request = request(values, processes, path, missing.keys());
    let Some(original) = request.original.clone() else {
        return;
    };
    let entries = env_files::read_project_file(values, &original).unwrap_or_default();
    if values
        .production
        .uses()
        .any(|usage| entries.contains_key(&usage.reference.name) && !values.is_configured(usage))
    {
        let text =
            format!("{path} has no production values, and the Compose file uses variables of {original}.");
        problems.ask(QuestionStage::EnvFiles, text, AnswerStep::EnterEnvFile(request));
    }
}

/// Finds the passwords of `entries` in command lines and mounted files.
fn fixed_copies(
    values: &ProductionValues,
    processes: &[PlannedReleaseProcess],
    entries: &ValuesByName,
) -> ValuesByName {
    let links = PasswordLinks::new(values, processes, Vec::new());
    let passwords = entries
        .iter()
        .filter_map(|(name, value)| match UrlLogin::parse(value) {
            Some(login) => Some(login.password),
            None => is_credential(name, value).then(|| value.clone()),
        });
    let with_place = |password: String| {
        let place = links
            .find_literal_copy(&password)
            .or_else(|| links.find_mounted_copy(&password))?;
        Some((password, place))
    };
    passwords
        .filter(|password| !password.is_empty())
        .filter_map(with_place)
        .collect()
}

/// Returns the file in which the user keeps, or should keep, the production values of the file `path`.
pub fn production_file_name(values: &ProductionValues, path: &str) -> String {
    if path
        .split(['.', '/', '-', '_'])
        .any(|word| ["prod", "production"].contains(&word))
    {
        return path.into();
    }
    let mut names = env_files::production_suffixes(values)
        .into_iter()
        .map(|suffix| format!("{path}.{suffix}"));
    let usual = format!("{path}.production");
    match names.find(|name| values.checkout.exists(Path::new(name)) && values.host.is_private(name)) {
        Some(existing) => existing,
        // A tracked file is no place for secrets, and a file that the project reads gets its own values.
        None if !values.host.is_private(&usual) || values.named_env_files().contains(&usual) => {
            format!("{path}.{}", values.file.application)
        }
        None => usual,
    }
}

/// Returns the commands that create `source` from `original`, and import it in place of `path`.
pub fn import_hint(values: &ProductionValues, path: &str, source: &str, original: Option<&str>) -> String {
    let quoted = shell_quote_if_needed(source);
    let mut hint = match original {
        Some(original) if original == source => String::new(),
        Some(original) => format!(
            "Make a copy, and enter the production values there:\n  cp {} {quoted}\n",
            shell_quote_if_needed(original)
        ),
        None => {
            format!("Create a file, and enter the production values there as NAME=VALUE:\n  touch {quoted}\n")
        }
    };
    hint += &format!("Encrypt {source} into {}", values.file.name);
    if !values.checkout.git().is_ignored(Path::new(source)) {
        hint += &format!(", and do not commit {source} itself");
    }
    format!(
        "{hint}:\n  {}",
        values.file.secret_command(&format!(
            "--env-file {quoted} --as {}",
            shell_quote_if_needed(path)
        ))
    )
}

/// Refuses the unset variables and the secrets that the build or the export needs. Returns whether there are none.
pub fn check_clear_text(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) -> bool {
    let uses_of = |process: &PlannedReleaseProcess| needed_uses(values, project, process);
    let uses = Vec::from_iter(processes.iter().flat_map(uses_of));
    if !uses
        .iter()
        .any(|usage| usage.blocks_export() || is_misplaced_secret(usage))
    {
        return true;
    }
    refuse_misplaced_secrets(values, uses.into_iter(), problems);
    let missing = find(values, processes, uses_of);
    // The question about a credential depends on the images, and comes later.
    let needed_now = missing.iter().filter(|(name, _)| {
        let mut uses = values.production.uses_of(name);
        uses.any(VariableUse::is_needed_for_export) || !is_credential(name, "")
    });
    ask_for_values(values, needed_now, problems);
    refuse(values, &missing, problems);
    false
}

fn ask_for_values<'a>(
    values: &ProductionValues,
    missing: impl IntoIterator<Item = (&'a String, &'a String)>,
    problems: &mut DeploymentProblems,
) {
    for (name, line) in missing {
        let step = AnswerStep::EnterValue {
            name: name.clone(),
            default: public_development_value(values, name).cloned(),
            is_required: values.is_required(name),
        };
        problems.ask(QuestionStage::Details, format!("{line}."), step);
    }
}

fn refuse(values: &ProductionValues, missing: &ValuesByName, problems: &mut DeploymentProblems) {
    if missing.is_empty() {
        return;
    }
    let encryptable = missing
        .keys()
        .filter(|name| !values.production.needs_clear_text(name));
    let alternative = env_files::list(encryptable).map_or(String::new(), |names| {
        format!(
            ", or encrypt {names} with `{}`",
            values.file.secret_command("NAME")
        )
    });
    problems.add(
        format!(
            "Variables have no production value:\n  {}",
            Vec::from_iter(missing.values().cloned()).join("\n  ")
        ),
        format!(
            "Set them under `environ` in {}{alternative}:{}",
            values.file.name,
            String::from_iter(missing.keys().map(|name| environ_line(values, name)))
        ),
    );
}

/// Refuses the variables without a production value, except the credentials in `reported`. Returns their names.
pub fn check(
    values: &ProductionValues,
    processes: &[PlannedReleaseProcess],
    reported: &BTreeSet<String>,
    problems: &mut DeploymentProblems,
) -> Vec<String> {
    let mut missing = find(values, processes, |process| values.uses(process));
    missing.retain(|name, _| !reported.contains(name));
    ask_for_values(values, &missing, problems);
    refuse(values, &missing, problems);
    let uses = Vec::from_iter(processes.iter().flat_map(|process| values.uses(process)));
    let empty = uses.iter().filter(|usage| {
        let reference = &usage.reference;
        usage.need != VariableNeed::Never
            && reference.form == ReferenceForm::Plain
            && !reference.is_set
            && reference.missing.is_empty()
    });
    let empty = BTreeMap::from_iter(empty.map(|usage| (&usage.reference.name, &usage.location)));
    let empty = Vec::from_iter(
        empty
            .iter()
            .map(|(name, location)| format!("${{{name}}} at {location}")),
    );
    if !empty.is_empty() {
        values.notes.info(format!(
            "{}: empty in production, because {} has no value",
            empty.join(", "),
            values.file.name
        ));
    }
    missing.into_keys().collect()
}

/// Returns the development value of `name`, unless it is empty or may be secret.
fn public_development_value<'a>(values: &'a ProductionValues, name: &str) -> Option<&'a String> {
    let mut references = values.development.dotenv_references.iter();
    let is_complete = !references.any(|entry| entry.variable == name && !entry.reference.missing.is_empty());
    let value = values.development.dotenv_values.get(name);
    value.filter(|value| {
        !value.is_empty() && !is_credential(name, value) && !value.contains('@') && is_complete
    })
}

/// Returns an entry for `environ` on a new line.
fn environ_line(values: &ProductionValues, name: &str) -> String {
    let value = public_development_value(values, name);
    format!(
        "\n  {name}: {}",
        value.map_or("VALUE".into(), |value| serde_json::json!(value).to_string())
    )
}

fn is_misplaced_secret(usage: &VariableUse) -> bool {
    usage.needs_clear_text() && has_secret(&usage.reference.text)
}

/// Refuses the secrets that `uses` need before a container starts.
pub fn refuse_misplaced_secrets<'a>(
    values: &ProductionValues,
    uses: impl Iterator<Item = &'a VariableUse>,
    problems: &mut DeploymentProblems,
) {
    let misplaced = uses.filter(|usage| is_misplaced_secret(usage));
    for (name, usage) in BTreeMap::from_iter(misplaced.map(|usage| (&usage.reference.name, usage))) {
        let action = if values.file.config.secrets.contains_key(name) {
            "move it from `secrets` to"
        } else {
            "set it under"
        };
        let alternative = match usage.key.as_str() {
            "configs" => "Use a config with `file` and `secret --file` instead. ",
            _ => "",
        };
        problems.add(
            format!("{}: the secret {name} cannot be used in `{}`, because it is decrypted only when a container starts", usage.location, usage.key),
            format!("{alternative}If {name} may be stored in clear text, {action} `environ` in {}:{}", values.file.name, environ_line(values, name)),
        );
    }
}
