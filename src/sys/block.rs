//! Read-only queries about block devices, such as finding the disk that stores a path.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use nix::fcntl::OFlag;
use nix::sys::stat::{FileStat, SFlag, fstat, major, minor, stat};

use crate::path::ConfinedRootDir;

/// The major and minor number of a block device.
pub type BlockDeviceNumber = (u32, u32);

/// The sysfs directory that lists block devices by device number.
const SYS_DEV_BLOCK_DIR: &str = "/sys/dev/block";

/// Returns the whole disk that stores the host path `path`. If `path` is a block device, returns the disk
/// that the device belongs to.
///
/// Fails if the path does not exist, or if its file system is not directly on a block device (tmpfs, network,
/// overlay, btrfs).
pub fn disk(path: &Path) -> io::Result<BlockDeviceNumber> {
    whole_disk(device_number(&stat(path)?)?, Path::new(SYS_DEV_BLOCK_DIR))
}

/// Returns the whole disk that stores `path`, resolved inside `dir`. Symlinks cannot escape `dir`. An empty
/// path means `dir` itself.
pub fn disk_beneath(dir: &Path, path: &Path) -> io::Result<BlockDeviceNumber> {
    let root = ConfinedRootDir::open(dir)?;
    let stat = if path.as_os_str().is_empty() {
        fstat(root.as_fd())?
    } else {
        fstat(root.open_with(path, OFlag::O_PATH, 0)?.as_fd())?
    };
    whole_disk(device_number(&stat)?, Path::new(SYS_DEV_BLOCK_DIR))
}

/// Returns whether any disk on this host uses the I/O scheduler `name`.
pub fn has_scheduler(name: &str) -> bool {
    let disks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let mut schedulers =
        disks.filter_map(|disk| fs::read_to_string(disk.path().join("queue/scheduler")).ok());
    schedulers.any(|text| text.contains(&format!("[{name}]")))
}

fn device_number(stat: &FileStat) -> io::Result<BlockDeviceNumber> {
    let is_block = SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT == SFlag::S_IFBLK;
    let number = if is_block { stat.st_rdev } else { stat.st_dev };
    let no_device_error = || {
        io::Error::other(
            "is not directly on a block device (tmpfs, network, overlay or btrfs); give the path of the block \
         device instead",
        )
    };
    // The kernel uses major number 0 for file systems without a backing device.
    match (u32::try_from(major(number)), u32::try_from(minor(number))) {
        (Ok(major), Ok(minor)) if major != 0 => Ok((major, minor)),
        _ => Err(no_device_error()),
    }
}

/// Maps a partition to its disk and returns any other device unchanged. In the sysfs directory `block_dir`, a
/// partition is a symlink to a subdirectory of its disk's directory.
fn whole_disk((major, minor): BlockDeviceNumber, block_dir: &Path) -> io::Result<BlockDeviceNumber> {
    let device_dir = block_dir.join(format!("{major}:{minor}"));
    if !device_dir.join("partition").exists() {
        return Ok((major, minor));
    }
    let text = fs::read_to_string(device_dir.join("../dev"))?;
    let parsed = text.trim().split_once(':');
    parsed
        .and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)))
        .ok_or_else(|| {
            io::Error::other(format!(
                "cannot find the disk that holds the partition {}: sysfs reports no device number for the \
                 disk; give the path of the whole disk (such as /dev/sda) instead",
                device_dir.display()
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestTempDir;

    #[test]
    fn maps_partition_to_its_disk() {
        let sys = TestTempDir::new();
        let disk = sys.0.join("devices/sda");
        fs::create_dir_all(disk.join("sda1")).unwrap();
        let block = sys.0.join("block");
        fs::create_dir(&block).unwrap();
        fs::write(disk.join("dev"), "8:0\n").unwrap();
        fs::write(disk.join("sda1/partition"), "1\n").unwrap();
        std::os::unix::fs::symlink(&disk, block.join("8:0")).unwrap();
        std::os::unix::fs::symlink(disk.join("sda1"), block.join("8:1")).unwrap();
        assert_eq!(whole_disk((8, 1), &block).unwrap(), (8, 0));
        assert_eq!(whole_disk((8, 0), &block).unwrap(), (8, 0));
        assert_eq!(
            whole_disk((253, 7), &block).unwrap(),
            (253, 7),
            "unknown: as it is"
        );
    }

    #[test]
    fn reports_path_without_block_device() {
        let error = disk(Path::new("/proc/self")).unwrap_err().to_string();
        assert!(error.contains("not directly on a block device"), "{error}");
        assert!(disk(Path::new("/no/such/path")).is_err());
        let same = disk_beneath(Path::new("/"), Path::new("proc/version")).unwrap_err();
        assert_eq!(same.to_string(), error);
    }
}
