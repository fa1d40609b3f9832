//! Creates, snapshots and deletes btrfs subvolumes. The structures are those of `linux/btrfs.h`.
//!
//! All descriptors must be open for reading, because `ioctl` rejects `O_PATH` descriptors.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, fstatfs};

use crate::at;

const SUBVOLUME_ROOT_INODE: u64 = 256;
const READ_ONLY_FLAG: u64 = 1 << 1;
const DIRECTORY_MODE: u32 = 0o755;

mod ioctl {
    const MAGIC: u8 = 0x94;

    #[repr(C)]
    pub struct BtrfsVolumeArgs {
        pub fd: i64,
        pub name: [u8; 4088],
    }

    #[repr(C)]
    pub struct BtrfsVolumeArgsV2 {
        pub fd: i64,
        pub transaction: u64,
        pub flags: u64,
        pub unused: [u64; 4],
        pub name: [u8; 4040],
    }

    #[repr(C)]
    pub struct BtrfsRootRefArgs {
        pub min_tree_id: u64,
        pub references: [[u64; 2]; 255],
        pub count: u8,
        pub padding: [u8; 7],
    }

    nix::ioctl_write_ptr!(create_subvolume, MAGIC, 14, BtrfsVolumeArgs);
    nix::ioctl_write_ptr!(delete_subvolume, MAGIC, 15, BtrfsVolumeArgs);
    nix::ioctl_write_ptr!(create_snapshot, MAGIC, 23, BtrfsVolumeArgsV2);
    nix::ioctl_readwrite!(list_nested_subvolumes, MAGIC, 61, BtrfsRootRefArgs);
}

/// Returns whether the open file `fd` is on btrfs.
pub fn is_btrfs(fd: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(fstatfs(fd)?.filesystem_type() == BTRFS_SUPER_MAGIC)
}

/// Returns whether `dir` is the root of a subvolume or snapshot.
pub fn is_subvolume(dir: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(at::fstat(dir)?.ino == SUBVOLUME_ROOT_INODE && is_btrfs(dir)?)
}

/// Creates a subvolume if the parent of `path` is on btrfs, and otherwise a directory. The mode is 0755
/// whatever the umask is. Fails with `AlreadyExists` if `path` exists.
pub fn create_directory(path: &Path) -> io::Result<()> {
    let (parent, name) = super::open_parent(path)?;
    let parent = at::open_dir(parent.as_fd(), OsStr::new("."))?;
    if is_btrfs(parent.as_fd())? {
        let args = volume_args(name)?;
        // SAFETY: `args` has the layout that the request expects, and the kernel only reads it.
        unsafe { ioctl::create_subvolume(parent.as_raw_fd(), &args) }?;
    } else {
        at::mkdir(parent.as_fd(), name, DIRECTORY_MODE)?;
    }
    at::chmod(parent.as_fd(), name, DIRECTORY_MODE)
}

/// Creates the read-only snapshot `name` of `subvolume` in `dir`. The snapshot is durable when this function
/// returns. Fails with `EXDEV` if `dir` is on another btrfs file system.
pub fn create_snapshot(subvolume: BorrowedFd<'_>, dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    let args = ioctl::BtrfsVolumeArgsV2 {
        fd: subvolume.as_raw_fd().into(),
        transaction: 0,
        flags: READ_ONLY_FLAG,
        unused: [0; 4],
        name: nul_terminated(name)?,
    };
    // SAFETY: `args` has the layout that the request expects, and the kernel only reads it.
    unsafe { ioctl::create_snapshot(dir.as_raw_fd(), &args) }?;
    Ok(())
}

/// Deletes the subvolume or snapshot `name` in `dir` with all its files.
pub fn delete_subvolume(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    let args = volume_args(name)?;
    // SAFETY: `args` has the layout that the request expects, and the kernel only reads it.
    unsafe { ioctl::delete_subvolume(dir.as_raw_fd(), &args) }?;
    Ok(())
}

/// Returns whether `subvolume` contains other subvolumes, which a snapshot replaces with empty directories.
pub fn has_nested_subvolumes(subvolume: BorrowedFd<'_>) -> io::Result<bool> {
    let mut args = ioctl::BtrfsRootRefArgs {
        min_tree_id: 0,
        references: [[0; 2]; 255],
        count: 0,
        padding: [0; 7],
    };
    // SAFETY: `args` has the layout that the request expects and is valid for writes.
    match unsafe { ioctl::list_nested_subvolumes(subvolume.as_raw_fd(), &mut args) } {
        Ok(_) => Ok(args.count > 0),
        Err(Errno::EOVERFLOW) => Ok(true),
        Err(errno) => Err(errno.into()),
    }
}

fn volume_args(name: &OsStr) -> io::Result<ioctl::BtrfsVolumeArgs> {
    Ok(ioctl::BtrfsVolumeArgs {
        fd: 0,
        name: nul_terminated(name)?,
    })
}

fn nul_terminated<const N: usize>(name: &OsStr) -> io::Result<[u8; N]> {
    let name = std::ffi::CString::new(name.as_bytes())?;
    let bytes = name.as_bytes_with_nul();
    let mut buffer = [0; N];
    let start = buffer.get_mut(..bytes.len()).ok_or(Errno::ENAMETOOLONG)?;
    start.copy_from_slice(bytes);
    Ok(buffer)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn arguments_have_the_size_that_the_kernel_expects() {
        assert_eq!(size_of::<ioctl::BtrfsVolumeArgs>(), 4096);
        assert_eq!(size_of::<ioctl::BtrfsVolumeArgsV2>(), 4096);
        assert_eq!(size_of::<ioctl::BtrfsRootRefArgs>(), 4096);
    }

    #[test]
    fn creates_a_directory_once() {
        let t = crate::testing::TestTempDir::new();
        let path = t.0.join("data");
        create_directory(&path).unwrap();
        assert_eq!(path.metadata().unwrap().mode(), libc::S_IFDIR | 0o755);
        let error = create_directory(&path).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
    }
}
