//! Opens application metric files. This code runs in the agent's helper process, because an unresponsive file
//! system blocks the caller indefinitely.
//!
//! The helper passes the open descriptors to the agent, which from then on reads local files directly. For
//! all other files (network file systems, FUSE, or overlays that may contain either), the helper sends
//! in-memory copies, and the agent requests new copies for the next scan.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use common::metrics::meta::MAX_METADATA_BYTES;
use nix::fcntl::OFlag;
use nix::sys::statfs::fstatfs;
use sys::fs::{FileKind, FileStatMetadata};
use sys::path::{ConfinedRootDir, with_suffix};
use sys::proc::parse_number;
use sys::{at, handover};

use super::response::ScanHelperResponse;

/// Maximum size of the values that are read from one `.values` file.
pub const MAX_VALUES_BYTES: usize = 1 << 20;
/// Maximum length of `CANTAL_PATH`. The path is sent to the helper process, and the request must fit into one
/// socket message.
pub const MAX_PATH_BYTES: usize = 4000;
/// The statfs(2) magic numbers of local disk and memory file systems: btrfs, ext, f2fs, xfs, tmpfs, ramfs,
/// zfs, bcachefs, ubifs, jffs2, jfs, nilfs.
const LOCAL_FILESYSTEM_TYPES: [u32; 12] = [
    0x9123_683e,
    0xef53,
    0xf2f5_2010,
    0x5846_5342,
    0x0102_1994,
    0x8584_58f6,
    0x2fc1_2fc1,
    0xca45_1a4e,
    0x2405_1905,
    0x72b6,
    0x3153_464a,
    0x3434,
];

/// A request from the agent to its helper process to open the metric files of a monitored process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenMetricFilesRequest {
    pub pid: u32,
    pub uid: u32,
    /// PID in the process's own PID namespace.
    pub namespace_pid: u32,
    /// The value of `CANTAL_PATH`.
    pub prefix: PathBuf,
}

/// Descriptors of the `.meta` and `.values` files that the helper process opened.
#[derive(Debug)]
pub struct OpenedMetricFiles {
    pub meta: OwnedFd,
    pub values: OwnedFd,
    /// Device and inode number of the `.values` file.
    pub identity: (u64, u64),
    /// Whether the descriptors refer to in-memory copies of the `.meta` and `.values` files instead of the
    /// originals.
    pub is_copy: bool,
}

impl OpenedMetricFiles {
    /// Decodes a response from the helper process.
    pub fn from_response(response: ScanHelperResponse) -> io::Result<OpenedMetricFiles> {
        let invalid_data = || io::Error::from(io::ErrorKind::InvalidData);
        let mut words = response.text.split(|b| *b == b' ').map(parse_number::<u64>);
        let mut word = || words.next().flatten().ok_or_else(invalid_data);
        let [meta, values] = <[OwnedFd; 2]>::try_from(response.files).map_err(|_| invalid_data())?;
        Ok(OpenedMetricFiles {
            meta,
            values,
            is_copy: word()? == 1,
            identity: (word()?, word()?),
        })
    }
}

impl OpenMetricFilesRequest {
    /// Handles a serialized request in the helper process.
    pub fn handle_message(message: &[u8]) -> io::Result<ScanHelperResponse> {
        let request = OpenMetricFilesRequest::from_message(message).ok_or(io::ErrorKind::InvalidInput)?;
        let opened = request.open_files()?;
        let (device, file) = opened.identity;
        Ok(ScanHelperResponse {
            text: format!("{} {device} {file}", u8::from(opened.is_copy)).into_bytes(),
            files: vec![opened.meta, opened.values],
        })
    }

    /// Serializes the request for the helper process.
    pub fn to_message(&self) -> Vec<u8> {
        let mut text = format!("{} {} {} ", self.pid, self.uid, self.namespace_pid).into_bytes();
        text.extend(self.prefix.as_os_str().as_bytes());
        text
    }

    fn from_message(text: &[u8]) -> Option<OpenMetricFilesRequest> {
        let mut words = text.splitn(4, |b| *b == b' ');
        let mut word = || parse_number::<u32>(words.next()?);
        Some(OpenMetricFilesRequest {
            pid: word()?,
            uid: word()?,
            namespace_pid: word()?,
            prefix: OsStr::from_bytes(words.next()?).into(),
        })
    }

    /// Opens the per-process files at `CANTAL_PATH.PID`, falling back to the shared files at `CANTAL_PATH`.
    pub fn open_files(&self) -> io::Result<OpenedMetricFiles> {
        let root = ConfinedRootDir::open(format!("/proc/{}/root", self.pid))?;
        match open_both(
            &root,
            &with_suffix(&self.prefix, &format!(".{}", self.namespace_pid)),
            self.uid,
        ) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => open_both(&root, &self.prefix, self.uid),
            result => result,
        }
    }
}

fn open_both(root: &ConfinedRootDir, prefix: &Path, uid: u32) -> io::Result<OpenedMetricFiles> {
    let (meta, meta_stat) = open(root, &with_suffix(prefix, ".meta"), uid)?;
    let (values, stat) = open(root, &with_suffix(prefix, ".values"), uid)?;
    let identity = (stat.dev, stat.ino);
    let is_copy = !is_local(meta.as_fd())? || !is_local(values.as_fd())?;
    if !is_copy {
        return Ok(OpenedMetricFiles {
            meta,
            values,
            identity,
            is_copy,
        });
    }
    let copies = [
        copy_to_memory(&meta, MAX_METADATA_BYTES + 1)?,
        copy_to_memory(&values, MAX_VALUES_BYTES)?,
    ];
    // Check that the `.meta` file is unchanged only after copying the files, so that values are never decoded
    // with the layout from a different `.meta` file.
    let after = at::fstat(meta.as_fd())?;
    if after.nlink == 0 || (after.size, after.mtime) != (meta_stat.size, meta_stat.mtime) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let [meta, values] = copies;
    Ok(OpenedMetricFiles {
        meta,
        values,
        identity,
        is_copy,
    })
}

/// Opens a regular file that is owned by `uid` or by root.
fn open(root: &ConfinedRootDir, path: &Path, uid: u32) -> io::Result<(OwnedFd, FileStatMetadata)> {
    // Use `O_PATH` first, because opening a device or FIFO can have side effects.
    let path_fd = root.open_with(path, OFlag::O_PATH | OFlag::O_NOFOLLOW, 0)?;
    let stat = at::fstat(path_fd.as_fd())?;
    let is_owned = stat.uid == uid || (stat.uid == 0 && stat.nlink == 1);
    if stat.kind() != FileKind::File || !is_owned {
        let reason = "the metrics file must be a regular file owned by the user of the process or by root";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    }
    let flags = libc::O_NONBLOCK | libc::O_CLOEXEC;
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(flags)
        .open(at::proc_fd_path(path_fd.as_fd()))?;
    Ok((OwnedFd::from(file), stat))
}

fn is_local(file: BorrowedFd<'_>) -> io::Result<bool> {
    // The type of `f_type` depends on the architecture.
    #[allow(clippy::unnecessary_cast)]
    let kind = fstatfs(file)?.filesystem_type().0 as u32;
    Ok(LOCAL_FILESYSTEM_TYPES.contains(&kind))
}

fn copy_to_memory(file: &OwnedFd, max_len: usize) -> io::Result<OwnedFd> {
    let mut bytes = Vec::new();
    File::from(file.try_clone()?)
        .take(max_len as u64)
        .read_to_end(&mut bytes)?;
    handover::data(c"metrics", &bytes).map(OwnedFd::from)
}
