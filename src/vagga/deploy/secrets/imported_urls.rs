//! Gives a database's new password to the encrypted URLs that log in with its old one.
//!
//! A deployment cannot edit an encrypted value, so such a URL is encrypted again when the password is set. This
//! works while a local environment file or its template still has the URL's text.

use std::collections::BTreeMap;

use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaProject;

use super::encryption as secret;
use crate::deploy_file::{ApplicationDeployConfig, ApplicationDeployFile};
use crate::facts::checkout::Checkout;
use crate::known_programs::credential_names::{has_word, is_database_credential};
use crate::plan::values::missing_values::production_file_name;
use crate::plan::values::passwords::UrlLogin;
use crate::plan::values::production_values::{ProductionValues, ValuesByName};
use crate::plan::values::{ciphertext, env_files};
use crate::rules::DeploymentRules;
use crate::verwalter::VerwalterInvocation;

/// An encrypted URL whose text is known.
pub struct ImportedUrl {
    /// The entry of `env-files` that has the URL, or `None` for an entry of `secrets`.
    env_file: Option<String>,
    name: String,
    pub text: String,
    /// The names that set the database's password: its variable, and each `${NAME}` in that variable.
    pub password_names: Vec<String>,
}

pub fn find(values: &ProductionValues) -> Vec<ImportedUrl> {
    let config = &values.file.config;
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
            let text = texts.find(|text| ciphertext::hash_plaintext(text) == ciphertext::secret_hash(value));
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
                values.is_credential(name, &login.password) && values.are_equal(value, &login.password)
            })
        })
        .min_by_key(|(name, _)| (!is_database_credential(name), has_word(name, "ROOT") != is_root))?;
    let references = definition.references.iter().map(|reference| &reference.name);
    Some(references.chain([name]).cloned().collect())
}

/// Returns the settings of `file` with `password` in the URLs that log in with one of the variables `names`.
pub fn with_password(
    project: &VaggaProject,
    verwalter: &VerwalterInvocation,
    file: &ApplicationDeployFile,
    names: &[String],
    password: &str,
) -> Result<ApplicationDeployConfig, VaggaError> {
    let mut config = file.config.clone();
    if config.env_files.is_empty() && config.secrets.is_empty() {
        return Ok(config);
    }
    // A secret can be set in a project that cannot be deployed yet.
    let urls = Checkout::open(project).and_then(|checkout| {
        Ok(find(&ProductionValues::new(
            project,
            file,
            &checkout,
            DeploymentRules::V0_12,
        )?))
    });
    for url in urls.unwrap_or_default() {
        let source = url.password_names.iter().find(|name| names.contains(name));
        let login = UrlLogin::parse(&url.text).filter(|login| login.password != password);
        let Some((source, login)) = source.zip(login).filter(|_| !names.contains(&url.name)) else {
            continue;
        };
        let entries = match &url.env_file {
            Some(path) => config.env_files.entry(path.clone()).or_default(),
            None => &mut config.secrets,
        };
        let mut plaintexts =
            ValuesByName::from([(url.name.clone(), login.with_password(&url.text, password))]);
        // A deployment takes the file's own password variable as the password of its URLs.
        let own = names.iter().filter(|name| entries.contains_key(*name));
        plaintexts.extend(own.map(|name| (name.clone(), password.to_owned())));
        let encrypted = secret::encrypt(verwalter, file, &plaintexts, entries)?;
        entries.extend(encrypted);
        common::report!("the password in {} follows {source}", url.name);
    }
    Ok(config)
}
