//! Finds the encrypted URLs whose text is still in a local environment file or its template.

use std::collections::BTreeMap;

use super::env_files;
use super::missing_values::production_file_name;
use super::passwords::UrlLogin;
use super::production_values::ProductionValues;
use common::secrets::credential_names::{has_word, is_credential, is_database_credential};

/// An encrypted URL whose text is known.
pub struct ImportedUrl {
    /// The entry of `env-files` that has the URL, or `None` for an entry of `secrets`.
    pub env_file: Option<String>,
    pub name: String,
    pub text: String,
    /// The names that set the database's password: its variable, and each `${NAME}` in that variable.
    pub password_names: Vec<String>,
}

pub fn find(values: &ProductionValues) -> Vec<ImportedUrl> {
    let config = &values.file.config;
    let fingerprints = &values.file.fingerprints;
    let mut paths = values.named_env_files();
    for path in paths.clone() {
        paths.insert(production_file_name(values, &path));
        paths.extend(values.checkout.find_template(&path));
    }
    let local_files = Vec::from_iter(
        paths
            .iter()
            .filter_map(|path| env_files::read_project_file(values, path)),
    );
    let env_files = config.env_files.iter();
    let stored = env_files.map(|(path, entries)| (Some(path), entries));
    let mut urls = Vec::new();
    for (env_file, entries) in stored.chain([(None, &config.secrets)]) {
        for (name, value) in entries {
            let mut texts = local_files.iter().filter_map(|local| local.get(name));
            let text = texts.find(|text| fingerprints.of_plaintext(text) == fingerprints.of_encrypted(value));
            urls.extend(text.and_then(|text| {
                Some(ImportedUrl {
                    env_file: env_file.cloned(),
                    name: name.clone(),
                    text: text.clone(),
                    password_names: password_names(values, text)?,
                })
            }));
        }
    }
    urls
}

/// Returns the names that set the password of `url` in the service at its host.
fn password_names(values: &ProductionValues, url: &str) -> Option<Vec<String>> {
    let login = UrlLogin::parse(url).filter(|login| !login.password.is_empty())?;
    let services = [&values.production, &values.development].map(|usage| usage.services.get(login.host));
    let variables = services.into_iter().flatten().flat_map(|service| {
        let variables = service.environment.variables.iter();
        BTreeMap::from_iter(variables.map(|variable| (&variable.name, variable)))
    });
    let is_root = url.contains("://root:");
    let (name, definition) = variables
        .filter(|(name, definition)| {
            definition.value.as_ref().is_some_and(|value| {
                is_credential(name, &login.password) && values.are_equal(value, &login.password)
            })
        })
        .min_by_key(|(name, _)| (!is_database_credential(name), has_word(name, "ROOT") != is_root))?;
    let references = definition.references.iter().map(|reference| &reference.name);
    Some(references.chain([name]).cloned().collect())
}
