//! The keys that a cluster accepts while it changes from one to another.
//!
//! Beside the file of the key there may be `FILE.new` and `FILE.old`, which open packets but seal none. So a
//! key is changed without a pause: write `FILE.new` on all machines; link `FILE` to `FILE.old` and rename `FILE.new` to `FILE` on each;
//! remove `FILE.old`. `verwalter_ctl rotate-key` prints the commands.

use std::os::unix::fs::{chown, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustc_serialize::hex::ToHex;

use super::{Key, KEY_FILE};
use crate::sys::fs::replace;
use crate::sys::random;

/// Endings of the files that open only.
const OTHERS: [&str; 2] = [".new", ".old"];

/// Keys from files that are read again when they change.
#[derive(Debug, Clone, Default)]
pub struct Keys {
    file: Option<PathBuf>,
    /// Until it has been there.
    may_be_missing: bool,
    /// The first one seals.
    keys: Vec<Key>,
    seen: [Option<SystemTime>; 3],
}

impl Keys {
    /// The keys of a daemon: from the file that it was given, or from that of the machine, which may come later.
    ///
    /// Errors: those of [`Key::read`] for a file that is there.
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

    /// Reads a file and those beside it. Errors: those of [`Key::read`] for the file itself.
    pub fn read(file: &Path) -> Result<Keys, String> {
        let mut keys = Keys {
            file: Some(file.into()),
            ..Keys::default()
        };
        keys.renew()?;
        Ok(keys)
    }

    /// Keys from elsewhere, the one that seals first.
    #[cfg(any(test, feature = "internals"))]
    pub fn fixed(keys: Vec<Key>) -> Keys {
        Keys {
            keys,
            ..Keys::default()
        }
    }

    /// All of them, the one that seals first. Empty: the cluster has no key.
    pub fn all(&self) -> &[Key] {
        &self.keys
    }

    /// Reads again what has changed. `true`: there are other keys now.
    ///
    /// Errors: a file is wrong or, in the moment of a change, missing. The former keys stay.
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

    /// Appends the code of what `packet` holds so far, if there is a key.
    pub fn seal(&self, purpose: &str, packet: &mut Vec<u8>) {
        if let Some(key) = self.keys.first() {
            key.seal(purpose, packet);
        }
    }

    /// The message of a packet that was sealed with one of the keys; without any key, the packet.
    pub fn open<'a>(&self, purpose: &str, packet: &'a [u8]) -> Option<&'a [u8]> {
        match self.keys.is_empty() {
            true => Some(packet),
            false => self.keys.iter().find_map(|key| key.open(purpose, packet)),
        }
    }
}

/// Makes `FILE.new`, complete or not at all, for those who may read `FILE`.
///
/// Errors: those of [`Key::read`] for `FILE`, or a change of the key has begun already.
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

/// `FILE.new` and `FILE.old`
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
