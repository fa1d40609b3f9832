//! The set of cluster keys that a daemon accepts, with support for key rotation.
//!
//! The key file `FILE` may have the siblings `FILE.new` and `FILE.old`. Those keys verify packets but never
//! sign them, which allows rotation without downtime:
//!
//! 1. Write `FILE.new` on all nodes.
//! 2. On each node, link `FILE` to `FILE.old` and rename `FILE.new` to `FILE`.
//! 3. Remove `FILE.old`.
//!
//! `verwalter_ctl rotate-key` prints the commands.

use std::os::unix::fs::{chown, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustc_serialize::hex::ToHex;

use super::{Key, KEY_FILE};
use crate::sys::fs::replace;
use crate::sys::random;

/// File name suffixes of the keys that are used only for verification.
const OTHERS: [&str; 2] = [".new", ".old"];

/// The cluster keys that a daemon accepts. The key files are reloaded when they change.
#[derive(Debug, Clone, Default)]
pub struct Keys {
    file: Option<PathBuf>,
    /// True if the key file is optional until it has been loaded for the first time.
    may_be_missing: bool,
    /// The accepted keys. The first key is the signing key.
    keys: Vec<Key>,
    seen: [Option<SystemTime>; 3],
}

impl Keys {
    /// Loads the keys of a daemon from `file`, or else from the default key file, which may be created later.
    ///
    /// Fails like `ClusterKey::read`, except that a missing default file is not an error.
    pub fn find(file: Option<&str>) -> Result<Keys, String> {
        match file {
            Some(file) => Keys::read(file.as_ref()),
            None => Keys::expect(KEY_FILE.as_ref()),
        }
    }

    fn expect(file: &Path) -> Result<Keys, String> {
        let mut keys = Keys {
            file: Some(file.into()),
            may_be_missing: true,
            ..Keys::default()
        };
        keys.renew()?;
        Ok(keys)
    }

    /// Reads the key in `file` and its `.new` and `.old` siblings, if they exist. Fails like
    /// `ClusterKey::read`.
    pub fn read(file: &Path) -> Result<Keys, String> {
        let mut keys = Keys {
            file: Some(file.into()),
            ..Keys::default()
        };
        keys.renew()?;
        Ok(keys)
    }

    /// Creates a keyring that is not backed by files. The first key is the signing key.
    #[cfg(any(test, feature = "internals"))]
    pub fn fixed(keys: Vec<Key>) -> Keys {
        Keys {
            keys,
            ..Keys::default()
        }
    }

    /// Returns all accepted keys, with the signing key first. The slice is empty if the cluster has no key.
    pub fn all(&self) -> &[Key] {
        &self.keys
    }

    /// Reloads the key files if they have changed. Returns true if the keys were reloaded.
    ///
    /// Fails if a file is invalid, or is missing in the middle of a rotation. The previous keys then stay in
    /// use.
    pub fn renew(&mut self) -> Result<bool, String> {
        let Some(file) = &self.file else {
            return Ok(false);
        };
        let others = beside(file);
        let changed = |path: &Path| std::fs::metadata(path).and_then(|m| m.modified()).ok();
        let [new, old] = &others;
        let seen = [changed(file), changed(new), changed(old)];
        if seen == self.seen && !self.keys.is_empty() {
            return Ok(false);
        }
        if self.may_be_missing && self.keys.is_empty() && !file.exists() {
            return Ok(false);
        }
        let mut keys = vec![Key::read(file)?];
        for other in others.iter().filter(|path| path.exists()) {
            keys.push(Key::read(other)?);
        }
        (self.keys, self.seen) = (keys, seen);
        Ok(true)
    }

    /// Appends the MAC of the current contents of `packet`. Does nothing if the cluster has no key.
    pub fn seal(&self, purpose: &str, packet: &mut Vec<u8>) {
        if let Some(key) = self.keys.first() {
            key.seal(purpose, packet);
        }
    }

    /// Verifies `packet` against each key and returns the message without its MAC. If the cluster has no key,
    /// returns `packet` unchanged.
    pub fn open<'a>(&self, purpose: &str, packet: &'a [u8]) -> Option<&'a [u8]> {
        match self.keys.is_empty() {
            true => Some(packet),
            false => self.keys.iter().find_map(|key| key.open(purpose, packet)),
        }
    }
}

