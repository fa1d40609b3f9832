//! Gives a database's new password to the encrypted URLs that log in with its old one.
//!
//! A deployment cannot edit an encrypted value, so such a URL is encrypted again when the password is set. This
//! works while a local environment file or its template still has the URL's text.

use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaProject;

use super::encryption as secret;
use crate::deploy_file::{ApplicationDeployConfig, ApplicationDeployFile};
use crate::facts::checkout::Checkout;
use crate::plan::values::imported_urls::find;
use crate::plan::values::passwords::UrlLogin;
use crate::plan::values::production_values::{ProductionValues, ValuesByName};
use crate::rules::DeploymentRules;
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
        let Some((source, login)) = source.zip(login) else {
            continue;
        };
        if names.contains(&url.name) {
            continue;
        }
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
