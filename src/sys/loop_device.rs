//! Read-only loop devices (loop(4)), which expose a regular file as a block device. The kernel frees a device
//! once it is neither open nor mounted, even if the process that created it crashed.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::at::fstat;
use crate::process::check_errno;

// Constants from `linux/loop.h`, which are the same on all architectures.
const LOOP_GET_STATUS64: u32 = 0x4C05;
const LOOP_CONFIGURE: u32 = 0x4C0A;
const LOOP_CTL_GET_FREE: u32 = 0x4C82;
const LO_FLAGS_READ_ONLY: u32 = 1;
const LO_FLAGS_AUTOCLEAR: u32 = 4;
/// Maximum number of attempts to attach a file to a free loop device. An attempt fails if another process
/// takes the device first.
const MAX_ATTACH_ATTEMPTS: u32 = 100;

/// The kernel's `struct loop_info64`.
#[repr(C)]
#[derive(Clone, Copy)]
struct LoopInfo64 {
    device: u64,
    inode: u64,
    rdevice: u64,
    offset: u64,
    size_limit: u64,
    number: u32,
    encrypt: [u32; 2],
    flags: u32,
    names_and_key: [u8; 64 + 64 + 32],
    init: [u64; 2],
}

/// The kernel's `struct loop_config`.
#[repr(C)]
struct LoopDeviceConfig {
    fd: u32,
    block_size: u32,
    info: LoopInfo64,
    reserved: [u64; 8],
}

const EMPTY_LOOP_INFO: LoopInfo64 = LoopInfo64 {
    device: 0,
    inode: 0,
    rdevice: 0,
    offset: 0,
    size_limit: 0,
    number: 0,
    encrypt: [0; 2],
    flags: 0,
    names_and_key: [0; 160],
    init: [0; 2],
};

/// An open loop device. It stays attached while this value exists or a file system on it is mounted.
#[derive(Debug)]
pub struct LoopDevice {
    file: File,
    path: PathBuf,
}

impl LoopDevice {
    /// Attaches `file`, which must be open for reading, to a read-only loop device. An existing device for
    /// the same file is reused, so that mounts of the file also share the kernel's caches.
    ///
    /// Fails with `EACCES` or `EPERM` for non-root users, and with `ENOENT` if loop devices are unavailable.
    pub fn attach(file: &File) -> io::Result<LoopDevice> {
        let control = open(Path::new("/dev/loop-control"))?;
        // Lock the loop control device. Otherwise two processes that attach the same file at the same time
        // could each create a loop device.
        control.lock()?;
        if let Some(shared) = find_existing(file)? {
            return Ok(shared);
        }
        for _ in 0..MAX_ATTACH_ATTEMPTS {
            // SAFETY: the call takes only an open descriptor and an integer.
            let number = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE as _) };
            check_errno(number)?;
            let device = LoopDevice::open(format!("/dev/loop{number}").into())?;
            match device.configure(file) {
                Err(e) if e.raw_os_error() == Some(libc::EBUSY) => {}
                result => return result.map(|()| device),
            }
        }
        Err(io::Error::from_raw_os_error(libc::EBUSY))
    }

    /// Returns the device path, `/dev/loopN`.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn open(path: PathBuf) -> io::Result<LoopDevice> {
        Ok(LoopDevice {
            file: open(&path)?,
            path,
        })
    }

    fn configure(&self, file: &File) -> io::Result<()> {
        let config = LoopDeviceConfig {
            fd: file.as_raw_fd() as u32,
            block_size: 0,
            info: LoopInfo64 {
                flags: LO_FLAGS_READ_ONLY | LO_FLAGS_AUTOCLEAR,
                ..EMPTY_LOOP_INFO
            },
            reserved: [0; 8],
        };
        // SAFETY: `config` has the layout of `struct loop_config` and outlives the call.
        check_errno(unsafe { libc::ioctl(self.file.as_raw_fd(), LOOP_CONFIGURE as _, &config) }).map(drop)
    }

    /// Returns the device's status, or `None` if no file is attached.
    fn info(&self) -> Option<LoopInfo64> {
        let mut info = EMPTY_LOOP_INFO;
        // SAFETY: `info` has the layout of `struct loop_info64` and outlives the call.
        let n = unsafe { libc::ioctl(self.file.as_raw_fd(), LOOP_GET_STATUS64 as _, &mut info) };
        (n == 0).then_some(info)
    }
}

fn open(path: &Path) -> io::Result<File> {
    let opened = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(path);
    opened.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))
}

/// Finds and opens an existing loop device that exposes all of `file` read-only and has the autoclear flag.
/// The kernel cannot free the device while it is open.
fn find_existing(file: &File) -> io::Result<Option<LoopDevice>> {
    let stat = fstat(file.as_fd())?;
    let flags = LO_FLAGS_READ_ONLY | LO_FLAGS_AUTOCLEAR;
    for entry in fs::read_dir("/sys/block").into_iter().flatten().flatten() {
        // In sysfs, only a loop device that is attached to a file has a `loop` subdirectory.
        if !entry.path().join("loop").exists() {
            continue;
        }
        let Ok(device) = LoopDevice::open(Path::new("/dev").join(entry.file_name())) else {
            continue;
        };
        let is_match = |info: LoopInfo64| {
            (info.device, info.inode) == (stat.dev, stat.ino)
                && (info.offset, info.size_limit) == (0, 0)
                && info.flags & flags == flags
        };
        if device.info().is_some_and(is_match) {
            return Ok(Some(device));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use crate::testing::TestTempDir;

    #[test]
    fn struct_sizes_match_kernel() {
        assert_eq!(std::mem::size_of::<LoopInfo64>(), 232);
        assert_eq!(std::mem::size_of::<LoopDeviceConfig>(), 304);
    }

    #[test]
    fn shares_device_per_file_and_frees_it_on_drop() {
        let t = TestTempDir::new();
        let path = t.0.join("file");
        fs::write(&path, [b'x'; 4096]).unwrap();
        let file = File::open(&path).unwrap();
        let Ok(first) = LoopDevice::attach(&file) else {
            return crate::testing::skip("needs root and loop devices");
        };
        let second = LoopDevice::attach(&file).unwrap();
        assert_eq!(first.path(), second.path());
        let mut read = [0; 8];
        File::open(first.path()).unwrap().read_exact(&mut read).unwrap();
        assert_eq!(&read, b"xxxxxxxx");
        drop((first, second));
        // Wait for the loop device to be freed. Child processes of other tests may have inherited its
        // descriptors, and hold them until they exit.
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(20);
        while find_existing(&file).unwrap().is_some() {
            assert!(std::time::Instant::now() < deadline, "it is still there");
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }
}
