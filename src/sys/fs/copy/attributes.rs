//! Applies the owner, extended attributes, mode and timestamps to a copied file.
//!
//! The order matters. The owner comes first because chown clears setuid bits and file capabilities. The
//! timestamps come last so that no later step can change them.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use nix::fcntl::OFlag;

use super::{DirTreeCopyOptions, DirTreeCopyStats};
use crate::at;
use crate::fs::{FileKind, FileStatMetadata, xattr};

/// Name prefixes of extended attributes that are not copied, because they are only valid in their original
/// location.
const SKIPPED_XATTR_PREFIXES: [&str; 4] = [
    "trusted.overlay.",
    "user.overlay.",
    "security.selinux",
    "system.nfs4_acl",
];

/// The names and values of a file's extended attributes.
pub type XattrList = Vec<(OsString, Vec<u8>)>;

/// Applies the metadata `original` and the extended attributes `xattrs` to the entry `name` in `dir`.
pub fn apply(
    dir: BorrowedFd<'_>,
    name: &OsStr,
    original: &FileStatMetadata,
    xattrs: &[(OsString, Vec<u8>)],
    options: &DirTreeCopyOptions,
    stats: &mut DirTreeCopyStats,
) -> io::Result<()> {
    let uid = options.uid.unwrap_or(original.uid);
    let gid = options.gid.unwrap_or(original.gid);
    let mut mode = options.mode.apply(original);
    match at::chown(dir, name, Some(uid), Some(gid)) {
        Err(e) if options.ignore_chown_errors && is_chown_denied(&e) => {
            stats.skipped_owners += 1;
            if original.kind() != FileKind::Dir {
                mode &= !0o6000;
            }
        }
        result => result?,
    }
    if !xattrs.is_empty() {
        set_xattrs(dir, name, xattrs, stats)?;
    }
    let kind = original.kind();
    if kind != FileKind::Symlink {
        at::chmod(dir, name, mode)?;
    }
    match options.times {
        None => at::set_times(dir, name, original.atime, original.mtime),
        Some(time) if kind == FileKind::File => at::set_times(dir, name, time, time),
        Some(_) => Ok(()),
    }
}

/// Reads the extended attributes of `fd` that should be copied.
pub fn read_xattrs(fd: BorrowedFd<'_>, options: &DirTreeCopyOptions) -> io::Result<XattrList> {
    let mut attributes = Vec::new();
    if options.skip_xattrs {
        return Ok(attributes);
    }
    for name in xattr::list(fd)? {
        let text = name.to_string_lossy();
        if SKIPPED_XATTR_PREFIXES
            .iter()
            .any(|prefix| text.starts_with(prefix))
        {
            continue;
        }
        // Skip attributes that were removed concurrently or that cannot be read.
        if let Ok(Some(value)) = xattr::get(fd, &name) {
            attributes.push((name, value));
        }
    }
    Ok(attributes)
}

fn set_xattrs(
    dir: BorrowedFd<'_>,
    name: &OsStr,
    xattrs: &[(OsString, Vec<u8>)],
    stats: &mut DirTreeCopyStats,
) -> io::Result<()> {
    let file = at::open(dir, name, OFlag::O_PATH, 0)?;
    for (key, value) in xattrs {
        match xattr::set(file.as_fd(), key, value) {
            Err(e) if is_xattr_rejected(&e) => stats.skipped_xattrs += 1,
            result => result?,
        }
    }
    Ok(())
}

/// Returns whether chown failed because the ID is unmapped (`EINVAL`) or the process lacks permission
/// (`EPERM`).
fn is_chown_denied(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EPERM | libc::EINVAL))
}

/// Returns whether the file system does not support the extended attribute or the process may not set it.
fn is_xattr_rejected(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EPERM | libc::EACCES | libc::EOPNOTSUPP | libc::EINVAL)
    )
}
