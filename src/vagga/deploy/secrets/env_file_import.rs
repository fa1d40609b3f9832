//! Implements `vagga --on APP _secret --env-file`, and checks the entries of `env-files` that it writes.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;

use vagga_base::failure::{exit, IoErrorContextExt, VaggaError};
use vagga_compose::variables::parse_env_file;
use vagga_project::config::VaggaProject;

use super::encryption as secret;
use crate::deploy_file::ApplicationDeployFile;
use crate::known_programs::credential_names::{has_word, is_database_credential};
use crate::lithos::parse_environ_file;
use crate::notes::{report_once, warn_once};
use crate::plan::problems::DeploymentProblems;
use crate::plan::project_files::DeployedProjectFiles;
use crate::plan::values::passwords::UrlLogin;
use crate::plan::values::production_values::{ProductionValues, ValuesByName};
use crate::plan::values::variables;
use crate::rules::DeploymentRules;
use crate::secret_reference;
use crate::verwalter::VerwalterInvocation;

const MAX_FILE_BYTES: u64 = 1 << 20;
/// Environment variables that the export reads, apart from ports.
const EXPORT_VARIABLES: [&str; 3] = ["HOME", "PATH", "PGDATA"];

/// Stores the values of the file `source` as the production values of the project file `target`.
pub fn import(
    project: &VaggaProject,
    application: &str,
    source: &str,
    target: Option<&str>,
) -> Result<(), VaggaError> {
    let verwalter = VerwalterInvocation::new(&project.root)?;
    let file = ApplicationDeployFile::load(project, application)?;
    let files = DeployedProjectFiles::list(project, &file)?;
    let values = ProductionValues::new(project, &file, &files, DeploymentRules::V0_12)?;
    let path = match target {
        Some(target) => secret::normalize_path(target)?,
        None => default_target(&values, source)?,
    };
    if target.is_some() && !values.named_env_files().contains(&path) {
        return Err(VaggaError::new(format!("the project does not read {path}"))
            .with_exit(exit::USAGE)
            .with_hint(target_hint(&values)));
    }
    let (entries, development) = read_checked(&values, source, &path)?;
    // A project that reads none of the values from a file gets them by name.
    let is_by_name = target.is_none()
        && !file.config.env_files.contains_key(&path)
        && !entries.is_empty()
        && unused_names(&values, &path, &entries).len() == entries.len();
    let (clear, plaintexts): (ValuesByName, ValuesByName) = entries
        .clone()
        .into_iter()
        .partition(|(name, value)| stays_clear(&values, name, value));
    let previous = if is_by_name {
        Some(&file.config.secrets)
    } else {
        file.config.env_files.get(&path)
    };
    let mut encrypted = secret::encrypt(
        &verwalter,
        &file,
        &plaintexts,
        &previous.cloned().unwrap_or_default(),
    )?;
    if let Some(names) = list(clear.keys()) {
        report_once!("stored in clear text, because they are empty or needed to build the release: {names}");
    }
    let unchanged = plaintexts
        .iter()
        .filter(|(name, value)| development.get(*name) == Some(value) && values.is_credential(name, value));
    if let Some(names) = list(unchanged.map(|(name, _)| name)) {
        warn_once!("{names}: same value as in {path}; production should have its own secrets");
    }
    if is_by_name {
        let conflicts = encrypted
            .keys()
            .filter(|name| file.config.environ.contains_key(*name));
        if let Some(names) = list(
            conflicts.chain(
                clear
                    .keys()
                    .filter(|name| file.config.secrets.contains_key(*name)),
            ),
        ) {
            return Err(VaggaError::new(format!("{} already sets {names}", file.name))
                .with_exit(exit::CONFIG)
                .with_hint(format!("remove these entries there or from {source}")));
        }
        report_once!(
            "the project reads no environment file, so each value replaces the variable with its name"
        );
        return secret::store(
            project,
            application,
            &format!("the values of {source}"),
            |config| {
                config.secrets.extend(encrypted);
                config.environ.extend(clear);
            },
        );
    }
    if let Some(names) = list(entries.keys().filter(|name| values.listed(name).is_some())) {
        warn_once!(
            "{names}: the value under `environ` or `secrets` in {} takes precedence",
            file.name
        );
    }
    warn_about_unused(&values, &path, &entries);
    encrypted.extend(clear);
    secret::store(
        project,
        application,
        &format!("the production values of {path}"),
        |config| {
            config.env_files.insert(path.clone(), encrypted);
        },
    )
}

