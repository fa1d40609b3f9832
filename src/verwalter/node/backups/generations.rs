//! Each secrets key has its own *generation* of repositories, so that the disk of a former node opens no new backup.
//!
//! The first generation has the password in `/etc/verwalter-backup/password`. Generation N is in the directory `_N`, and
//! its password is derived from that secrets key. New backups go only to the newest generation. An earlier one's
//! repository on `beta` is recorded as `beta~N`. It is no destination, so its backups are copied, and then expire.

use common::secrets::Ed25519PrivateKey;
use rustc_serialize::hex::ToHex;
use sha2::{Digest, Sha256, Sha512};
use verwalter_model::secrets_key;

const SIGNATURE_NAMESPACE: &[u8] = b"verwalter-backup";
/// No node has this character in its name.
const SEPARATOR: char = '~';

/// Returns the SHA-256 digest of the key's SSH signature of an empty message. Ed25519 is deterministic, so
/// `ssh-keygen -Y sign` gives the same password without our tools. The result must never change.
pub fn derive_password(key: &Ed25519PrivateKey) -> Result<String, String> {
    let mut message = b"SSHSIG".to_vec();
    for field in [SIGNATURE_NAMESPACE, b"", b"sha512", &Sha512::digest(b"")] {
        message.extend((field.len() as u32).to_be_bytes());
        message.extend(field);
    }
    let signature = key
        .sign(&message)
        .ok_or("cannot sign with the key; restore its file from a backup")?;
    Ok(Sha256::digest(signature).to_hex())
}

/// Returns the passwords of this node's generations after the first.
pub fn later_passwords() -> Result<Vec<String>, String> {
    if !std::path::Path::new(secrets_key::PRIVATE_KEY_FILE).exists() {
        return Ok(Vec::new());
    }
    secrets_key::private_keys()?
        .iter()
        .skip(1)
        .map(derive_password)
        .collect()
}

/// Returns the path of `repository` on a destination. No application's name starts with an underscore.
pub fn path(generation: usize, repository: &str) -> String {
    match generation {
        0 => repository.into(),
        _ => format!("_{generation}/{repository}"),
    }
}

pub fn retired_name(place: &str, generation: usize) -> String {
    format!("{place}{SEPARATOR}{generation}")
}

/// Returns the node or the off-site storage that has the repository `name`.
pub fn place(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or(name, |(place, _)| place)
}
