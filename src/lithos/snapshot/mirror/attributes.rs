//! Gives a copy the owner, extended attributes, mode and modification time of its source.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;

use sys::at;
use sys::fs::{FileKind, FileStatMetadata, xattr};

use crate::snapshot::reserve::FreeSpaceReserve;

/// These extended attributes belong to the file's location, and another file system may reject them.
const SKIPPED_XATTR_PREFIXES: [&[u8]; 3] = [b"btrfs.", b"security.selinux", b"system.nfs4_acl"];

/// Sets the attributes that differ, and returns the new metadata of `copy`, which is the entry `name` of `dir`.
///
/// The owner comes first, because chown clears setuid bits and file capabilities.
pub fn update(
    (source, wanted): (BorrowedFd<'_>, &FileStatMetadata),
    copy: BorrowedFd<'_>,
    (dir, name): (BorrowedFd<'_>, &OsStr),
    reserve: &mut FreeSpaceReserve,
) -> io::Result<FileStatMetadata> {
    let current = at::fstat(copy)?;
    let has_new_owner = (current.uid, current.gid) != (wanted.uid, wanted.gid);
    if has_new_owner {
        at::chown(dir, name, Some(wanted.uid), Some(wanted.gid))?;
    }
    let (wanted_xattrs, current_xattrs) = (read_xattrs(source)?, read_xattrs(copy)?);
    for key in current_xattrs
        .keys()
        .filter(|key| !wanted_xattrs.contains_key(*key))
    {
        xattr::remove(copy, key)?;
    }
    for (key, value) in &wanted_xattrs {
        if current_xattrs.get(key) != Some(value) {
            reserve.allocate(value.len().next_multiple_of(super::digests::BLOCK_BYTES) as u64)?;
            xattr::set(copy, key, value)
                .map_err(|e| io::Error::new(e.kind(), format!("extended attribute {key:?}: {e}")))?;
        }
    }
    if wanted.kind() != FileKind::Symlink && (has_new_owner || current.mode != wanted.mode) {
        at::chmod(dir, name, wanted.permissions())?;
    }
    if current.mtime != wanted.mtime {
        at::set_times(dir, name, wanted.atime, wanted.mtime)?;
    }
    at::fstat(copy)
}

fn read_xattrs(file: BorrowedFd<'_>) -> io::Result<BTreeMap<OsString, Vec<u8>>> {
    let mut attributes = BTreeMap::new();
    for key in xattr::list(file)? {
        if !SKIPPED_XATTR_PREFIXES
            .iter()
            .any(|prefix| key.as_bytes().starts_with(prefix))
        {
            attributes.extend(xattr::get(file, &key)?.map(|value| (key, value)));
        }
    }
    Ok(attributes)
}
