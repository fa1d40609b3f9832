//! Sets a secret in the place that defines it: an environment file, `secrets`, or both.
//!
//! The encrypted URLs that log in with a database's old password get the new one too. Such a URL must be in the same
//! file as the password, or a local environment file or its template must still have its text.

use std::collections::BTreeMap;

use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaProject;

use super::encryption;
use super::stored_env_file::DecryptedEnvFile;
use crate::deploy_file::{ApplicationDeployConfig, ApplicationDeployFile};
use crate::facts::checkout::Checkout;
use crate::plan::selection;
use crate::plan::values::passwords::UrlLogin;
use crate::plan::values::production_values::{ProductionValues, ValuesByName};
use crate::plan::values::{env_files, imported_urls};
use crate::verwalter::VerwalterInvocation;
use common::secrets::credential_names::is_database_password;

/// Returns the settings of `file`, in which the variables `names` have the secret `value`.
pub fn with_secret(
    project: &VaggaProject,
    verwalter: &VerwalterInvocation,
    file: &ApplicationDeployFile,
    names: &[String],
    value: &str,
) -> Result<ApplicationDeployConfig, VaggaError> {
    let mut config = file.config.clone();
    let mut secrets = ValuesByName::from_iter(names.iter().map(|name| (name.clone(), value.to_owned())));
    let mut stored_files = file.config.env_files.values();
    let is_in_env_file = stored_files.any(|entries| names.iter().any(|name| entries.contains_key(name)));
    let checkout = Checkout::open(project);
    let values = checkout.as_ref().map_err(Clone::clone);
    match values.and_then(|checkout| ProductionValues::new(project, file, checkout)) {
        Ok(mut values) => {
            let mut urls = local_urls(&values, names, value);
            for path in file.config.env_files.keys() {
                let own_urls = urls.remove(&Some(path.clone())).unwrap_or_default();
                update_env_file(&values, verwalter, path, &secrets, own_urls, &mut config)?;
            }
            let urls = urls.remove(&None).unwrap_or_default();
            report_urls(&urls, &secrets);
            for (path, entries) in &config.env_files {
                values.replace_env_file(path, entries.clone());
            }
            if let Some(Ok(translated)) = is_in_env_file.then(|| values.translate()) {
                let processes = selection::select(&translated, &values).unwrap_or_default();
                secrets.retain(|name, _| !env_files::are_only_source(&values, &translated, &processes, name));
            }
            secrets.extend(urls);
        }
        Err(error) if is_in_env_file => return Err(error),
        // A secret can be set in a project that cannot be deployed yet.
        Err(_) => {}
    }
    let encrypted = encryption::encrypt(verwalter, file, &secrets, &file.config.secrets)?;
    config.secrets.extend(encrypted);
    Ok(config)
}

/// Sets `urls`, and the `secrets` that the file `path` defines.
fn update_env_file(
    values: &ProductionValues,
    verwalter: &VerwalterInvocation,
    path: &str,
    secrets: &ValuesByName,
    mut urls: ValuesByName,
    config: &mut ApplicationDeployConfig,
) -> Result<(), VaggaError> {
    let mut edits = secrets.clone();
    edits.retain(|name, _| {
        config
            .env_files
            .get(path)
            .is_some_and(|entries| entries.contains_key(name))
    });
    if edits.is_empty() && urls.is_empty() {
        return Ok(());
    }
    let mut decrypted = DecryptedEnvFile::open(values, verwalter, path)?;
    urls.extend(urls_in_same_file(decrypted.entries(), &edits));
    decrypted.set_secrets(&edits)?;
    if let Some(names) = env_files::list(edits.keys()) {
        common::report!("setting {names} in the production version of {path}");
    }
    // A URL that refers to the variable keeps that reference.
    urls.retain(|name, url| decrypted.entries().get(name) != Some(url));
    report_urls(&urls, secrets);
    decrypted.set_secrets(&urls)?;
    decrypted.encrypt_into(verwalter, config)
}

fn report_urls(urls: &ValuesByName, secrets: &ValuesByName) {
    let sources = env_files::list(secrets.keys()).unwrap_or_default();
    for name in urls.keys() {
        common::report!("the password in {name} follows {sources}");
    }
}

/// Returns the URLs that log in with one of the variables `names`, with the new `password`, by their environment file.
fn local_urls(
    values: &ProductionValues,
    names: &[String],
    password: &str,
) -> BTreeMap<Option<String>, ValuesByName> {
    let mut urls = BTreeMap::<_, ValuesByName>::new();
    for url in imported_urls::find(values) {
        let follows =
            url.password_names.iter().any(|name| names.contains(name)) && !names.contains(&url.name);
        if let Some(login) = UrlLogin::parse(&url.text).filter(|login| follows && login.password != password)
        {
            let text = login.with_password(&url.text, password);
            urls.entry(url.env_file).or_default().insert(url.name, text);
        }
    }
    urls
}

/// Returns the URLs among `entries` whose password `edits` replaces, with the new one. A URL stays if another
/// database password keeps the old value, because the URL may log in with that one.
fn urls_in_same_file(entries: &ValuesByName, edits: &ValuesByName) -> ValuesByName {
    let with_new_password = |(name, url): (&String, &String)| {
        let login = UrlLogin::parse(url).filter(|login| !login.password.is_empty())?;
        let sources = entries
            .iter()
            .filter(|(other, value)| is_database_password(other) && **value == login.password);
        let passwords: Option<Vec<&String>> = sources.map(|(other, _)| edits.get(other)).collect();
        Some((name.clone(), login.with_password(url, passwords?.first()?)))
    };
    let others = entries.iter().filter(|(name, _)| !edits.contains_key(*name));
    others.filter_map(with_new_password).collect()
}
