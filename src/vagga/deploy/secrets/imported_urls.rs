//! Gives a database's new password to the encrypted URLs that log in with its old one.
//!
//! A deployment cannot edit an encrypted value, so such a URL is encrypted again when the password is set. This
//! works while a local environment file or its template still has the URL's text.

use std::collections::BTreeMap;

use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaProject;

use super::encryption as secret;
use super::stored_env_file::{self, StoredEnvFile};
use crate::deploy_file::{ApplicationDeployConfig, ApplicationDeployFile};
use crate::facts::checkout::Checkout;
use crate::plan::values::imported_urls::find;
use crate::plan::values::passwords::UrlLogin;
use crate::plan::values::production_values::{ProductionValues, ValuesByName};
use crate::plan::values::{env_files, env_text};
use crate::verwalter::VerwalterInvocation;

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
    let checkout = Checkout::open(project);
    let values = checkout.as_ref().ok();
    let values = values.map(|checkout| ProductionValues::new(project, file, checkout));
    let Some(Ok(values)) = values else {
        return Ok(config);
    };
    let mut edits_by_file = BTreeMap::<Option<String>, ValuesByName>::new();
    for url in find(&values) {
        let source = url.password_names.iter().find(|name| names.contains(name));
        let login = UrlLogin::parse(&url.text).filter(|login| login.password != password);
        let Some((source, login)) = source.zip(login) else {
            continue;
        };
        if names.contains(&url.name) {
            continue;
        }
        let edits = edits_by_file.entry(url.env_file).or_default();
        edits.insert(url.name.clone(), login.with_password(&url.text, password));
        common::report!("the password in {} follows {source}", url.name);
    }
    for (path, mut edits) in edits_by_file {
        let entries = match &path {
            Some(path) => config.env_files.entry(path.clone()).or_default(),
            None => &mut config.secrets,
        };
        // A deployment takes the file's own password variable as the password of its URLs.
        let own = names.iter().filter(|name| entries.contains_key(*name));
        edits.extend(own.map(|name| (name.clone(), password.to_owned())));
        match path.filter(|path| file.config.env_file_texts.contains_key(path)) {
            Some(path) => {
                let (text, _) = stored_env_file::decrypt(&values, verwalter, &path)?.unwrap_or_default();
                let text = env_text::with_values(&text, &edits);
                let (entries, _) = env_files::parse(&values, &path, &text, &path)?;
                StoredEnvFile::encrypt(&values, verwalter, &path, (&text, &entries), &[])?
                    .insert_into(&mut config);
            }
            None => {
                let encrypted = secret::encrypt(verwalter, file, &edits, entries)?;
                entries.extend(encrypted);
            }
        }
    }
    Ok(config)
}
