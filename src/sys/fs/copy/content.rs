//! Copies the contents of a file by reflink, by an in-kernel copy, or with read and write. Holes in sparse
//! files are preserved.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::unistd::{Whence, lseek64};

use crate::fs::FileStatMetadata;
use crate::path::ConfinedRootDir;

/// Copies the contents of `from` into the empty file `to`. Returns `true` if a reflink was used. Clears
/// `try_reflink` if reflinks turn out to be unsupported.
pub fn copy(
    from: &mut File,
    to: &mut File,
    stat: &FileStatMetadata,
    try_reflink: &mut bool,
) -> io::Result<bool> {
    if stat.size == 0 {
        return Ok(false);
    }
    if *try_reflink {
        match reflink(from, to) {
            Ok(()) => return Ok(true),
            Err(e) if e.raw_os_error() == Some(libc::ENOSPC) => return Err(e),
            Err(_) => *try_reflink = false,
        }
    }
    if stat.blocks.saturating_mul(512) < stat.size {
        copy_sparse(from, to, stat.size)?;
    } else {
        // `io::copy` uses copy_file_range(2) or sendfile(2) if possible, and otherwise a read/write loop.
        io::copy(from, to)?;
    }
    Ok(false)
}

/// Copies only the data ranges of a sparse file. If the file system does not report holes, the whole file is
/// copied.
fn copy_sparse(from: &mut File, to: &mut File, size: u64) -> io::Result<()> {
    let mut offset = 0;
    while let Some(range) = next_data_range(from, offset, size)? {
        from.seek(SeekFrom::Start(range.start))?;
        to.seek(SeekFrom::Start(range.start))?;
        let copied = io::copy(&mut Read::by_ref(from).take(range.end - range.start), to)?;
        if copied == 0 {
            break;
        }
        offset = range.start + copied;
    }
    if to.metadata()?.len() < size {
        to.set_len(size)?;
    }
    Ok(())
}

/// Returns the first range within `offset..end` that contains data rather than a hole. If the file system
/// does not report holes, the whole file counts as data.
pub fn next_data_range(file: &File, offset: u64, end: u64) -> io::Result<Option<Range<u64>>> {
    let start = seek(file, offset, Whence::SeekData)?.filter(|start| *start < end);
    let Some(start) = start else { return Ok(None) };
    let hole = seek(file, start, Whence::SeekHole)?.unwrap_or(end);
    Ok(Some(start..hole.clamp(start, end)))
}

/// Returns the next data or hole position at or after `offset`, or `None` if there is no more data.
fn seek(file: &File, offset: u64, whence: Whence) -> io::Result<Option<u64>> {
    let offset =
        libc::off64_t::try_from(offset).map_err(|_| io::Error::from_raw_os_error(libc::EOVERFLOW))?;
    match lseek64(file, offset, whence) {
        Err(Errno::ENXIO) => Ok(None),
        position => Ok(Some(position? as u64)),
    }
}

/// Tests for reflink support by cloning one `O_TMPFILE` file in `dir` to another.
pub fn supports_reflink(dir: &ConfinedRootDir) -> io::Result<bool> {
    let flags = OFlag::O_TMPFILE | OFlag::O_RDWR;
    let mut source = File::from(dir.open_with(".", flags, 0o600)?);
    let target = File::from(dir.open_with(".", flags, 0o600)?);
    source.write_all(&[0; 4096])?;
    Ok(reflink(&source, &target).is_ok())
}

/// Makes `to` share all data blocks of `from` (`FICLONE`).
fn reflink(from: &File, to: &File) -> io::Result<()> {
    // SAFETY: `FICLONE` takes a descriptor as its argument and does not access this process's memory.
    let n = unsafe { libc::ioctl(to.as_raw_fd(), libc::FICLONE as _, from.as_raw_fd()) };
    match n {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
