//! Compares the values of a deploy file without decrypting them. [`common::secrets::sealed`] describes their format.

use std::collections::BTreeSet;

use common::application::process::ReleaseProcess;
use common::secrets::{SecretFingerprints, sealed};

use crate::deploy_file::ApplicationDeployFile;

pub fn is_encrypted(value: &str) -> bool {
    value.starts_with("v2:")
}

/// Returns the fingerprint of a value in the deploy file, which may be clear text.
pub fn fingerprint(fingerprints: &SecretFingerprints, value: &str) -> String {
    match is_encrypted(value) {
        true => fingerprints.of_encrypted(value),
        false => fingerprints.of_plaintext(value),
    }
}

/// Returns a value that compares like an encrypted `plaintext`, but has no payload.
pub fn placeholder(plaintext: &str) -> String {
    format!("v2:::{}:", sealed::hash(plaintext.as_bytes()))
}

pub fn is_placeholder(value: &str) -> bool {
    value.starts_with("v2:::")
}

/// Returns a note that lists the values of `file` that a retired key decrypts, if there are any.
pub fn retired_key_note(file: &ApplicationDeployFile) -> Option<String> {
    let config = &file.config;
    let values = [&config.secrets, &config.secret_files]
        .into_iter()
        .chain(config.env_files.values());
    let retired = values
        .flatten()
        .filter(|(_, value)| file.fingerprints.is_retired(value));
    let names = super::env_files::list(BTreeSet::from_iter(retired.map(|(name, _)| name)))?;
    Some(format!(
        "a retired secrets key decrypts {names}; if somebody else may have that key, give each secret a new value with `{}`",
        file.secret_command("NAME")
    ))
}

/// Gives each unchanged secret of `process` the ciphertext that it has in `running`, so that the process does not restart.
pub fn keep_running(
    fingerprints: &SecretFingerprints,
    process: &mut ReleaseProcess,
    running: &ReleaseProcess,
) {
    for (secrets, old_secrets) in [
        (&mut process.secrets, &running.secrets),
        (&mut process.secret_variables, &running.secret_variables),
    ] {
        for (name, value) in secrets {
            if let Some(old) = old_secrets
                .get(name)
                .filter(|old| fingerprints.are_equivalent(old, value))
            {
                value.clone_from(old);
            }
        }
    }
}
