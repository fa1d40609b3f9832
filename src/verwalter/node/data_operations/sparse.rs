//! Restores the holes of sparse files. restic 0.14 allocates every block of a file that it restores.
//!
//! The holes of the 16 sparsest files are never allocated, if each has at least 17 MiB of holes, and no hard link or
//! extended attribute. Other holes need space while the restore runs, and are freed afterwards.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use sys::fs::{FileKind, FileTimestamp, punch_hole, walk, xattr};
use sys::path::ConfinedRootDir;
use sys::{at, poll};

use crate::backups::child::ProgressCheck;
use crate::backups::layout::SparseFile;

const BLOCK_BYTES: usize = 4096;
/// Shorter runs of zeros are not worth the fragmentation of a file that restic has allocated.
const CHUNK_BYTES: usize = 64 << 10;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

/// Creates `file` below `dir` from the output of `dump`, without writing its zeros.
pub fn restore_file(
    dir: &Path,
    file: &SparseFile,
    dump: &mut Command,
    check: ProgressCheck,
) -> io::Result<()> {
    let root = ConfinedRootDir::open(dir)?;
    let parent = Path::new(&file.path).with_file_name("").join(".");
    let parent_stat = root.stat(&parent)?;
    let target = root.create_new(&file.path, 0o600)?;
    target.set_len(file.size)?;
    let mut child = dump.stdout(Stdio::piped()).spawn()?;
    let written = child
        .stdout
        .take()
        .map_or(Ok(0), |output| write_data(output, &target, check));
    if written.is_err() {
        let _ = child.kill();
    }
    let status = child.wait()?;
    if written? != file.size || !status.success() {
        return Err(io::Error::other("restic has not sent the whole file"));
    }
    let mtime = FileTimestamp {
        sec: file.mtime_secs,
        nsec: file.mtime_nanos,
    };
    root.chown(&file.path, file.uid, file.gid)?;
    root.chmod(&file.path, file.mode)?;
    root.set_times(&file.path, mtime, mtime)?;
    at::set_times(
        root.open_dir(&parent)?.as_fd(),
        ".".as_ref(),
        parent_stat.atime,
        parent_stat.mtime,
    )
}

/// Returns the length of `input`.
fn write_data(mut input: ChildStdout, target: &File, check: ProgressCheck) -> io::Result<u64> {
    let (mut offset, mut buffer) = (0, vec![0; CHUNK_BYTES]);
    loop {
        check().map_err(io::Error::other)?;
        if poll::wait(&[input.as_fd()], Some(Instant::now() + CHECK_INTERVAL))? != [true] {
            continue;
        }
        let length = input.read(&mut buffer)?;
        if length == 0 {
            return Ok(offset);
        }
        for block in buffer[..length].chunks(BLOCK_BYTES) {
            if block != &ZEROS[..block.len()] {
                target.write_all_at(block, offset)?;
            }
            offset += block.len() as u64;
        }
    }
}

/// Frees the long runs of zeros in the files below `dir`.
pub fn punch_holes(dir: &Path, check: ProgressCheck) -> io::Result<()> {
    let (mut linked, mut buffer) = (HashSet::new(), vec![0; CHUNK_BYTES]);
    walk(&ConfinedRootDir::open(dir)?, &mut |entry| {
        let stat = &entry.stat;
        let is_allocated = stat.blocks.saturating_mul(512) >= stat.size;
        if stat.kind() != FileKind::File
            || stat.size < CHUNK_BYTES as u64
            || !is_allocated
            || stat.nlink > 1 && !linked.insert(stat.ino)
        {
            return Ok(());
        }
        let file = File::from(at::open(entry.dir, entry.name, OFlag::O_RDWR, 0)?);
        // A change of the contents would remove the file's capabilities.
        if xattr::get(file.as_fd(), "security.capability".as_ref())?.is_some() {
            return Ok(());
        }
        let (chunk, mut hole_start) = (CHUNK_BYTES as u64, 0);
        let end = stat.size / chunk * chunk;
        for offset in (0..=end).step_by(CHUNK_BYTES) {
            check().map_err(io::Error::other)?;
            if offset < end {
                file.read_exact_at(&mut buffer, offset)?;
                if buffer == ZEROS {
                    continue;
                }
            }
            if hole_start < offset {
                match punch_hole(file.as_fd(), hole_start, offset - hole_start) {
                    Err(e) if e.kind() == io::ErrorKind::Unsupported => break,
                    result => result?,
                }
            }
            hole_start = offset + chunk;
        }
        at::set_times(entry.dir, entry.name, stat.atime, stat.mtime)
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn both_methods_keep_the_contents_and_times_and_free_the_zeros() {
        let dir = TestTempDir::new();
        fs::create_dir(dir.0.join("db")).unwrap();
        let (filled, mut content) = (dir.0.join("db/filled"), vec![0; (4 << 20) + 5]);
        (content[1 << 20], content[4 << 20]) = (1, 2);
        fs::write(&filled, &content).unwrap();
        let before = fs::metadata(&filled).unwrap();
        let mut file = SparseFile {
            path: "db/streamed".into(),
            size: before.len(),
            uid: before.uid(),
            gid: before.gid(),
            mode: before.mode() & 0o7777,
            mtime_secs: before.mtime(),
            mtime_nanos: before.mtime_nsec() as u32,
        };
        let restore =
            |file: &SparseFile| restore_file(&dir.0, file, Command::new("cat").arg(&filled), &mut || Ok(()));
        restore(&file).unwrap();
        punch_holes(&dir.0, &mut || Ok(())).unwrap();
        for path in [&filled, &dir.0.join(&file.path)] {
            let after = fs::metadata(path).unwrap();
            assert!(fs::read(path).unwrap() == content && after.blocks() < 400);
            assert_eq!(
                (after.modified().unwrap(), after.mode()),
                (before.modified().unwrap(), before.mode())
            );
        }
        (file.path, file.size) = ("db/longer".into(), file.size + 1);
        assert!(restore(&file).is_err());
    }
}