/// Joins `names`, unless there are none.
fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<String> {
    Some(Vec::from_iter(names.into_iter().cloned()).join(", ")).filter(|text| !text.is_empty())
}

/// Returns the project path of the command-line argument `source`.
fn project_relative(project: &VaggaProject, source: &str) -> Option<String> {
    let absolute = project.root.join(&project.work_dir).join(source);
    secret::normalize_path(absolute.strip_prefix(&project.root).ok()?.to_str()?).ok()
}

fn default_target(values: &ProductionValues, source: &str) -> Result<String, VaggaError> {
    if let Some(path) =
        project_relative(values.project, source).filter(|path| values.named_env_files().contains(path))
    {
        return Ok(path);
    }
    let mut candidates = values.service_env_files();
    if values.production.uses().next().is_some() {
        candidates.insert(values.production.dotenv_path.clone());
    }
    if candidates.iter().any(|path| values.host.is_private(path)) {
        candidates.retain(|path| values.host.is_private(path));
    }
    // `.env.production` is the counterpart of `.env`.
    let stem = project_relative(values.project, source)
        .map(|path| Path::new(&path).with_extension("").display().to_string());
    if let Some(stem) = stem.filter(|stem| {
        candidates.contains(stem)
            && (values.root.exists(stem) || values.file.config.env_files.contains_key(stem))
    }) {
        return Ok(stem);
    }
    if candidates.len() > 1 {
        return Err(VaggaError::new(format!(
            "cannot determine which file {source} replaces in production"
        ))
        .with_exit(exit::USAGE)
        .with_hint(format!(
            "add `--as PATH` with one of: {}",
            Vec::from_iter(candidates).join(", ")
        )));
    }
    Ok(candidates.pop_first().unwrap_or(".env".into()))
}

fn target_hint(values: &ProductionValues) -> String {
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

/// Returns the values of `source`, and those of the project file `target` that they replace.
pub fn read_checked(
    values: &ProductionValues,
    source: &str,
    target: &str,
) -> Result<(ValuesByName, ValuesByName), VaggaError> {
    let entries = read_source(values, source, target)?;
    let development = read_project_file(values, target)
        .filter(|_| project_relative(values.project, source).as_deref() != Some(target))
        .unwrap_or_default();
    check_urls(source, &entries, &development)?;
    Ok((entries, development))
}

fn read_source(values: &ProductionValues, source: &str, target: &str) -> Result<ValuesByName, VaggaError> {
    let text = std::fs::File::open(source)
        .and_then(|file| io::read_to_string(file.take(MAX_FILE_BYTES + 1)))
        .with_path("read", source)?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(VaggaError::new(format!("{source} is larger than 1 MiB"))
            .with_hint("check that it is an environment file"));
    }
    let (entries, undefined) = parse(values, source, &text, target)?;
    // The names stay out of the message, because they may be parts of a password.
    let has_undefined = |line: &str| {
        !line.starts_with('#')
            && undefined
                .iter()
                .any(|name| line.replace("${", "$").contains(&format!("${name}")))
    };
    match text.lines().position(has_undefined) {
        None => Ok(entries),
        Some(index) => Err(VaggaError::new(format!(
            "{source}:{}: the value refers to a variable that the file does not define",
            index + 1
        ))
        .with_exit(exit::CONFIG)
        .with_hint(
            "define the variable in an earlier line, or put a value with a literal `$` in single quotes",
        )),
    }
}

/// Parses the file `name` in the syntax of the project file `target`. Also returns the undefined variables.
fn parse(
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
    let text = String::from_utf8(values.project.read(Path::new(path)).ok()?).ok()?;
    parse(values, path, &text, path).ok().map(|(entries, _)| entries)
}

