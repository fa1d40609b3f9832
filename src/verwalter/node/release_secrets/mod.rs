//! Chooses the secrets of earlier code, in a rollback, a restore, a recovery and a rebuild.
//!
//! The code gets the current secrets, unless a person has asked for the earlier ones. A database and its clients
//! get the password of the data in either case. The caller decides whether an image with a replaced secret may start.

mod migrate;
mod passwords;

use std::path::PathBuf;

use common::application::process::{RULES_VARIABLE, ReleaseProcesses};
use common::secrets::SecretFingerprints;
use serde_json::json;
use verwalter_model::application::data::RestoreDetails;
use verwalter_model::application::variable_sets;
use verwalter_model::distribution::manifest::ReleaseManifest;
use verwalter_model::distribution::release::REPLACED_SECRETS_VARIABLE;
use verwalter_model::distribution::release_rules::decode_processes;
use verwalter_model::distribution::rollback_secrets::{
    SecretDifferences, join, replaced_secrets, take_values,
};
use verwalter_model::distribution::version::protects_replaced_secrets;
use verwalter_model::secrets_key;

use self::passwords::RestoredPasswords;

pub struct SecretsRule<'a> {
    /// The known releases of the application, newest first.
    pub releases: &'a [ReleaseManifest],
    /// The release that is running or being rolled out.
    pub current: &'a ReleaseManifest,
    pub image_dir: PathBuf,
    pub restores_secrets: bool,
}

impl SecretsRule<'_> {
    /// Gives `code` its secrets. `data` is `None` in a rollback. The manifest changes only if it needs to.
    pub fn apply(
        &self,
        code: &mut ReleaseManifest,
        data: Option<&RestoreDetails>,
    ) -> Result<SecretDifferences, String> {
        let keys = secrets_key::private_keys().unwrap_or_default();
        let application = code.copy_of.clone().unwrap_or(code.application.clone());
        let fingerprints = SecretFingerprints::derive(&keys, &application);
        let read = |release: &ReleaseManifest| -> Result<ReleaseProcesses, String> {
            let mut processes = decode_processes(release)?.unwrap_or_default();
            let rules = RULES_VARIABLE.get(&release.variables);
            if !rules.is_some_and(|rules| protects_replaced_secrets(&rules)) {
                migrate::add_built_secrets(&mut processes, &self.image_dir, &fingerprints);
            }
            Ok(processes)
        };
        let original = read(code)?;
        let mut current = read(self.current)?;
        let mut earlier = original.clone();
        let mut differences = SecretDifferences::default();
        // A rollback leaves the data alone.
        let mut of_data = current.clone();
        if let Some(data) = data {
            let Some((writer, with_passwords)) = self.releases_of(data) else {
                differences.has_unknown_passwords = true;
                return Ok(differences);
            };
            earlier = read(writer)?;
            of_data = read(with_passwords)?;
        }
        if data.is_some() || self.restores_secrets {
            let passwords = RestoredPasswords {
                keys: &keys,
                application: &application,
                of_data: &of_data,
                volumes: &data.map(|data| data.volumes.clone()).unwrap_or_default(),
            };
            passwords.apply(&mut earlier)?;
            differences.passwords = passwords.apply(&mut current)?;
            differences.built_passwords = passwords.only_in_images(&original, &fingerprints)?;
        }
        let replaced = take_values(&mut earlier.clone(), &current, &fingerprints).replaced;
        differences.replaced = &replaced - &differences.passwords;

        let mut processes = original.clone();
        let source = if self.restores_secrets { &earlier } else { &current };
        differences.built = take_values(&mut processes, source, &fingerprints).built;
        if self.restores_secrets && !differences.built.is_empty() {
            return Err(format!(
                "nothing was changed, because the running image was built with the current value of {}; restore the release \
                 of the data too, or omit --restore-secrets",
                join(&differences.built)
            ));
        }

        let mut replaced = Default::default();
        let may_need_alert = !differences.built.is_empty() || !differences.passwords.is_empty();
        if may_need_alert && !self.restores_secrets {
            replaced = replaced_secrets(&processes, &read(self.intended())?, &fingerprints);
        }
        if processes != original || !replaced.is_empty() {
            code.variables.extend(variable_sets::pack(processes));
            if data.is_some() {
                code.variables
                    .insert(REPLACED_SECRETS_VARIABLE.into(), json!(replaced));
            }
        }
        Ok(differences)
    }

    /// Returns the release that has written the data, and the one whose database passwords the data has. They differ for
    /// the backup before a deployment, because a database gets its new password first.
    fn releases_of(&self, data: &RestoreDetails) -> Option<(&ReleaseManifest, &ReleaseManifest)> {
        let mut releases = self.releases.iter();
        let position = releases.position(|release| release.version == data.release.version)?;
        let writer = &self.releases[position];
        let Some(time) = data.before_release_at else {
            return Some((writer, writer));
        };
        let later = self.releases[..position].iter();
        let mut deployments = later.filter(|release| release.release().kind.restored_version().is_none());
        // The clock of the workstation may have been ahead.
        let first = deployments.clone().next_back();
        let successor = deployments.find(|release| release.signed_at_secs <= time.as_secs());
        Some((writer, successor.or(first).unwrap_or(writer)))
    }

    /// Returns the newest release whose secrets no restore has chosen.
    fn intended(&self) -> &ReleaseManifest {
        let mut releases = self.releases.iter();
        let intended = releases.find(|release| !release.variables.contains_key(REPLACED_SECRETS_VARIABLE));
        intended.unwrap_or(self.current)
    }
}
