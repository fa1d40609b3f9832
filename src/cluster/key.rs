//! The shared secret of a cluster, and the MAC (keyed BLAKE2b-128) with which nodes authenticate each other's
//! packets.

use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use blake2::digest::consts::U16;
use blake2::digest::{Digest, Mac};
use blake2::{Blake2b512, Blake2bMac};

/// Length of the MAC that [`ClusterSecretKey::append_mac`] appends, in bytes.
pub const MAC_LEN: usize = 16;
/// Minimum length of a secret. A shorter secret could be guessed.
const MIN_SECRET_BYTES: usize = 16;
const MAX_KEY_FILE_BYTES: u64 = 4096;

/// Default path of the cluster key, for both daemons and command-line tools.
pub const DEFAULT_KEY_PATH: &str = "/etc/orchestration.key";

/// The shared secret that authenticates messages within a cluster.
///
/// The MAC prevents forgery and tampering. It does not prevent eavesdropping or replay.
#[derive(Clone)]
pub struct ClusterSecretKey([u8; 64]);

impl ClusterSecretKey {
    /// Derives a key from arbitrary bytes. Only the hash of `secret` is stored.
    pub fn new(secret: &[u8]) -> ClusterSecretKey {
        ClusterSecretKey(Blake2b512::digest(secret).into())
    }

    /// Reads a key file of 16 to 4096 bytes. Whitespace around the secret is ignored.
    ///
    /// Fails if the file is unreadable, too short, too long or accessible to all users. The error includes
    /// the path.
    pub fn read(path: &Path) -> Result<ClusterSecretKey, String> {
        let path_error = |reason: &str| format!("{}: {reason}", path.display());
        let file = std::fs::File::open(path).map_err(|e| path_error(&e.to_string()))?;
        let mode = file.metadata().map_err(|e| path_error(&e.to_string()))?.mode();
        if mode & 0o007 != 0 {
            return Err(path_error(&format!(
                "the cluster key is accessible to all users; run chmod o= {}",
                path.display()
            )));
        }
        let mut secret = Vec::new();
        file.take(MAX_KEY_FILE_BYTES + 1)
            .read_to_end(&mut secret)
            .map_err(|e| path_error(&e.to_string()))?;
        if secret.len() as u64 > MAX_KEY_FILE_BYTES {
            return Err(path_error(
                "the file is larger than 4096 bytes, so it is probably not a cluster key; check the path",
            ));
        }
        let secret = secret.trim_ascii();
        if secret.len() < MIN_SECRET_BYTES {
            return Err(path_error(
                "a cluster key must be at least 16 bytes long; generate one with openssl rand -hex 32",
            ));
        }
        Ok(ClusterSecretKey::new(secret))
    }

    /// Loads the key for a command-line tool from `file`, or else from [`DEFAULT_KEY_PATH`].
    ///
    /// Returns `None` if no file is given and the default file cannot be opened. Otherwise fails like
    /// [`ClusterSecretKey::read`].
    pub fn load(file: Option<&str>) -> Result<Option<ClusterSecretKey>, String> {
        match file {
            Some(file) => ClusterSecretKey::read(file.as_ref()).map(Some),
            None if std::fs::File::open(DEFAULT_KEY_PATH).is_err() => Ok(None),
            None => ClusterSecretKey::read(DEFAULT_KEY_PATH.as_ref()).map(Some),
        }
    }

    /// Computes the MAC of `message`.
    ///
    /// `purpose` (at most 16 bytes, such as `verwalter`) provides domain separation, so that a message for
    /// one daemon cannot be replayed to another.
    pub fn compute_mac(&self, purpose: &str, message: &[u8]) -> [u8; MAC_LEN] {
        self.mac_state(purpose, message).finalize().into_bytes().into()
    }

    /// Appends the MAC of the current contents of `packet`.
    pub fn append_mac(&self, purpose: &str, packet: &mut Vec<u8>) {
        let tag = self.compute_mac(purpose, packet);
        packet.extend_from_slice(&tag);
    }

    /// Verifies the trailing MAC of `packet` and returns the message without it. Returns `None` if the MAC is
    /// invalid.
    pub fn verify<'a>(&self, purpose: &str, packet: &'a [u8]) -> Option<&'a [u8]> {
        let (message, tag) = packet.split_at_checked(packet.len().checked_sub(MAC_LEN)?)?;
        self.mac_state(purpose, message).verify_slice(tag).ok()?;
        Some(message)
    }

    fn mac_state(&self, purpose: &str, message: &[u8]) -> Blake2bMac<U16> {
        let mut personalization = [0; 16];
        for (to, from) in personalization.iter_mut().zip(purpose.bytes()) {
            *to = from;
        }
        // Creating the MAC cannot fail: a 64-byte key, an empty salt and a 16-byte personalization string are
        // all within BLAKE2b's limits.
        let mut mac =
            match Blake2bMac::<U16>::new_with_salt_and_personal(Some(&self.0), &[], &personalization) {
                Ok(mac) => mac,
                Err(_) => unreachable!("the lengths are constants"),
            };
        mac.update(message);
        mac
    }
}

impl std::fmt::Debug for ClusterSecretKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(…)")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn verification_requires_same_key_purpose_and_content() {
        let key = ClusterSecretKey::new(b"correct horse battery");
        let mut packet = b"hello".to_vec();
        key.append_mac("verwalter", &mut packet);
        assert_eq!(packet.len(), 5 + MAC_LEN);
        assert_eq!(key.verify("verwalter", &packet), Some(&b"hello"[..]));
        assert_eq!(key.verify("cantal", &packet), None);
        assert_eq!(
            ClusterSecretKey::new(b"another").verify("verwalter", &packet),
            None
        );
        for at in 0..packet.len() {
            let mut changed = packet.clone();
            changed[at] ^= 1;
            assert_eq!(key.verify("verwalter", &changed), None, "byte {at}");
            assert_eq!(key.verify("verwalter", &packet[..at]), None, "cut at {at}");
        }
        assert!(!format!("{key:?}").contains(char::is_numeric));
    }

    #[test]
    fn rejects_key_file_with_bad_permissions_or_length() {
        let t = TestTempDir::new();
        let path = t.0.join("key");
        let write = |secret: &[u8], mode| {
            std::fs::write(&path, secret).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            ClusterSecretKey::read(&path).map(|key| key.compute_mac("t", b""))
        };
        let tag = write(b"0123456789abcdef", 0o640).unwrap();
        assert_eq!(write(b"  0123456789abcdef\n", 0o600).unwrap(), tag);
        for (secret, mode, reason) in [
            (&b"0123456789abcdef"[..], 0o644, "accessible to all users"),
            (b"0123456789abcde \n", 0o600, "at least 16 bytes"),
            (&[b'x'; 4097], 0o600, "larger than 4096"),
        ] {
            let error = write(secret, mode).unwrap_err();
            assert!(error.contains(reason) && error.contains("key: "), "{error}");
        }
        assert!(
            ClusterSecretKey::read(&t.0.join("none"))
                .unwrap_err()
                .contains("none: ")
        );
    }
}
