//! POSIX access control lists (acl(5)), used to give specific users or groups access without opening a file
//! to everyone.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::fd::BorrowedFd;

use super::xattr;

/// Name of the extended attribute that stores a file's ACL. The attribute's format is defined in
/// `linux/posix_acl_xattr.h` and `linux/posix_acl.h`.
const ACL_XATTR_NAME: &str = "system.posix_acl_access";
const ACL_XATTR_VERSION: u32 = 2;
const ACL_USER_OBJ: u16 = 1;
const ACL_USER: u16 = 2;
const ACL_GROUP_OBJ: u16 = 4;
const ACL_GROUP: u16 = 8;
const ACL_MASK: u16 = 0x10;
const ACL_OTHER: u16 = 0x20;
const ACL_UNDEFINED_ID: u32 = u32::MAX;

/// Sets an ACL that gives the UIDs in `users` read, write and execute permission. The permission bits `mode`
/// apply to everyone else. Afterwards, `stat` reports the group bits as `rwx`, because these bits show the
/// ACL mask.
///
/// Fails with `EOPNOTSUPP` if the file system does not support ACLs.
pub fn grant_full_access(fd: BorrowedFd<'_>, mode: u32, users: &[u32]) -> io::Result<()> {
    xattr::set(fd, OsStr::new(ACL_XATTR_NAME), &encode_acl(mode, users, &[]))
}

/// Sets an ACL that closes a directory to all but its owner. The GIDs in `groups` may pass through it.
pub fn close_except_to_groups(fd: BorrowedFd<'_>, groups: &[u32]) -> io::Result<()> {
    xattr::set(fd, OsStr::new(ACL_XATTR_NAME), &encode_acl(0o700, &[], groups))
}

/// Encodes an ACL in which `users` have all permissions, and `groups` only the execute permission.
fn encode_acl(mode: u32, users: &[u32], groups: &[u32]) -> Vec<u8> {
    let bits = |shift: u32| (mode >> shift & 7) as u16;
    let mask = if users.is_empty() { bits(3) | 1 } else { 7 };
    // The kernel requires this order.
    let mut entries = vec![(ACL_USER_OBJ, bits(6), ACL_UNDEFINED_ID)];
    entries.extend(
        BTreeSet::from_iter(users)
            .into_iter()
            .map(|user| (ACL_USER, 7, *user)),
    );
    entries.push((ACL_GROUP_OBJ, bits(3), ACL_UNDEFINED_ID));
    entries.extend(
        BTreeSet::from_iter(groups)
            .into_iter()
            .map(|group| (ACL_GROUP, 1, *group)),
    );
    entries.push((ACL_MASK, mask, ACL_UNDEFINED_ID));
    entries.push((ACL_OTHER, bits(0), ACL_UNDEFINED_ID));
    let bytes = entries.into_iter().flat_map(|(tag, bits, id)| {
        let words = u32::from(tag) | u32::from(bits) << 16;
        [words.to_le_bytes(), id.to_le_bytes()].concat()
    });
    ACL_XATTR_VERSION.to_le_bytes().into_iter().chain(bytes).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::AsFd;
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::testing::TestTempDir;

    #[test]
    fn kernel_stores_encoded_acl_unchanged() {
        let t = TestTempDir::new();
        let dir = fs::File::open(&t.0).unwrap();
        match grant_full_access(dir.as_fd(), 0o755, &[7, 5, 7]) {
            Err(e) if e.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                return crate::testing::skip("the file system has no ACLs");
            }
            result => result.unwrap(),
        }
        assert_eq!(fs::metadata(&t.0).unwrap().mode() & 0o777, 0o775);
        let stored = xattr::get(dir.as_fd(), OsStr::new(ACL_XATTR_NAME))
            .unwrap()
            .unwrap();
        assert_eq!(stored, encode_acl(0o755, &[5, 7], &[]));
    }
}
