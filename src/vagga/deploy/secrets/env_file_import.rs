//! Implements `vagga secret --on APP --env-file`.
//!
//! Without `--as`, the import replaces the file itself if the project reads it. The next choice is the file without its
//! last extension, such as `.env` for `.env.production`, and then the project's only environment file or its only
//! untracked one. If the project would read none of the values from a file, they go into `secrets` and `environ`.
//!
//! An unchanged value keeps its ciphertext. Empty values, booleans, port numbers, `COMPOSE_*`, `HOME`, `PATH` and
//! `PGDATA` stay in clear text. So do values that a Compose file uses where a secret is refused, or as several
//! arguments. A credential or a URL with a password is always encrypted.

use std::io::Read;
use std::path::Path;

use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_project::config::VaggaProject;

use super::encryption as secret;
use super::stored_env_file::StoredEnvFile;
use crate::facts::checkout::Checkout;
use crate::notes::{report_once, warn_once};
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::values::ciphertext;
use crate::plan::values::env_files::{
    hidden_value_warnings, list, parse, read_project_file, stays_clear, target_hint, unused_names,
};
use crate::plan::values::passwords::UrlLogin;
use crate::plan::values::production_values::{ProductionValues, ValuesByName};
use crate::plan::{readers, selection};
use crate::verwalter::VerwalterInvocation;
use common::secrets::credential_names::{is_credential, is_database_password};

/// `verwalter app encrypt` accepts 1 MiB, and gets both the text and its values.
const MAX_FILE_BYTES: u64 = 256 << 10;

/// Stores the values of the file `source` as the production values of the project file `target`.
pub fn import(
    project: &VaggaProject,
    application: &str,
    source: &str,
    target: Option<&str>,
) -> Result<(), VaggaError> {
    let verwalter = VerwalterInvocation::new(&project.root)?;
    let file = secret::load(project, &verwalter, application)?;
    let checkout = Checkout::open(project)?;
    let mut values = ProductionValues::new(project, &file, &checkout)?;
    let target = EnvFileTarget::select(&mut values, Some(source), target)?;
    let path = &target.path;
    let (text, entries) = read_checked(&values, source, path)?;
    let development = development_values(&values, source, path);
    if let Some(names) = list(unchanged_secrets(&entries, &development)) {
        warn_once!("{names}: same value as in {path}; production should have its own secrets");
    }
    // A project that reads none of the values from a file gets them by name.
    if !target.is_certain
        && !entries.is_empty()
        && unused_names(&values, path, &entries).len() == entries.len()
    {
        return import_by_name(&values, &verwalter, source, entries);
    }
    let stored = StoredEnvFile::encrypt(&values, &verwalter, path, (&text, &entries), &[])?;
    report_stored(&values, path, &stored);
    secret::store(
        project,
        &file,
        &format!("the production version of {path}"),
        |config| stored.insert_into(config),
    )
}

fn import_by_name(
    values: &ProductionValues,
    verwalter: &VerwalterInvocation,
    source: &str,
    entries: ValuesByName,
) -> Result<(), VaggaError> {
    let (file, config) = (values.file, &values.file.config);
    let (clear, plaintexts): (ValuesByName, ValuesByName) = entries
        .into_iter()
        .partition(|(name, value)| stays_clear(values, name, value));
    let conflicts = plaintexts
        .keys()
        .filter(|name| config.environ.contains_key(*name));
    if let Some(names) = list(conflicts.chain(clear.keys().filter(|name| config.secrets.contains_key(*name))))
    {
        return Err(VaggaError::new(format!("{} already sets {names}", file.name))
            .with_exit(exit::CONFIG)
            .with_hint(format!("remove these entries there or from {source}")));
    }
    let encrypted = secret::encrypt(verwalter, file, &plaintexts, &config.secrets)?;
    report_clear_values(&clear);
    report_once!("the project reads no environment file, so each value replaces the variable with its name");
    secret::store(
        values.project,
        file,
        &format!("the values of {source}"),
        |config| {
            config.secrets.extend(encrypted);
            config.environ.extend(clear);
        },
    )
}

fn report_clear_values(stored: &ValuesByName) {
    let clear = stored
        .iter()
        .filter(|(_, value)| !ciphertext::is_encrypted(value));
    if let Some(names) = list(clear.map(|(name, _)| name)) {
        report_once!(
            "stored in clear text, because they are empty, Boolean or needed to build the release: {names}"
        );
    }
}

/// Names the values of the file `path` that are unencrypted or have no effect.
pub fn report_stored(values: &ProductionValues, path: &str, stored: &StoredEnvFile) {
    report_clear_values(&stored.entries);
    let is_hidden =
        |name: &&String| values.listed(name).is_some() && !stored.linked_secrets.contains_key(*name);
    if let Some(names) = list(stored.entries.keys().filter(is_hidden)) {
        warn_once!(
            "{names}: the value under `environ` or `secrets` in {} takes precedence",
            values.file.name
        );
    }
    for warning in hidden_value_warnings(values, path, &stored.entries) {
        warn_once!("{warning}");
    }
}

/// Returns the credentials among `entries` that have their value from `development`.
pub fn unchanged_secrets<'a>(entries: &'a ValuesByName, development: &ValuesByName) -> Vec<&'a String> {
    let unchanged = entries.iter().filter(|(name, value)| {
        !value.is_empty() && development.get(*name) == Some(value) && is_credential(name, value)
    });
    unchanged.map(|(name, _)| name).collect()
}

/// The project file whose production version a command sets.
pub struct EnvFileTarget {
    pub path: String,
    /// Whether the user has named the file, it already has a production version, or a program can read it.
    is_certain: bool,
    /// The processes of a release. The list is empty if the project cannot be deployed yet.
    pub processes: Vec<PlannedReleaseProcess>,
}

