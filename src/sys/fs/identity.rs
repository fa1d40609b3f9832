//! Identifies a file or directory independently of its path.

use std::io;
use std::os::fd::BorrowedFd;

use super::statx::statx;

/// A file's inode number and birth time in nanoseconds since the Unix epoch (0 if the file system does not
/// record it).
///
/// The birth time is needed because inode numbers are often reused immediately. The device number is omitted
/// because it can change when the file system is mounted again.
pub type InodeAndBirthTime = (u64, i64);

/// Returns the identity of the open file `fd`. An `O_PATH` descriptor is sufficient.
pub fn identity(fd: BorrowedFd<'_>) -> io::Result<InodeAndBirthTime> {
    let metadata = statx(fd, libc::STATX_INO | libc::STATX_BTIME)?;
    let birth_time_ns = match metadata.stx_mask & libc::STATX_BTIME {
        0 => 0,
        _ => metadata.stx_btime.tv_sec.saturating_mul(1_000_000_000) + i64::from(metadata.stx_btime.tv_nsec),
    };
    Ok((metadata.stx_ino, birth_time_ns))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn identity_survives_rename_and_differs_for_new_directory() {
        let t = crate::testing::TestTempDir::new();
        let identity_of = |name: &str| identity(File::open(t.0.join(name)).unwrap().as_fd()).unwrap();
        fs::create_dir(t.0.join("a")).unwrap();
        let first = identity_of("a");
        fs::write(t.0.join("a/x"), "").unwrap();
        fs::rename(t.0.join("a"), t.0.join("b")).unwrap();
        assert_eq!(identity_of("b"), first);
        fs::create_dir(t.0.join("a")).unwrap();
        assert_ne!(identity_of("a"), first);
    }
}
