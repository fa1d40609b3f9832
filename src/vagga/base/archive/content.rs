//! Writes the contents of unpacked files. Large files are written as sparse files.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};

use nix::sys::statvfs::fstatvfs;

/// Size of the buffer used for copying file contents.
pub const COPY_BUFFER_BYTES: usize = 128 * 1024;
/// Minimum file size at which all-zero chunks are written as holes.
const MIN_SPARSE_FILE_BYTES: u64 = 1 << 20;

/// Copies `data` to `file` through `buffer`, and returns the number of bytes written. `size` is the file size
/// declared by the archive. A large file is written as a sparse file: all-zero chunks become holes, which use
/// no disk space and do not count as written.
///
/// Fails with `QuotaExceeded` if more than `limit` bytes would be written.
pub fn copy(
    data: &mut dyn Read,
    file: &mut File,
    size: u64,
    buffer: &mut [u8],
    limit: u64,
) -> io::Result<u64> {
    let (mut length, mut written) = (0u64, 0u64);
    let mut hole = false;
    if size >= MIN_SPARSE_FILE_BYTES {
        check_capacity(file, size)?;
    }
    loop {
        let n = read_full(data, buffer)?;
        let Some(chunk) = buffer.get(..n).filter(|chunk| !chunk.is_empty()) else {
            break;
        };
        hole = size >= MIN_SPARSE_FILE_BYTES && chunk.iter().all(|byte| *byte == 0);
        if hole {
            file.seek(SeekFrom::Current(n as i64))?;
        } else {
            written += n as u64;
            if written > limit {
                return Err(size_limit_error());
            }
            file.write_all(chunk)?;
        }
        length += n as u64;
    }
    if hole {
        file.set_len(length)?;
    }
    Ok(written)
}

/// Returns the error for an archive that exceeds `max-unpacked-size`.
fn size_limit_error() -> io::Error {
    io::Error::new(
        ErrorKind::QuotaExceeded,
        "the unpacked files exceed the `max-unpacked-size` setting; raise it if you trust this archive",
    )
}

/// Fails if the declared file `size` exceeds the capacity of the file system that holds `file`. This is
/// checked before any data is read.
///
/// The holes of a sparse file take no space in an archive, so a tiny archive can declare a file whose zeros
/// would take years to process. Some file systems, such as tmpfs, have no file size limit that would prevent
/// this.
fn check_capacity(file: &mut File, size: u64) -> io::Result<()> {
    file.set_len(size)?;
    file.set_len(0)?;
    let fs_stats = fstatvfs(&*file)?;
    let capacity = fs_stats.blocks().saturating_mul(fs_stats.fragment_size());
    if size <= capacity {
        return Ok(());
    }
    Err(io::Error::new(
        ErrorKind::FileTooLarge,
        format!(
            "the file ({size} bytes) is larger than the whole destination file system; check that the \
             archive is not corrupt, or set `storage-dir` to a larger file system"
        ),
    ))
}

/// Reads until `buffer` is full or the data ends. Returns the number of bytes read.
pub(super) fn read_full(data: &mut dyn Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match data.read(rest) {
            Ok(0) => break,
            Ok(n) => filled += n,
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(filled)
}