impl EnvFileTarget {
    /// `source` is the file to import, and `named` is the value of `--as`.
    pub fn select(
        values: &mut ProductionValues,
        source: Option<&str>,
        named: Option<&str>,
    ) -> Result<EnvFileTarget, VaggaError> {
        let path = match named {
            Some(path) => secret::normalize_path(path)?,
            None => default_target(values, source)?,
        };
        let project = values.translate().unwrap_or_default();
        let processes = selection::select(&project, values).unwrap_or_default();
        let has_reader = !readers::find(values, &project, &processes, &path).is_empty();
        let exists =
            values.checkout.exists(Path::new(&path)) || values.checkout.find_template(&path).is_some();
        // A command of `vagga.yaml` has the whole project in `/work`.
        let may_be_read = has_reader || processes.iter().any(|process| !process.is_from_compose());
        let is_stored = values.file.config.env_files.contains_key(&path);
        if named.is_some()
            && !values.named_env_files().contains(&path)
            && !(may_be_read && (exists || is_stored))
        {
            return Err(VaggaError::new(format!("the project does not read {path}"))
                .with_exit(exit::USAGE)
                .with_hint(target_hint(values)));
        }
        Ok(EnvFileTarget {
            is_certain: named.is_some() || is_stored || has_reader && exists,
            path,
            processes,
        })
    }
}

/// Returns the project path of the command-line argument `source`.
fn project_relative(project: &VaggaProject, source: &str) -> Option<String> {
    let absolute = project.root.join(&project.work_dir).join(source);
    secret::normalize_path(absolute.strip_prefix(&project.root).ok()?.to_str()?).ok()
}

fn default_target(values: &ProductionValues, source: Option<&str>) -> Result<String, VaggaError> {
    let source_path = source.and_then(|source| project_relative(values.project, source));
    if let Some(path) = source_path
        .as_ref()
        .filter(|path| values.named_env_files().contains(*path))
    {
        return Ok(path.clone());
    }
    let mut candidates = values.service_env_files();
    if values.production.uses().next().is_some() {
        candidates.insert(values.production.dotenv_path.clone());
    }
    if candidates.iter().any(|path| values.host.is_private(path)) {
        candidates.retain(|path| values.host.is_private(path));
    }
    let stored = values.file.config.env_files.keys().cloned();
    if source.is_none() && stored.len() > 0 {
        candidates = stored.collect();
    }
    // `.env.production` is the counterpart of `.env`.
    let stem = source_path.map(|path| Path::new(&path).with_extension("").display().to_string());
    if let Some(stem) = stem.filter(|stem| {
        candidates.contains(stem)
            && (values.checkout.exists(Path::new(stem)) || values.file.config.env_files.contains_key(stem))
    }) {
        return Ok(stem);
    }
    if candidates.len() > 1 {
        return Err(VaggaError::new(match source {
            Some(source) => format!("cannot determine which file {source} replaces in production"),
            None => "the project has several environment files".into(),
        })
        .with_exit(exit::USAGE)
        .with_hint(format!(
            "add `--as PATH` with one of: {}",
            Vec::from_iter(candidates).join(", ")
        )));
    }
    Ok(candidates.pop_first().unwrap_or(".env".into()))
}

/// Returns the values of the project file `target` that `source` replaces.
fn development_values(values: &ProductionValues, source: &str, target: &str) -> ValuesByName {
    read_project_file(values, target)
        .filter(|_| project_relative(values.project, source).as_deref() != Some(target))
        .unwrap_or_default()
}

/// Returns the text and the values of the file `source`, which replaces the project file `target`.
pub fn read_checked(
    values: &ProductionValues,
    source: &str,
    target: &str,
) -> Result<(String, ValuesByName), VaggaError> {
    let text = std::fs::File::open(source)
        .and_then(|file| common::text::read(file.take(MAX_FILE_BYTES + 1)))
        .with_path("read", source)?;
    let development = development_values(values, source, target);
    let entries = parse_checked(values, source, &text, target, &development)?;
    Ok((text, entries))
}

/// Returns the values of `text`, which is called `source` in errors. `previous` has the values that it replaces.
pub fn parse_checked(
    values: &ProductionValues,
    source: &str,
    text: &str,
    target: &str,
    previous: &ValuesByName,
) -> Result<ValuesByName, VaggaError> {
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(VaggaError::new(format!("{source} is larger than 256 KiB"))
            .with_hint("check that it is an environment file"));
    }
    let (entries, undefined) = parse(values, source, text, target)?;
    check_urls(source, &entries, previous)?;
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

/// Refuses a URL whose password no longer matches its variable. Once encrypted, the two cannot be compared.
fn check_urls(source: &str, entries: &ValuesByName, development: &ValuesByName) -> Result<(), VaggaError> {
    for (name, url) in entries {
        let logins = UrlLogin::parse(url).zip(development.get(name).and_then(|url| UrlLogin::parse(url)));
        let Some((new, old)) = logins.filter(|(new, old)| new.host == old.host) else {
            continue;
        };
        let linked = Vec::from_iter(entries.iter().filter(|(other, _)| {
            is_database_password(other) && development.get(*other) == Some(&old.password)
        }));
        if let Some((other, _)) = linked
            .first()
            .filter(|_| linked.iter().all(|(_, value)| **value != new.password))
        {
            return Err(VaggaError::new(format!(
                "{source}: the password in {name} differs from {other}, unlike before"
            ))
            .with_exit(exit::CONFIG)
            .with_hint("use one password in both"));
        }
    }
    Ok(())
}
