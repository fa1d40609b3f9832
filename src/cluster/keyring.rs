//! The set of cluster keys that a daemon accepts, with support for key rotation.
//!
//! The directory of the key file `FILE` may also contain `FILE.new` and `FILE.old`. Those two keys are used
//! to verify packets but never to sign them. This allows key rotation without downtime:
//!
//! 1. Write `FILE.new` on all nodes.
//! 2. On each node, link `FILE` to `FILE.old` and rename `FILE.new` to `FILE`.
//! 3. Remove `FILE.old`.

use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustc_serialize::hex::ToHex;
use sys::fs::replace;
use sys::random;

use crate::{ClusterSecretKey, KEY_FILE};

/// File name suffixes of the keys that are used only for verification.
const ROTATION_SUFFIXES: [&str; 2] = [".new", ".old"];

/// The cluster keys that a daemon accepts. The key files are reloaded when they change.
#[derive(Debug, Clone, Default)]
pub struct ClusterKeyring {
    file: Option<PathBuf>,
    /// True if a missing key file is not an error. Once the key file has been loaded successfully, its
    /// disappearance is an error.
    may_be_missing: bool,
    /// The accepted keys. The first key is the signing key.
    keys: Vec<ClusterSecretKey>,
    mtimes: [Option<SystemTime>; 3],
}

impl ClusterKeyring {
    /// Loads the keys of a daemon from `file`, or else from the default key file, which may be created later.
    ///
    /// Fails like `ClusterSecretKey::read`, except that a missing default file is not an error.
    pub fn load(file: Option<&str>) -> Result<ClusterKeyring, String> {
        match file {
            Some(file) => ClusterKeyring::read(file.as_ref()),
            None => ClusterKeyring::read_optional(KEY_FILE.as_ref()),
        }
    }

    fn read_optional(file: &Path) -> Result<ClusterKeyring, String> {
        let mut keys = ClusterKeyring {
            file: Some(file.into()),
            may_be_missing: true,
            ..ClusterKeyring::default()
        };
        keys.reload()?;
        Ok(keys)
    }

    /// Reads the key in `file` and its `.new` and `.old` siblings, if they exist. Fails like
    /// `ClusterSecretKey::read`.
    pub fn read(file: &Path) -> Result<ClusterKeyring, String> {
        let mut keys = ClusterKeyring {
            file: Some(file.into()),
            ..ClusterKeyring::default()
        };
        keys.reload()?;
        Ok(keys)
    }

    /// Creates a keyring that is not backed by files. The first key is the signing key.
    pub fn from_keys(keys: Vec<ClusterSecretKey>) -> ClusterKeyring {
        ClusterKeyring {
            keys,
            ..ClusterKeyring::default()
        }
    }

    /// Returns all accepted keys, with the signing key first. The slice is empty if the cluster has no key.
    pub fn all(&self) -> &[ClusterSecretKey] {
        &self.keys
    }

    /// Reloads the key files if they have changed. Returns true if the keys were reloaded.
    ///
    /// Fails if a key file is invalid, or if the main key file is briefly missing during a key rotation. The
    /// previous keys then stay in use.
    pub fn reload(&mut self) -> Result<bool, String> {
        let Some(file) = &self.file else {
            return Ok(false);
        };
        let siblings = rotation_paths(file);
        let mtime = |path: &Path| std::fs::metadata(path).and_then(|m| m.modified()).ok();
        let [new, old] = &siblings;
        let mtimes = [mtime(file), mtime(new), mtime(old)];
        if mtimes == self.mtimes && !self.keys.is_empty() {
            return Ok(false);
        }
        if self.may_be_missing && self.keys.is_empty() && !file.exists() {
            return Ok(false);
        }
        let mut keys = vec![ClusterSecretKey::read(file)?];
        for other in siblings.iter().filter(|path| path.exists()) {
            keys.push(ClusterSecretKey::read(other)?);
        }
        (self.keys, self.mtimes) = (keys, mtimes);
        Ok(true)
    }

    /// Appends the MAC of the current contents of `packet`. Does nothing if the cluster has no key.
    pub fn append_mac(&self, purpose: &str, packet: &mut Vec<u8>) {
        if let Some(key) = self.keys.first() {
            key.append_mac(purpose, packet);
        }
    }

    /// Verifies `packet` against each key and returns the message without its MAC. If the cluster has no key,
    /// returns `packet` unchanged.
    pub fn verify<'a>(&self, purpose: &str, packet: &'a [u8]) -> Option<&'a [u8]> {
        if self.keys.is_empty() {
            return Some(packet);
        }
        self.keys.iter().find_map(|key| key.verify(purpose, packet))
    }
}

