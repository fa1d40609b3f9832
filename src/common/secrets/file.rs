//! Loads private key files, such as the key that decrypts an application's secrets. The owner and mode are
//! checked on the same file descriptor that is then read.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use zeroize::Zeroizing;

use super::key::Ed25519PrivateKey;
use super::openssh::{self, SshKeyParseError};

const MAX_KEY_FILE_BYTES: u64 = 256 << 10;
/// Permission bits that a key file may have.
const ALLOWED_MODE_BITS: u32 = 0o600;

/// An error from loading a private key file.
#[derive(Debug)]
pub enum PrivateKeyFileError {
    /// The file cannot be opened or read.
    Io(io::Error),
    /// The file has the wrong owner. The value is the UID of the actual owner.
    WrongOwner(u32),
    /// The file has permission bits outside 0600. The value is the file's mode.
    InsecureMode(u32),
    /// The file is not a regular file, or is too large.
    WrongTypeOrSize,
    /// The file does not contain a usable key.
    Key(SshKeyParseError),
}

impl fmt::Display for PrivateKeyFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PrivateKeyFileError::Io(e) => write!(f, "{e}"),
            PrivateKeyFileError::WrongOwner(uid) => {
                write!(f, "the file is owned by user {uid}; run chown root on it")
            }
            PrivateKeyFileError::InsecureMode(mode) => {
                write!(f, "the file has mode {mode:04o}; run chmod 0600 on it")
            }
            PrivateKeyFileError::WrongTypeOrSize => write!(
                f,
                "must be a regular file of at most {} KiB",
                MAX_KEY_FILE_BYTES >> 10
            ),
            PrivateKeyFileError::Key(bad) => write!(f, "{bad}"),
        }
    }
}

impl std::error::Error for PrivateKeyFileError {}

/// Loads all keys from a file that is owned by root and inaccessible to other users.
pub fn load(path: &Path) -> Result<Vec<Ed25519PrivateKey>, PrivateKeyFileError> {
    // `O_NONBLOCK` prevents a FIFO at this path from blocking the container's startup.
    let flags = libc::O_CLOEXEC | libc::O_NONBLOCK | libc::O_NOCTTY;
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path);
    from_file(&file.map_err(PrivateKeyFileError::Io)?)
}

/// Loads the first key from a file that is owned by the effective user and inaccessible to other users.
pub fn load_user_key(path: &Path) -> Result<Ed25519PrivateKey, PrivateKeyFileError> {
    let file = File::open(path).map_err(PrivateKeyFileError::Io)?;
    check_owner_and_mode(&file, nix::unistd::geteuid().as_raw())?;
    let keys = openssh::parse_private_keys(&read_text(&file)?).map_err(PrivateKeyFileError::Key)?;
    keys.into_iter()
        .next()
        .ok_or(PrivateKeyFileError::Key(SshKeyParseError::NoKey))
}

/// Loads all keys from an open file, starting at its current offset. The file must be owned by root and
/// inaccessible to other users.
pub fn from_file(file: &File) -> Result<Vec<Ed25519PrivateKey>, PrivateKeyFileError> {
    check_owner_and_mode(file, 0)?;
    openssh::parse_private_keys(&read_text(file)?).map_err(PrivateKeyFileError::Key)
}

fn check_owner_and_mode(file: &File, uid: u32) -> Result<(), PrivateKeyFileError> {
    let meta = file.metadata().map_err(PrivateKeyFileError::Io)?;
    let mode = meta.mode() & 0o7777;
    if !meta.is_file() || meta.len() > MAX_KEY_FILE_BYTES {
        Err(PrivateKeyFileError::WrongTypeOrSize)
    } else if meta.uid() != uid {
        Err(PrivateKeyFileError::WrongOwner(meta.uid()))
    } else if mode & !ALLOWED_MODE_BITS != 0 {
        Err(PrivateKeyFileError::InsecureMode(mode))
    } else {
        Ok(())
    }
}

/// Reads a key file without checking its owner. Invalid UTF-8 is reported as a missing key.
pub fn read_text(file: &File) -> Result<Zeroizing<String>, PrivateKeyFileError> {
    // Allocate the maximum size up front, so that reallocation leaves no copy of the key in memory.
    let mut text = Zeroizing::new(String::with_capacity(
        usize::try_from(MAX_KEY_FILE_BYTES).unwrap_or_default() + 1,
    ));
    file.take(MAX_KEY_FILE_BYTES + 1)
        .read_to_string(&mut text)
        .map_err(|e| match e.kind() {
            io::ErrorKind::InvalidData => PrivateKeyFileError::Key(SshKeyParseError::NoKey),
            _ => PrivateKeyFileError::Io(e),
        })?;
    if text.len() as u64 > MAX_KEY_FILE_BYTES {
        return Err(PrivateKeyFileError::WrongTypeOrSize);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::super::samples::PRIVATE_KEY;
    use super::*;

    #[test]
    fn owner_and_mode_are_checked() {
        let path = std::env::temp_dir().join(format!("lithos-key-{}", std::process::id()));
        fs::write(&path, PRIVATE_KEY).unwrap();
        let uid = fs::metadata(&path).unwrap().uid();
        for (mode, good) in [
            (0o600, true),
            (0o400, true),
            (0o640, false),
            (0o644, false),
            (0o700, false),
        ] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            let file = File::open(&path).unwrap();
            assert_eq!(check_owner_and_mode(&file, uid).is_ok(), good, "{mode:o}");
            assert!(
                matches!(check_owner_and_mode(&file, uid + 1), Err(PrivateKeyFileError::WrongOwner(u)) if u == uid)
            );
        }
        assert_eq!(
            read_text(&File::open(&path).unwrap()).unwrap().as_str(),
            PRIVATE_KEY
        );
        fs::remove_file(&path).unwrap();
        assert!(matches!(load(&path), Err(PrivateKeyFileError::Io(_))));
        assert!(matches!(
            check_owner_and_mode(&File::open("/dev/null").unwrap(), 0),
            Err(PrivateKeyFileError::WrongTypeOrSize)
        ));
    }
}