/// Starts a key rotation by atomically writing a random key to `FILE.new`, with the owner and permissions of
/// `FILE`.
///
/// Fails if `FILE` is not a valid key file or a rotation is already in progress.
pub fn next_key(file: &Path) -> Result<(), String> {
    Key::read(file)?;
    let [new, old] = beside(file);
    if let Some(begun) = [&new, &old]
        .into_iter()
        .find(|path| path.symlink_metadata().is_ok())
    {
        return Err(format!(
            "{}: a key rotation is already in progress; run the rest of the script that `verwalter \
             rotate-key` printed, or remove this file on all nodes if no node signs with the new key yet",
            begun.display()
        ));
    }
    let make = || {
        let present = std::fs::metadata(file)?;
        let secret = random::bytes::<32>()?.to_hex() + "\n";
        replace(&new, secret.as_bytes(), present.mode() & 0o770)?;
        chown(&new, Some(present.uid()), Some(present.gid()))
    };
    make().map_err(|e: std::io::Error| format!("cannot create {}: {e}", new.display()))
}

/// Returns the paths `FILE.new` and `FILE.old` for the key file `FILE`.
fn beside(file: &Path) -> [PathBuf; 2] {
    OTHERS.map(|end| PathBuf::from([file.as_os_str(), end.as_ref()].join("".as_ref())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_key_is_changed_while_all_understand_one_another() {
        let t = Temp::new();
        let file = |name: &str| t.0.join(name);
        let write = |name: &str, secret: &str| {
            std::fs::write(file(name), secret).unwrap();
            std::fs::set_permissions(file(name), std::fs::Permissions::from_mode(0o600)).unwrap();
        };
        let packet = |keys: &Keys| {
            let mut packet = b"hello".to_vec();
            keys.seal("t", &mut packet);
            packet
        };
        assert!(Keys::read(&file("key")).is_err());
        write("key", "the first secret");
        let (mut here, mut there) = (
            Keys::read(&file("key")).unwrap(),
            Keys::read(&file("key")).unwrap(),
        );
        let first = packet(&here);
        write("key.new", "the second secret");
        assert_eq!((here.renew(), here.renew()), (Ok(true), Ok(false)));
        std::fs::rename(file("key"), file("key.old")).unwrap();
        assert!(there.renew().is_err(), "in the middle of the change");
        assert!(there.open("t", &first).is_some());
        std::fs::rename(file("key.new"), file("key")).unwrap();
        assert_eq!(there.renew(), Ok(true));
        let second = packet(&there);
        assert_ne!(first, second);
        assert!(here.open("t", &second).is_some() && there.open("t", &first).is_some());
        std::fs::remove_file(file("key.old")).unwrap();
        there.renew().unwrap();
        assert!(there.open("t", &first).is_none());
        assert_eq!(Keys::default().open("t", b"x"), Some(&b"x"[..]));
    }

    #[test]
    fn the_file_of_the_machine_may_come_later_and_is_not_lost_again() {
        let t = Temp::new();
        let file = t.0.join("key");
        let mut keys = Keys::expect(&file).unwrap();
        assert_eq!((keys.renew(), keys.all().len()), (Ok(false), 0));
        std::fs::write(&file, "the first secret").unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
        let why = format!("chmod o= {}", file.display());
        assert!(keys.renew().unwrap_err().contains(&why) && Keys::expect(&file).unwrap_err().contains(&why));
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!((keys.renew(), keys.all().len()), (Ok(true), 1));
        std::fs::remove_file(&file).unwrap();
        assert!(keys.renew().is_err());
        assert_eq!(keys.all().len(), 1);
    }

    #[test]
    fn the_next_key_is_made_once_for_the_same_readers() {
        let t = Temp::new();
        let [file, new] = ["key", "key.new"].map(|name| t.0.join(name));
        assert!(next_key(&file).unwrap_err().contains("key: "));
        std::fs::write(&file, "the first secret").unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
        next_key(&file).unwrap();
        assert_eq!(std::fs::metadata(&new).unwrap().mode() & 0o777, 0o640);
        assert_eq!(std::fs::read(&new).unwrap().len(), 65);
        assert!(next_key(&file).unwrap_err().contains("already in progress"));
        assert_eq!(Keys::read(&file).unwrap().all().len(), 2);
    }
}
