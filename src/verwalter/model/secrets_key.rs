//! The secrets key, with which lithos decrypts the secrets of applications. All nodes have the same one.
//!
//! The private key file has every key of the cluster, oldest first. The public key file names the key for new values, which
//! is the last one once every node has it.

use std::fs;
use std::path::Path;

use cluster::ClusterSecretKey;
use common::secrets::{self, Ed25519PrivateKey, Ed25519PublicKey, SecretFingerprints, fingerprint, openssh};
use zeroize::Zeroizing;

pub const PRIVATE_KEY_FILE: &str = "/etc/lithos/keys/cluster";
pub const PUBLIC_KEY_FILE: &str = "/etc/lithos/keys/cluster.pub";
/// Separates the transport key from all other uses of the cluster key.
const PURPOSE: &str = "secrets-key";
const FINGERPRINT_KEY_NAMESPACE: &str = "fingerprint-key";

/// Returns the content of a new private key file.
pub fn generate() -> Result<Zeroizing<String>, String> {
    openssh::generate_private_key()
        .map_err(|e| format!("cannot generate a key: {e}; check that no seccomp filter blocks getrandom(2)"))
}

/// Returns the `.pub` line of the last key in the content of a private key file.
pub fn public_line(private_key: &str) -> Result<String, String> {
    Ok(public_lines(private_key)?.pop().unwrap_or_default())
}

pub fn public_lines(private_key: &str) -> Result<Vec<String>, String> {
    let keys = openssh::parse_private_keys(private_key).map_err(|e| format!("{PRIVATE_KEY_FILE}: {e}"))?;
    Ok(keys
        .iter()
        .map(|key| openssh::public_key_line(key.public()))
        .collect())
}

/// Returns whether the key file `newer` starts with all keys of `older`.
pub fn continues(newer: &str, older: &str) -> bool {
    matches!((public_lines(newer), public_lines(older)), (Ok(newer), Ok(older)) if newer.starts_with(&older))
}

fn read() -> Option<Zeroizing<String>> {
    fs::read_to_string(PRIVATE_KEY_FILE).ok().map(Zeroizing::new)
}

pub fn private_keys() -> Result<Vec<Ed25519PrivateKey>, String> {
    let text = read().ok_or(format!(
        "cannot read {PRIVATE_KEY_FILE}; run `verwalter setup` to install it"
    ))?;
    openssh::parse_private_keys(&text).map_err(|e| format!("{PRIVATE_KEY_FILE}: {e}"))
}

/// Returns whether this node already has a key other than `private_key`.
pub fn differs_from(private_key: &str) -> bool {
    read().is_some_and(|existing| public_line(&existing) != public_line(private_key))
}

/// Returns the path, content and mode of each key file that this node lacks. `private_key` is used only if the
/// node has no key, because replacing a key would make its secrets unreadable.
pub fn missing_files(private_key: &str) -> Result<Vec<(&'static str, String, u32)>, String> {
    let existing = read();
    let mut files = Vec::new();
    if existing.is_none() {
        files.push((PRIVATE_KEY_FILE, private_key.into(), 0o600));
    }
    if !Path::new(PUBLIC_KEY_FILE).exists() {
        let line = public_line(existing.as_ref().map_or(private_key, |text| text))?;
        files.push((PUBLIC_KEY_FILE, line + "\n", 0o644));
    }
    Ok(files)
}

/// Encrypts this node's key for a joining node. Returns `None` if this node has no key.
pub fn export(cluster_key: &ClusterSecretKey) -> Option<String> {
    encrypt(cluster_key, &read()?)
}

fn encrypt(cluster_key: &ClusterSecretKey, private_key: &str) -> Option<String> {
    secrets::encrypt_with_plain_hash(transport_key(cluster_key)?.public(), PURPOSE, private_key).ok()
}

/// Decrypts the result of [`export`].
pub fn import(cluster_key: &ClusterSecretKey, encrypted: &str) -> Result<Zeroizing<String>, String> {
    let keys = Vec::from_iter(transport_key(cluster_key));
    secrets::decrypt_value(&keys, encrypted, &[PURPOSE]).map_err(|e| {
        format!("cannot decrypt the cluster's secrets key: {e}; copy the cluster key again and repeat this command")
    })
}

/// Encrypts the fingerprint key of `application` for `client`, because the open transport is not confidential.
pub fn export_fingerprint_key(application: &str, client: &Ed25519PublicKey) -> Option<String> {
    let key = fingerprint::derive_key(private_keys().ok()?.first()?, application)?;
    secrets::encrypt(client, FINGERPRINT_KEY_NAMESPACE, &key).ok()
}

/// Like [`export_fingerprint_key`], for the [`SecretFingerprints`] of all generations as JSON.
pub fn export_fingerprints(application: &str, client: &Ed25519PublicKey) -> Option<String> {
    let fingerprints = SecretFingerprints::derive(&private_keys().ok()?, application);
    secrets::encrypt(
        client,
        FINGERPRINT_KEY_NAMESPACE,
        &serde_json::to_string(&fingerprints).ok()?,
    )
    .ok()
}

/// Decrypts the result of [`export_fingerprint_key`] or [`export_fingerprints`].
pub fn import_fingerprint_key(client: Ed25519PrivateKey, encrypted: &str) -> Result<String, String> {
    secrets::decrypt_value(&[client], encrypted, &[FINGERPRINT_KEY_NAMESPACE])
        .map(|key| key.to_string())
        .map_err(|e| format!("cannot decrypt the fingerprint key from the node: {e}"))
}

fn transport_key(cluster_key: &ClusterSecretKey) -> Option<Ed25519PrivateKey> {
    let halves = Zeroizing::new([[0], [1]].map(|half| cluster_key.compute_mac(PURPOSE, &half)));
    Ed25519PrivateKey::from_seed(halves.as_flattened().try_into().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_cluster_key_decrypts_the_secrets_key() {
        let (key, private_key) = (ClusterSecretKey::new(b"one"), generate().unwrap());
        assert!(public_line(&private_key).unwrap().starts_with("ssh-ed25519 "));
        let encrypted = encrypt(&key, &private_key).unwrap();
        assert_eq!(import(&key, &encrypted).unwrap(), private_key);
        assert!(import(&ClusterSecretKey::new(b"two"), &encrypted).is_err());
    }
}
