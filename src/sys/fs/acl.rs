//! POSIX access control lists (acl(5)), used to give specific users write access without making a file
//! world-writable.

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
const ACL_MASK: u16 = 0x10;
const ACL_OTHER: u16 = 0x20;
const ACL_UNDEFINED_ID: u32 = u32::MAX;

/// Sets an ACL that gives the UIDs in `users` read, write and execute permission. The permission bits `mode`
/// apply to everyone else. Afterwards, `stat` reports the group bits as `rwx`, because these bits show the
/// ACL mask.
///
/// Fails with `EOPNOTSUPP` if the file system does not support ACLs.
pub fn grant_full_access(fd: BorrowedFd<'_>, mode: u32, users: &[u32]) -> io::Result<()> {
    xattr::set(fd, OsStr::new(ACL_XATTR_NAME), &encode_acl(mode, users))
}

fn encode_acl(mode: u32, users: &[u32]) -> Vec<u8> {
    let mut users = users.to_vec();
    users.sort_unstable();
    users.dedup();
    let bits = |shift: u32| (mode >> shift & 7) as u16;
    let before = [(ACL_USER_OBJ, bits(6), ACL_UNDEFINED_ID)];
    let named = users.into_iter().map(|user| (ACL_USER, 7, user));
    let after = [
        (ACL_GROUP_OBJ, bits(3), ACL_UNDEFINED_ID),
        (ACL_MASK, 7, ACL_UNDEFINED_ID),
        (ACL_OTHER, bits(0), ACL_UNDEFINED_ID),
    ];
    let entries = before.into_iter().chain(named).chain(after);
    let bytes = entries.flat_map(|(tag, bits, id)| {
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
                return crate::testing::skip("the file system has no ACLs")
            }
            result => result.unwrap(),
        }
        assert_eq!(fs::metadata(&t.0).unwrap().mode() & 0o777, 0o775);
        let stored = xattr::get(dir.as_fd(), OsStr::new(ACL_XATTR_NAME))
            .unwrap()
            .unwrap();
        assert_eq!(stored, encode_acl(0o755, &[5, 7]));
    }
}
