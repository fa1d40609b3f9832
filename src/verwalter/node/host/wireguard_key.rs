//! This node's WireGuard key pair.

use std::path::{Path, PathBuf};
use std::{fs, io};

use common::secrets::base64;
use curve25519_dalek::MontgomeryPoint;
use sys::fs::replace;
use sys::random;

/// Returns the file that holds the private key in base64, as `wg` reads it.
pub fn path(storage: &Path) -> PathBuf {
    storage.join("wireguard.key")
}

/// Returns the public key in base64. Creates the private key if it does not exist.
pub fn public_key(storage: &Path) -> Result<String, String> {
    let path = path(storage);
    let private = read_or_create(&path).map_err(|e| {
        format!(
            "cannot use the WireGuard key {}: {e}; this node cannot run applications until you free disk space \
             or delete the damaged file",
            path.display()
        )
    })?;
    Ok(derive_public_key(private))
}

/// Returns `None` if the private key is missing or unreadable.
pub fn existing_public_key(storage: &Path) -> Option<String> {
    read(&path(storage)).ok().map(derive_public_key)
}

fn derive_public_key(private: [u8; 32]) -> String {
    base64::encode(MontgomeryPoint::mul_base_clamped(private).as_bytes())
}

/// Returns the existing private key in base64.
pub fn private_key(storage: &Path) -> Result<String, String> {
    let path = path(storage);
    let key = fs::read_to_string(&path).unwrap_or_default().trim().to_string();
    if is_valid(&key) {
        return Ok(key);
    }
    Err(format!(
        "cannot read a WireGuard key from {}; remove the file if it exists, and restart verwalter. In an \
         encrypted cluster, also run `verwalter setup`",
        path.display()
    ))
}

/// Returns whether `key` is 32 bytes in base64.
pub fn is_valid(key: &str) -> bool {
    key.strip_suffix('=').is_some_and(|digits| {
        digits.len() == 43
            && digits
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte))
    })
}

fn read(path: &Path) -> io::Result<[u8; 32]> {
    base64::decode(fs::read_to_string(path)?.trim())
        .and_then(|bytes| bytes.as_slice().try_into().ok())
        .ok_or_else(|| io::Error::other("expected 32 bytes in base64"))
}

fn read_or_create(path: &Path) -> io::Result<[u8; 32]> {
    match read(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let key = random::bytes()?;
            replace(path, (base64::encode(&key) + "\n").as_bytes(), 0o600)?;
            Ok(key)
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn key_is_private_and_created_once() {
        let dir = TestTempDir::new();
        assert_eq!(public_key(&dir.0).unwrap(), public_key(&dir.0).unwrap());
        let mode = fs::metadata(path(&dir.0)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        fs::write(path(&dir.0), "damaged").unwrap();
        assert!(public_key(&dir.0).unwrap_err().contains("expected 32 bytes"));
    }

    #[test]
    fn public_key_matches_rfc_7748() {
        let dir = TestTempDir::new();
        fs::write(path(&dir.0), "dwdtCnMYpX08FsFyUbJmRd9ML4frwJkqsXf7pR25LCo=\n").unwrap();
        assert_eq!(
            public_key(&dir.0).unwrap(),
            "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo="
        );
    }
}
