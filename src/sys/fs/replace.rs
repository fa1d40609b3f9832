//! Atomic file replacement. Even if the process is killed, the path holds either the old or the new file,
//! never a partial one.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::fchown;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use nix::fcntl::OFlag;

use crate::at;
use crate::path::ConfinedRootDir;

/// Maximum number of temporary file names to try. If all of them already exist, another process is assumed to
/// be creating them deliberately, and the operation fails.
const MAX_NAME_ATTEMPTS: u32 = 100;

/// Atomically replaces `path` with a file that contains `bytes` and has exactly the permissions `mode`. An
/// existing symlink is replaced, not followed.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    replace_owned(path, bytes, mode, None)
}

/// Atomically replaces a file like [`replace`], and tries to set its UID and GID to `owner`. An ID that the
/// process has no permission to set is left unchanged.
pub fn replace_owned(path: &Path, bytes: &[u8], mode: u32, owner: Option<(u32, u32)>) -> io::Result<()> {
    let (dir, name) = super::open_parent(path)?;
    replace_and_sync(&dir, name, |dir, temporary| {
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL;
        let mut file = File::from(at::open(dir, temporary, flags, 0o600)?);
        let written = file.write_all(bytes).and_then(|()| {
            if let Some((user, group)) = owner {
                // An unprivileged user cannot change the owner, but may still be able to change the group.
                let _ = fchown(&file, Some(user), Some(group)).or_else(|_| fchown(&file, None, Some(group)));
            }
            nix::sys::stat::fchmod(&file, nix::sys::stat::Mode::from_bits_truncate(mode & 0o7777))?;
            file.sync_all()
        });
        discard_on_error(dir, temporary, written)
    })
}

/// Atomically replaces `path` with a symlink to `target`. An existing file or symlink is overwritten.
pub fn replace_symlink(path: &Path, target: &Path) -> io::Result<()> {
    let (dir, name) = super::open_parent(path)?;
    replace_and_sync(&dir, name, |dir, temporary| {
        at::symlink(target.as_os_str(), dir, temporary)
    })
}

/// Atomically replaces the entry `name` of `dir` with a symlink to `target`, without syncing to disk.
pub fn replace_symlink_at(dir: BorrowedFd<'_>, name: &OsStr, target: &OsStr) -> io::Result<()> {
    create_and_rename(dir, name, |dir, temporary| at::symlink(target, dir, temporary))
}

/// Atomically replaces the entry `name` of `dir`. Calls `create` to create the new entry under a temporary
/// name, renames it to `name`, and syncs the directory.
fn replace_and_sync(
    dir: &ConfinedRootDir,
    name: &OsStr,
    create: impl Fn(BorrowedFd<'_>, &OsStr) -> io::Result<()>,
) -> io::Result<()> {
    let dir = dir.open_with(".", OFlag::O_RDONLY | OFlag::O_DIRECTORY, 0)?;
    create_and_rename(dir.as_fd(), name, create)?;
    File::from(dir).sync_all()
}

fn create_and_rename(
    dir: BorrowedFd<'_>,
    name: &OsStr,
    create: impl Fn(BorrowedFd<'_>, &OsStr) -> io::Result<()>,
) -> io::Result<()> {
    for _ in 0..MAX_NAME_ATTEMPTS {
        let temporary = temporary_name();
        match create(dir, &temporary) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => continue,
            result => result?,
        }
        let renamed = at::rename(dir, &temporary, dir, name);
        return discard_on_error(dir, &temporary, renamed);
    }
    Err(io::Error::new(
        io::ErrorKind::AlreadyExists,
        "cannot find an unused temporary name; remove the leftover .tmp.* files next to the file being \
         written",
    ))
}

fn discard_on_error(dir: BorrowedFd<'_>, name: &OsStr, result: io::Result<()>) -> io::Result<()> {
    if result.is_err() {
        let _ = at::unlink(dir, name);
    }
    result
}

/// Returns a unique hidden file name that consists of a counter, the PID and the current time. The counter
/// distinguishes calls within this process. The time is included because processes in different PID
/// namespaces can have the same PID.
fn temporary_name() -> OsString {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let nanos = now.map_or(0, |d| d.subsec_nanos());
    let n = NEXT.fetch_add(1, Ordering::Relaxed);
    OsString::from(format!(".tmp.{}.{nanos:x}.{n}", std::process::id()))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::testing::TestTempDir;

    #[test]
    fn replaces_file_and_mode_without_leftovers() {
        let t = TestTempDir::new();
        let path = t.0.join("f");
        replace(&path, b"one", 0o600).unwrap();
        replace(&path, b"two", 0o666).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o666);
        assert_eq!(fs::read_dir(&t.0).unwrap().count(), 1);
    }

    #[test]
    fn replaces_symlink_without_following() {
        let t = TestTempDir::new();
        let path = t.0.join("f");
        replace_symlink(&path, Path::new("victim")).unwrap();
        replace(&path, b"x", 0o644).unwrap();
        assert!(!t.0.join("victim").exists());
        replace_symlink(&path, Path::new("other")).unwrap();
        assert_eq!(fs::read_link(&path).unwrap(), Path::new("other"));
        assert_eq!(fs::read_dir(&t.0).unwrap().count(), 1);
    }

    #[test]
    fn fails_on_directory_without_leftovers() {
        let t = TestTempDir::new();
        fs::create_dir(t.0.join("d")).unwrap();
        assert!(replace(&t.0.join("d"), b"x", 0o644).is_err());
        assert!(replace_symlink(&t.0.join("d"), Path::new("x")).is_err());
        assert!(replace(&t.0.join("missing/f"), b"x", 0o644).is_err());
        assert_eq!(fs::read_dir(&t.0).unwrap().count(), 1);
    }

    #[test]
    fn accepts_relative_path_without_directory() {
        assert!(super::super::open_parent(Path::new("name")).is_ok());
        assert!(super::super::open_parent(Path::new("/")).is_err());
    }
}
