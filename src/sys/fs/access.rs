//! POSIX access control lists (acl(5)), used to give specific users write access without making a file
//! world-writable.

use std::ffi::OsStr;
use std::io;
use std::os::fd::BorrowedFd;

use super::xattr;

/// Name of the extended attribute that stores the ACL. The version and tags below come from
/// `linux/posix_acl_xattr.h` and `linux/posix_acl.h`.
const NAME: &str = "system.posix_acl_access";
const VERSION: u32 = 2;
const OWNER: u16 = 1;
const USER: u16 = 2;
const GROUP: u16 = 4;
const MASK: u16 = 0x10;
const OTHERS: u16 = 0x20;
const NOBODY: u32 = u32::MAX;

/// Sets an ACL that gives the UIDs in `users` read, write and execute permission, and applies `mode` to
/// everyone else. Afterwards the group bits of the file mode show the ACL mask, `rwx`.
///
/// Fails with `EOPNOTSUPP` if the file system does not support ACLs.
pub fn permit(fd: BorrowedFd<'_>, mode: u32, users: &[u32]) -> io::Result<()> {
    xattr::set(fd, OsStr::new(NAME), &list(mode, users))
}

fn list(mode: u32, users: &[u32]) -> Vec<u8> {
    let mut users = users.to_vec();
    users.sort_unstable();
    users.dedup();
    let bits = |shift: u32| (mode >> shift & 7) as u16;
    let before = [(OWNER, bits(6), NOBODY)];
    let named = users.into_iter().map(|user| (USER, 7, user));
    let after = [
        (GROUP, bits(3), NOBODY),
        (MASK, 7, NOBODY),
        (OTHERS, bits(0), NOBODY),
    ];
    let entries = before.into_iter().chain(named).chain(after);
    let bytes = entries.flat_map(|(tag, bits, id)| {
        let words = u32::from(tag) | u32::from(bits) << 16;
        [words.to_le_bytes(), id.to_le_bytes()].concat()
    });
    VERSION.to_le_bytes().into_iter().chain(bytes).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::sys::fs::tests::Temp;
    use std::os::fd::AsFd;

    #[test]
    fn lists_have_the_form_of_the_kernel() {
        let t = Temp::new();
        let dir = fs::File::open(&t.0).unwrap();
        match permit(dir.as_fd(), 0o755, &[7, 5, 7]) {
            Err(e) if e.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                return crate::skip::skip("the file system has no ACLs")
            }
            done => done.unwrap(),
        }
        assert_eq!(fs::metadata(&t.0).unwrap().mode() & 0o777, 0o775);
        let kept = xattr::get(dir.as_fd(), OsStr::new(NAME)).unwrap().unwrap();
        assert_eq!(kept, list(0o755, &[5, 7]));
    }
}
