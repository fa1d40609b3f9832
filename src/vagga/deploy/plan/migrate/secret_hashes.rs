//! Replaces the plain hashes of secrets, with which a reader of the deploy file can test guesses.
//!
//! Versions up to 0.16 wrote such a hash into each encrypted value, and their nodes decrypt no other form. Their clients
//! deploy values with a keyed fingerprint unchanged.

use std::collections::BTreeSet;

use common::secrets::{EncryptedSecret, SecretFingerprints};
use vagga_base::failure::VaggaError;

use crate::deploy_file::{ApplicationDeployConfig, ApplicationDeployFile};
use crate::plan::values::env_files;

fn stored_values(config: &mut ApplicationDeployConfig) -> impl Iterator<Item = &mut String> {
    let maps = [&mut config.secrets, &mut config.secret_files].into_iter();
    let entries = maps.chain(config.env_files.values_mut());
    let parts = config
        .env_file_texts
        .values_mut()
        .flat_map(|text| &mut text.parts);
    entries.flat_map(|entries| entries.values_mut()).chain(parts)
}

/// Returns the encrypted values of `config` that have a plain hash, or those that have none.
fn encrypted_values(config: &ApplicationDeployConfig, has_plain_hash: bool) -> BTreeSet<String> {
    stored_values(&mut config.clone())
        .map(|value| value.clone())
        .filter(|value| {
            EncryptedSecret::parse(value).is_ok_and(|secret| secret.has_plain_hash() == has_plain_hash)
        })
        .collect()
}

/// Returns `config` with keyed fingerprints, if all nodes can read them.
pub fn replace(
    config: &ApplicationDeployConfig,
    fingerprints: &SecretFingerprints,
) -> ApplicationDeployConfig {
    let mut replaced = config.clone();
    for value in stored_values(&mut replaced) {
        *value = fingerprints.protect(value);
    }
    for (path, text) in &mut replaced.env_file_texts {
        let [old, new] =
            [&config.env_files, &replaced.env_files].map(|files| files.get(path).map(env_files::digest));
        // A digest of plain hashes confirms guesses too. An empty one still shows that the two forms differ.
        if old != new {
            text.digest = new
                .filter(|_| old.as_ref() == Some(&text.digest))
                .unwrap_or_default();
        }
    }
    replaced
}

/// Fails if a new secret would get a plain hash.
pub fn check_nodes(fingerprints: &SecretFingerprints) -> Result<(), VaggaError> {
    let Some(nodes) = env_files::list(&fingerprints.outdated_nodes) else {
        return Ok(());
    };
    let message = format!(
        "cannot store a secret safely: verwalter on {nodes} needs a hash with which readers of the deploy file can \
         test guesses"
    );
    Err(VaggaError::new(message).with_hint(
        "upgrade all nodes with `verwalter setup`; until then, only `secret --random` sets a value",
    ))
}

/// Fails if `config` adds a plain hash to `file`.
pub fn check_change(
    file: &ApplicationDeployFile,
    config: &ApplicationDeployConfig,
) -> Result<(), VaggaError> {
    if encrypted_values(config, true).is_subset(&encrypted_values(&file.config, true)) {
        return Ok(());
    }
    check_nodes(&file.fingerprints)
}

/// Fails if a node cannot decrypt the values of `file`, as after it has missed an upgrade.
pub fn check_readable(file: &ApplicationDeployFile) -> Result<(), VaggaError> {
    match env_files::list(&file.fingerprints.outdated_nodes) {
        Some(nodes) if !encrypted_values(&file.config, false).is_empty() => Err(VaggaError::new(format!(
            "verwalter on {nodes} is too old to decrypt the secrets in {}",
            file.name
        ))
        .with_hint("upgrade all nodes with `verwalter setup`")),
        _ => Ok(()),
    }
}
