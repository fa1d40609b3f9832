//! Opens application metric files in the helper process, because an unresponsive file system blocks the
//! caller indefinitely.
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

use nix::fcntl::OFlag;
use nix::sys::statfs::fstatfs;

use super::{with, MAX_VALUES};
use crate::cantal::scan::helper::Answer;
use crate::metrics::meta::MAX_TEXT;
use crate::sys::fs::{Kind, Stat};
use crate::sys::path::Root;
use crate::sys::proc::number;
use crate::sys::{at, handover};

/// Maximum length of `CANTAL_PATH`. A request must fit into one message.
pub const LONGEST: usize = 4000;
/// The statfs(2) magic numbers of local disk and memory file systems: btrfs, ext, f2fs, xfs, tmpfs, ramfs,
/// zfs, bcachefs, ubifs, jffs2, jfs, nilfs.
const LOCAL: [u32; 12] = [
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

/// A request to the helper process to open the metric files of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    pub pid: u32,
    pub uid: u32,
    /// PID in the process's own PID namespace.
    pub inside: u32,
    /// The value of `CANTAL_PATH`.
    pub prefix: PathBuf,
}

/// Descriptors of the `.meta` and `.values` files that the helper process opened.
#[derive(Debug)]
pub struct Found {
    pub meta: OwnedFd,
    pub values: OwnedFd,
    /// Device and inode number of the `.values` file.
    pub identity: (u64, u64),
    /// Whether both descriptors refer to in-memory copies.
    pub is_copy: bool,
}

impl Found {
    /// Decodes a response from the helper process.
    pub fn new(answer: Answer) -> io::Result<Found> {
        let wrong = || io::Error::from(io::ErrorKind::InvalidData);
        let mut words = answer.text.split(|b| *b == b' ').map(number::<u64>);
        let mut word = || words.next().flatten().ok_or_else(wrong);
        let [meta, values] = <[OwnedFd; 2]>::try_from(answer.files).map_err(|_| wrong())?;
        Ok(Found {
            meta,
            values,
            is_copy: word()? == 1,
            identity: (word()?, word()?),
        })
    }
}

impl Wanted {
    /// Handles a serialized request in the helper process.
    pub fn answer(message: &[u8]) -> io::Result<Answer> {
        let wanted = Wanted::from_message(message).ok_or(io::ErrorKind::InvalidInput)?;
        let found = wanted.find()?;
        let (device, file) = found.identity;
        Ok(Answer {
            text: format!("{} {device} {file}", u8::from(found.is_copy)).into_bytes(),
            files: vec![found.meta, found.values],
        })
    }

    /// Serializes the request for the helper process.
    pub fn to_message(&self) -> Vec<u8> {
        let mut text = format!("{} {} {} ", self.pid, self.uid, self.inside).into_bytes();
        text.extend(self.prefix.as_os_str().as_bytes());
        text
    }

    fn from_message(text: &[u8]) -> Option<Wanted> {
        let mut words = text.splitn(4, |b| *b == b' ');
        let mut word = || number::<u32>(words.next()?);
        Some(Wanted {
            pid: word()?,
            uid: word()?,
            inside: word()?,
            prefix: OsStr::from_bytes(words.next()?).into(),
        })
    }

    /// Opens the per-process files at `CANTAL_PATH.PID`, falling back to the shared files at `CANTAL_PATH`.
    pub fn find(&self) -> io::Result<Found> {
        let root = Root::open(format!("/proc/{}/root", self.pid))?;
        match open_both(&root, &with(&self.prefix, &format!(".{}", self.inside)), self.uid) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => open_both(&root, &self.prefix, self.uid),
            own => own,
        }
    }
}

fn open_both(root: &Root, prefix: &Path, uid: u32) -> io::Result<Found> {
    let (meta, described) = open(root, &with(prefix, ".meta"), uid)?;
    let (values, stat) = open(root, &with(prefix, ".values"), uid)?;
    let identity = (stat.dev, stat.ino);
    let is_copy = !is_local(meta.as_fd())? || !is_local(values.as_fd())?;
    if !is_copy {
        return Ok(Found {
            meta,
            values,
            identity,
            is_copy,
        });
    }
    let copies = [copy(&meta, MAX_TEXT + 1)?, copy(&values, MAX_VALUES)?];
    // Check after copying, so that values are never decoded with the layout from a different `.meta` file.
    let after = at::fstat(meta.as_fd())?;
    if after.nlink == 0 || (after.size, after.mtime) != (described.size, described.mtime) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let [meta, values] = copies;
    Ok(Found {
        meta,
        values,
        identity,
        is_copy,
    })
}

/// Opens a regular file that is owned by `uid` or by root.
fn open(root: &Root, path: &Path, uid: u32) -> io::Result<(OwnedFd, Stat)> {
    // Use `O_PATH` first, because opening a device or FIFO can have side effects.
    let place = root.open_with(path, OFlag::O_PATH | OFlag::O_NOFOLLOW, 0)?;
    let stat = at::fstat(place.as_fd())?;
    let is_owned = stat.uid == uid || (stat.uid == 0 && stat.nlink == 1);
    if stat.kind() != Kind::File || !is_owned {
        let why = "the metrics file must be a regular file owned by the user of the process or by root";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
    }
    let flags = libc::O_NONBLOCK | libc::O_CLOEXEC;
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(flags)
        .open(at::handle(place.as_fd()))?;
    Ok((OwnedFd::from(file), stat))
}

fn is_local(file: BorrowedFd<'_>) -> io::Result<bool> {
    // The type of `f_type` depends on the architecture.
    #[allow(clippy::unnecessary_cast)]
    let kind = fstatfs(file)?.filesystem_type().0 as u32;
    Ok(LOCAL.contains(&kind))
}

fn copy(file: &OwnedFd, most: usize) -> io::Result<OwnedFd> {
    let mut bytes = Vec::new();
    File::from(file.try_clone()?)
        .take(most as u64)
        .read_to_end(&mut bytes)?;
    handover::text(c"metrics", &bytes).map(OwnedFd::from)
}