/// Starts a key rotation by atomically writing a random key to `FILE.new`, with the owner and permissions of
/// `FILE`.
///
/// Fails if `FILE` is an invalid key file or a rotation is already in progress.
pub fn generate_next_key(file: &Path) -> Result<(), String> {
    ClusterSecretKey::read(file)?;
    let [new, old] = rotation_paths(file);
    if let Some(existing) = [&new, &old]
        .into_iter()
        .find(|path| path.symlink_metadata().is_ok())
    {
        return Err(format!(
            "a cluster key rotation is already in progress ({} exists); to finish it, run the remaining \
             commands of the script that `verwalter rotate-key` printed. If you never started that script, \
             delete this file instead",
            existing.display()
        ));
    }
    let create = || {
        let secret = random::bytes::<32>()?.to_hex() + "\n";
        let metadata = std::fs::metadata(file)?;
        replace(&new, secret.as_bytes(), metadata.mode() & 0o770)?;
        chown(&new, Some(metadata.uid()), Some(metadata.gid()))
    };
    create().map_err(|e: std::io::Error| format!("cannot create {}: {e}", new.display()))
}

/// Returns the paths `FILE.new` and `FILE.old` for the key file `FILE`.
fn rotation_paths(file: &Path) -> [PathBuf; 2] {
    ROTATION_SUFFIXES.map(|suffix| PathBuf::from([file.as_os_str(), suffix.as_ref()].join("".as_ref())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn nodes_accept_each_others_packets_during_key_rotation() {
        let t = TestTempDir::new();
        let file = |name: &str| t.0.join(name);
        let write = |name: &str, secret: &str| {
            std::fs::write(file(name), secret).unwrap();
            std::fs::set_permissions(file(name), std::fs::Permissions::from_mode(0o600)).unwrap();
        };
        let packet = |keys: &ClusterKeyring| {
            let mut packet = b"hello".to_vec();
            keys.append_mac("t", &mut packet);
            packet
        };
        assert!(ClusterKeyring::read(&file("key")).is_err());
        write("key", "the first secret");
        let (mut node_a, mut node_b) = (
            ClusterKeyring::read(&file("key")).unwrap(),
            ClusterKeyring::read(&file("key")).unwrap(),
        );
        let first = packet(&node_a);
        write("key.new", "the second secret");
        assert_eq!((node_a.reload(), node_a.reload()), (Ok(true), Ok(false)));
        std::fs::rename(file("key"), file("key.old")).unwrap();
        assert!(node_b.reload().is_err(), "in the middle of the change");
        assert!(node_b.verify("t", &first).is_some());
        std::fs::rename(file("key.new"), file("key")).unwrap();
        assert_eq!(node_b.reload(), Ok(true));
        let second = packet(&node_b);
        assert_ne!(first, second);
        assert!(node_a.verify("t", &second).is_some() && node_b.verify("t", &first).is_some());
        std::fs::remove_file(file("key.old")).unwrap();
        node_b.reload().unwrap();
        assert!(node_b.verify("t", &first).is_none());
        assert_eq!(ClusterKeyring::default().verify("t", b"x"), Some(&b"x"[..]));
    }

    #[test]
    fn default_key_file_may_appear_later_and_key_survives_its_removal() {
        let t = TestTempDir::new();
        let file = t.0.join("key");
        let mut keys = ClusterKeyring::read_optional(&file).unwrap();
        assert_eq!((keys.reload(), keys.all().len()), (Ok(false), 0));
        std::fs::write(&file, "the first secret").unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
        let hint = format!("chmod o= {}", file.display());
        assert!(
            keys.reload().unwrap_err().contains(&hint)
                && ClusterKeyring::read_optional(&file).unwrap_err().contains(&hint)
        );
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!((keys.reload(), keys.all().len()), (Ok(true), 1));
        std::fs::remove_file(&file).unwrap();
        assert!(keys.reload().is_err());
        assert_eq!(keys.all().len(), 1);
    }

    #[test]
    fn next_key_is_generated_once_with_same_permissions() {
        let t = TestTempDir::new();
        let [file, new] = ["key", "key.new"].map(|name| t.0.join(name));
        std::fs::write(&file, "short").unwrap();
        assert!(generate_next_key(&file).unwrap_err().contains("key: "));
        std::fs::write(&file, "the first secret").unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
        generate_next_key(&file).unwrap();
        assert_eq!(std::fs::metadata(&new).unwrap().mode() & 0o777, 0o640);
        assert_eq!(std::fs::read(&new).unwrap().len(), 65);
        assert!(
            generate_next_key(&file)
                .unwrap_err()
                .contains("already in progress")
        );
        assert_eq!(ClusterKeyring::read(&file).unwrap().all().len(), 2);
    }
}
