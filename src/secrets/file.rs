//! Loads private key files, such as the key of a sandbox. The owner and mode are checked on the same file
//! descriptor that is then read.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use zeroize::Zeroizing;

use super::key::PrivateKey;
use super::openssh::{self, BadKey};

const LARGEST: u64 = 256 << 10;
/// Permission bits that a key file may have.
const ALLOWED: u32 = 0o600;

/// An error from loading a private key file.
#[derive(Debug)]
pub enum BadFile {
    /// The file cannot be opened or read.
    Io(io::Error),
    /// The file is owned by this UID instead of the required user.
    Owner(u32),
    /// The file has this mode, which includes bits outside 0600.
    Mode(u32),
    /// The file is not a regular file, or is too large.
    Shape,
    /// The file does not contain a usable key.
    Key(BadKey),
}

impl fmt::Display for BadFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BadFile::Io(e) => write!(f, "{e}"),
            BadFile::Owner(uid) => write!(f, "the file is owned by user {uid}; run chown root on it"),
            BadFile::Mode(mode) => write!(f, "the file has mode {mode:04o}; run chmod 0600 on it"),
            BadFile::Shape => write!(f, "must be a regular file of at most {} KiB", LARGEST >> 10),
            BadFile::Key(bad) => write!(f, "{bad}"),
        }
    }
}

impl std::error::Error for BadFile {}

/// Loads all keys from a file that is owned by root and inaccessible to other users.
pub fn load(path: &Path) -> Result<Vec<PrivateKey>, BadFile> {
    // `O_NONBLOCK` prevents a FIFO at this path from blocking the container's startup.
    let flags = libc::O_CLOEXEC | libc::O_NONBLOCK | libc::O_NOCTTY;
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path);
    from_file(&file.map_err(BadFile::Io)?)
}

/// Loads the first key from a file that is owned by the effective user and inaccessible to other users.
#[cfg(feature = "verwalter")]
pub fn own(path: &Path) -> Result<PrivateKey, BadFile> {
    let file = File::open(path).map_err(BadFile::Io)?;
    owned_by(&file, nix::unistd::geteuid().as_raw())?;
    let keys = openssh::private(&text(&file)?).map_err(BadFile::Key)?;
    keys.into_iter().next().ok_or(BadFile::Key(BadKey::NoKey))
}

/// Loads all keys from an open file, starting at its current offset. The file must be owned by root and
/// inaccessible to other users.
pub fn from_file(file: &File) -> Result<Vec<PrivateKey>, BadFile> {
    owned_by(file, 0)?;
    openssh::private(&text(file)?).map_err(BadFile::Key)
}

fn owned_by(file: &File, uid: u32) -> Result<(), BadFile> {
    let meta = file.metadata().map_err(BadFile::Io)?;
    let mode = meta.mode() & 0o7777;
    if !meta.is_file() || meta.len() > LARGEST {
        Err(BadFile::Shape)
    } else if meta.uid() != uid {
        Err(BadFile::Owner(meta.uid()))
    } else if mode & !ALLOWED != 0 {
        Err(BadFile::Mode(mode))
    } else {
        Ok(())
    }
}

/// Reads a key file without checking its owner. Invalid UTF-8 is reported as a missing key.
pub fn text(file: &File) -> Result<Zeroizing<String>, BadFile> {
    // Allocate the maximum size up front, so that reallocation leaves no copy of the key in memory.
    let mut text = Zeroizing::new(String::with_capacity(
        usize::try_from(LARGEST).unwrap_or_default() + 1,
    ));
    file.take(LARGEST + 1)
        .read_to_string(&mut text)
        .map_err(|e| match e.kind() {
            io::ErrorKind::InvalidData => BadFile::Key(BadKey::NoKey),
            _ => BadFile::Io(e),
        })?;
    if text.len() as u64 > LARGEST {
        return Err(BadFile::Shape);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::super::samples::PRIVATE;
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn owner_and_mode_are_checked() {
        let path = std::env::temp_dir().join(format!("lithos-key-{}", std::process::id()));
        fs::write(&path, PRIVATE).unwrap();
        let me = fs::metadata(&path).unwrap().uid();
        for (mode, good) in [
            (0o600, true),
            (0o400, true),
            (0o640, false),
            (0o644, false),
            (0o700, false),
        ] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            let file = File::open(&path).unwrap();
            assert_eq!(owned_by(&file, me).is_ok(), good, "{mode:o}");
            assert!(matches!(owned_by(&file, me + 1), Err(BadFile::Owner(u)) if u == me));
        }
        assert_eq!(text(&File::open(&path).unwrap()).unwrap().as_str(), PRIVATE);
        fs::remove_file(&path).unwrap();
        assert!(matches!(load(&path), Err(BadFile::Io(_))));
        assert!(matches!(
            owned_by(&File::open("/dev/null").unwrap(), 0),
            Err(BadFile::Shape)
        ));
    }
}
