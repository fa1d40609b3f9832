//! Decrypts a container's secrets with its sandbox's private key.
//!
//! The plaintext goes only into the process's environment and arguments, or into files in the container's memory.

use std::collections::BTreeMap;
use std::path::Path;

use common::secrets::{self, Ed25519PrivateKey, file};
use zeroize::Zeroizing;

use crate::config::container::SecretEnvironFile;
use crate::image;
use crate::instance::PlaintextSecrets;
use crate::knot::planning::load::LoadedContainerConfig;

/// The name and plaintext of a secret.
pub type NamedPlaintextSecret = (String, Zeroizing<String>);

/// The decrypted secrets of a container.
#[derive(Default)]
pub struct DecryptedContainerSecrets {
    /// Secrets to pass as environment variables.
    pub environ: Vec<(String, String)>,
    /// Secrets to provide as files.
    pub files: Vec<NamedPlaintextSecret>,
    /// The values of `@{secret:ID}`.
    pub variables: PlaintextSecrets,
}

/// Decrypts all secrets of the container. The private key is read only if there are secrets.
///
/// An error is a single line that never contains any part of a secret.
pub fn decrypt_all(loaded: &LoadedContainerConfig) -> Result<DecryptedContainerSecrets, String> {
    let mut encrypted = encrypted_environ(loaded)?;
    // The entry's variables, encrypted or not, replace the secrets of the container file.
    encrypted.retain(|name, _| !loaded.instance.environ.contains_key(name));
    for (name, value) in &loaded.instance.secret_environ {
        encrypted.insert(name.clone(), vec![value.clone()]);
    }
    let files = &loaded.container.secret_files;
    let variables = loaded.instance.secret_variables.iter();
    let variables: BTreeMap<_, _> = variables
        .map(|(id, value)| (id.clone(), vec![value.clone()]))
        .collect();
    if encrypted.is_empty() && files.is_empty() && variables.is_empty() {
        return Ok(DecryptedContainerSecrets::default());
    }
    let path = loaded.sandbox.secrets_private_key.as_ref();
    let path = path.ok_or(
        "the container has secrets, but the sandbox has no secrets-private-key; set that key in the \
         sandbox file to the path of the private key that decrypts them",
    )?;
    let keys = file::load(path).map_err(|e| format!("secrets-private-key {}: {e}", path.display()))?;
    let mut namespaces = loaded.sandbox.namespaces();
    let extra = &loaded.instance.extra_secrets_namespaces;
    namespaces.extend(extra.iter().map(String::as_str));
    let environ = decrypt_each(&encrypted, &keys, &namespaces)?.into_iter();
    Ok(DecryptedContainerSecrets {
        environ: environ.map(|(name, secret)| (name, secret.to_string())).collect(),
        files: decrypt_each(files, &keys, &namespaces)?,
        variables: decrypt_each(&variables, &keys, &namespaces)?
            .into_iter()
            .collect(),
    })
}

fn decrypt_each(
    encrypted: &BTreeMap<String, Vec<String>>,
    keys: &[Ed25519PrivateKey],
    namespaces: &[&str],
) -> Result<Vec<NamedPlaintextSecret>, String> {
    let decrypt_one = |(name, values): (&String, &Vec<String>)| {
        let values: Vec<&str> = values.iter().map(String::as_str).collect();
        let secret = secrets::decrypt_first_valid(keys, &values, namespaces).map_err(|reasons| {
            let reasons: Vec<String> = reasons.iter().map(ToString::to_string).collect();
            format!("cannot decrypt secret {name}: {}", reasons.join("; "))
        })?;
        Ok((name.clone(), secret))
    };
    encrypted.iter().map(decrypt_one).collect()
}

/// Returns the encrypted environment variables from `secret-environ` or `secret-environ-file`. That file is
/// in the image, and a relative path is resolved against the container file's directory.
fn encrypted_environ(loaded: &LoadedContainerConfig) -> Result<BTreeMap<String, Vec<String>>, String> {
    let container = &loaded.container;
    let Some(path) = &container.secret_environ_file else {
        return Ok(container.secret_environ.clone());
    };
    if !container.secret_environ.is_empty() {
        return Err(
            "secret-environ and secret-environ-file cannot be used together; remove one of them from \
             the container file"
                .into(),
        );
    }
    let config_dir = Path::new(&loaded.instance.config).parent();
    let path = config_dir.unwrap_or(Path::new("/")).join(path);
    let secrets: SecretEnvironFile = image::read_config(&loaded.image.root, &path)?;
    Ok(secrets.0)
}