/// Returns the values of the project file `source` after `edits`, which also change the entries that refer to them.
pub fn parse_with_edits(
    values: &ProductionValues,
    source: &str,
    target: &str,
    edits: &ValuesByName,
) -> Result<ValuesByName, VaggaError> {
    let mut text = String::new();
    for line in String::from_utf8_lossy(&values.project.read(Path::new(source))?).lines() {
        text += &format!("{line}\n");
        // A later assignment wins. A marker needs no quotes, unlike the new value.
        let assigned = parse(values, source, line, target).unwrap_or_default().0;
        for name in assigned.keys().filter(|name| edits.contains_key(*name)) {
            text += &format!("{name}={}\n", secret_reference::marker(name));
        }
    }
    let (mut entries, _) = parse(values, source, &text, target)?;
    for (name, new) in edits {
        for value in entries.values_mut() {
            *value = value.replace(&secret_reference::marker(name), new);
        }
    }
    entries.extend(edits.clone());
    Ok(entries)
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
    value.is_empty() || (is_needed && !values.is_credential(name, value) && UrlLogin::parse(value).is_none())
}

/// Refuses a URL whose password no longer matches its variable. Once encrypted, the two cannot be compared.
fn check_urls(source: &str, entries: &ValuesByName, development: &ValuesByName) -> Result<(), VaggaError> {
    for (name, url) in entries {
        let logins = UrlLogin::parse(url).zip(development.get(name).and_then(|url| UrlLogin::parse(url)));
        let Some((new, old)) = logins.filter(|(new, old)| new.host == old.host) else {
            continue;
        };
        let is_password =
            |other: &str| is_database_credential(other) && other.to_uppercase().contains("PASS");
        let linked = Vec::from_iter(
            entries
                .iter()
                .filter(|(other, _)| is_password(other) && development.get(*other) == Some(&old.password)),
        );
        if let Some((other, _)) = linked
            .first()
            .filter(|_| linked.iter().all(|(_, value)| **value != new.password))
        {
            return Err(VaggaError::new(format!(
                "{source}: the password in {name} differs from {other}, unlike in development"
            ))
            .with_exit(exit::CONFIG)
            .with_hint("use one password in both, and import the file again"));
        }
    }
    Ok(())
}

/// Returns whether the project reads the variable `name` from the file `path`.
pub fn is_used(values: &ProductionValues, path: &str, name: &str) -> bool {
    let mut uses = values
        .production
        .uses_of(name)
        .chain(values.committed.uses_of(name));
    values.service_env_files().contains(path) || name.starts_with("COMPOSE_") || uses.next().is_some()
}

fn unused_names<'a>(values: &ProductionValues, path: &str, entries: &'a ValuesByName) -> Vec<&'a str> {
    entries
        .keys()
        .map(String::as_str)
        .filter(|name| !is_used(values, path, name))
        .collect()
}

fn warn_about_unused(values: &ProductionValues, path: &str, entries: &ValuesByName) {
    let unused = unused_names(values, path, entries);
    if !unused.is_empty() {
        warn_once!(
            "no service receives {} from {path}, because the Compose files do not use them. {}",
            unused.join(", "),
            variables::declaration_hint(values, &unused)
        );
    }
    for (service, usage) in &values.production.services {
        let is_literal = |name: &&String| {
            usage
                .environment
                .get(*name)
                .is_some_and(|definition| definition.file.is_none() && definition.references.is_empty())
                && values.listed(name).is_none()
        };
        if let Some(names) = list(entries.keys().filter(is_literal))
            .filter(|_| usage.environment.env_files.iter().any(|entry| entry.path == path))
        {
            warn_once!("{service}: `environment` takes precedence over {path} for {names}; to replace a value, set it under `environ` or `secrets` in {}", values.file.name);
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
            warn_once!("{name}: `environ` in vagga.yaml takes precedence over {path} for {names}; to replace a value, set it under `environ` or `secrets` in {}", values.file.name);
        }
    }
}

/// Refuses the entries of `env-files` that the project does not read, and warns about unused values in the others.
pub fn check(values: &ProductionValues, problems: &mut DeploymentProblems) {
    for (path, entries) in &values.file.config.env_files {
        if values.named_env_files().contains(path) {
            warn_about_unused(values, path, entries);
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
