//! Finds and reads PostgreSQL's data directories. The application controls them, so no symlink is followed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirEntry, File};
use std::io::{self, ErrorKind, Read};
use std::ops::ControlFlow;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::OFlag;
use sys::at;

use super::catalog::volume_of;
use super::format::{
    ControlFile, NoRecord, RecordKind, SEGMENT_HEADER_BYTES, STANDBY, WalCursor, WalRecord, read_record,
};
use crate::host::data_directory;

/// From version 18, the image keeps the data in `18/docker`.
const MAX_DEPTH: usize = 2;
/// The entries that the periodic search reads on each level of a volume, which can have millions of uploads.
const MAX_POLLED_ENTRIES: usize = 1000;
const MAX_DATABASES: usize = 8;
const MAX_SEGMENTS: usize = 100_000;
const CONTROL_BYTES: u64 = 512;
const MAX_PID_FILE_BYTES: u64 = 16 << 10;
/// A read can overlap with PostgreSQL's write.
const CONTROL_READ_ATTEMPTS: usize = 3;
const FIRST_READ_BYTES: usize = 16 << 10;
const LARGE_READ_BYTES: usize = 1 << 20;
const MAX_RECORD_BYTES: usize = 64 << 20;

#[derive(Debug, Default, Clone, PartialEq)]
pub struct DatabaseSearch {
    /// The data directories whose log can be followed. Each path starts with the name of its volume.
    pub databases: BTreeSet<String>,
    /// The reason for each volume with a database that cannot be followed.
    pub excluded: BTreeMap<String, String>,
}

pub struct Database {
    /// As of the time of [`Database::open`].
    pub control: ControlFile,
    global_dir: OwnedFd,
    pub wal_dir: OwnedFd,
    /// The start and the file of the last segment that was read. It stays readable if a checkpoint deletes it.
    pub open_segment: Option<(u64, File)>,
}

impl DatabaseSearch {
    /// `root` has one directory per volume. This search is short enough for the daemon's loop, so in a large volume it
    /// relies on `known`, the last result of [`all_data_dirs`].
    pub fn run(root: &Path, known: &BTreeSet<String>) -> DatabaseSearch {
        let (mut search, mut paths) = (DatabaseSearch::default(), data_dirs(root, MAX_POLLED_ENTRIES));
        let still_exists = |path: &&String| open_path(root, path).is_ok_and(|dir| is_data_dir(&dir));
        paths.extend(known.iter().filter(still_exists).cloned());
        for (index, path) in paths.into_iter().enumerate() {
            let fits_tag = path.trim() == path && !path.contains(|c: char| c == ',' || c.is_control());
            let problem = match Database::open(root, &path) {
                _ if index >= MAX_DATABASES => {
                    Some(format!("the application has more than {MAX_DATABASES} databases"))
                }
                _ if !fits_tag => Some("its path has a comma or an unusual character".into()),
                result => result.err(),
            };
            search
                .excluded
                .extend(problem.map(|reason| (volume_of(&path).into(), reason)));
            search.databases.insert(path);
        }
        // A restore treats a volume as a whole.
        search
            .databases
            .retain(|path| !search.excluded.contains_key(volume_of(path)));
        search
    }
}

/// Searches volumes of any size.
pub fn all_data_dirs(root: &Path) -> BTreeSet<String> {
    data_dirs(root, usize::MAX)
}

/// Returns whether a server still rejects its clients. PostgreSQL listens on its port before it recovers from a crash.
pub fn is_any_starting(root: &Path) -> bool {
    let is_starting = |path: &String| -> io::Result<bool> {
        let file = open_file(&open_path(root, path)?, "postmaster.pid", OFlag::O_RDONLY)?;
        let text = io::read_to_string(file.take(MAX_PID_FILE_BYTES))?;
        Ok(text.lines().last() == Some("starting"))
    };
    let paths = data_dirs(root, MAX_POLLED_ENTRIES);
    paths.iter().any(|path| is_starting(path).unwrap_or(false))
}

fn data_dirs(root: &Path, max_entries: usize) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for volume in data_directory::volumes(root) {
        if let Ok(dir) = open_path(root, &volume) {
            find_data_dirs(&dir, volume, max_entries, &mut found);
        }
    }
    found
}

fn find_data_dirs(dir: &OwnedFd, path: String, max_entries: usize, found: &mut BTreeSet<String>) {
    if is_data_dir(dir) {
        found.insert(path);
    } else if path.matches('/').count() < MAX_DEPTH {
        let is_dir = |entry: &DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
        let names = Vec::from_iter(entries(dir).take(max_entries).filter(is_dir).filter_map(name_of));
        for name in &names {
            if let Ok(subdirectory) = at::open_dir(dir.as_fd(), name.as_ref()) {
                find_data_dirs(
                    &subdirectory,
                    format!("{path}/{name}"),
                    max_entries / names.len(),
                    found,
                );
            }
        }
    }
}

/// The first start of a server writes the second file. Before that, initdb makes changes that the log lacks.
fn is_data_dir(dir: &OwnedFd) -> bool {
    has_entry(dir, "PG_VERSION") && has_entry(dir, "postmaster.opts")
}

fn has_entry(dir: &OwnedFd, name: &str) -> bool {
    at::stat(dir.as_fd(), name.as_ref()).is_ok()
}

fn entries(dir: &OwnedFd) -> impl Iterator<Item = DirEntry> {
    fs::read_dir(at::proc_fd_path(dir.as_fd()))
        .into_iter()
        .flatten()
        .flatten()
}

fn name_of(entry: DirEntry) -> Option<String> {
    entry.file_name().into_string().ok()
}

fn open_path(root: &Path, path: &str) -> io::Result<OwnedFd> {
    path.split('/')
        .try_fold(OwnedFd::from(File::open(root)?), |dir, name| match name {
            ".." => Err(ErrorKind::InvalidInput.into()),
            _ => at::open_dir(dir.as_fd(), name.as_ref()),
        })
}

/// Opens a regular file. A FIFO does not block the call.
pub fn open_file(dir: &OwnedFd, name: &str, access: OFlag) -> io::Result<File> {
    let file = File::from(at::open(
        dir.as_fd(),
        name.as_ref(),
        access | OFlag::O_NONBLOCK | OFlag::O_NOCTTY,
        0o600,
    )?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    Ok(file)
}

fn read_control(global_dir: &OwnedFd) -> Result<(ControlFile, Vec<u8>), String> {
    let attempt = || {
        let mut bytes = Vec::new();
        open_file(global_dir, "pg_control", OFlag::O_RDONLY)
            .and_then(|file| file.take(CONTROL_BYTES).read_to_end(&mut bytes))
            .map_err(|e| format!("cannot read its file pg_control: {e}"))?;
        Ok::<_, String>((ControlFile::parse(&bytes)?, bytes))
    };
    (1..CONTROL_READ_ATTEMPTS).fold(attempt(), |result, _| result.or_else(|_| attempt()))
}

impl Database {
    /// The error is the reason why the log of the database at `path` cannot be replayed.
    pub fn open(root: &Path, path: &str) -> Result<Database, String> {
        let dir = open_path(root, path).map_err(|e| format!("cannot open its directory: {e}"))?;
        let open = |name: &str| at::open_dir(dir.as_fd(), name.as_ref());
        let global_dir = open("global").map_err(|e| format!("cannot open its directory global: {e}"))?;
        let (control, _) = read_control(&global_dir)?;
        if ["standby.signal", "recovery.signal", "backup_label"]
            .iter()
            .any(|name| has_entry(&dir, name))
        {
            return Err(STANDBY.into());
        } else if open("pg_tblspc").is_ok_and(|links| entries(&links).next().is_some()) {
            return Err("it has tablespaces".into());
        }
        Ok(Database {
            control,
            global_dir,
            wal_dir: open("pg_wal").map_err(|_| "its pg_wal is outside the data directory")?,
            open_segment: None,
        })
    }

    pub fn current_control(&self) -> Result<ControlFile, String> {
        Ok(read_control(&self.global_dir)?.0)
    }

    /// See [`ControlFile::mark_running`]. No server may be using the directory.
    pub fn mark_running(&self) -> Result<(), String> {
        let (control, mut bytes) = read_control(&self.global_dir)?;
        control.mark_running(&mut bytes);
        open_file(&self.global_dir, "pg_control", OFlag::O_WRONLY)
            .and_then(|file| file.write_all_at(&bytes, 0))
            .map_err(|e| format!("cannot write its file pg_control: {e}"))
    }

    /// Returns the cursor before the record of the last checkpoint.
    pub fn checkpoint_cursor(&self) -> WalCursor {
        WalCursor {
            position: self.control.checkpoint,
            record: None,
        }
    }

    /// Passes each record after `cursor` and its bytes to `visit`, and advances `cursor` past those that it accepts.
    pub fn scan<B>(
        &mut self,
        cursor: &mut WalCursor,
        mut visit: impl FnMut(&WalRecord, &[u8]) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, String> {
        let mut size = FIRST_READ_BYTES;
        loop {
            let bytes = self
                .read(cursor.position, size)
                .map_err(|e| format!("cannot read its pg_wal: {e}"))?;
            let mut offset = 0;
            loop {
                let record = match read_record(&bytes[offset..], cursor, self.control.segment_bytes) {
                    Ok(record) => record,
                    Err(NoRecord::Truncated) if bytes.len() == size => break,
                    Err(_) => return Ok(ControlFlow::Continue(())),
                };
                if let ControlFlow::Break(reason) = visit(&record, &bytes[offset..][..record.length]) {
                    return Ok(ControlFlow::Break(reason));
                }
                (*cursor, offset) = (record.end, offset + record.length);
                if record.kind == RecordKind::Switch {
                    break;
                }
            }
            if offset == 0 && size >= MAX_RECORD_BYTES {
                return Err("its log has a record of more than 64 MiB".into());
            } else if offset == 0 || size < LARGE_READ_BYTES {
                size *= 2;
            }
        }
    }

    /// Returns fewer bytes if a segment is missing.
    fn read(&mut self, position: u64, size: usize) -> io::Result<Vec<u8>> {
        let (mut bytes, mut length, segment_bytes) = (vec![0; size], 0, self.control.segment_bytes);
        while length < size {
            let offset = (position + length as u64) % segment_bytes;
            let Some(file) = self.segment(position + length as u64 - offset) else {
                break;
            };
            let count = (size - length).min((segment_bytes - offset) as usize);
            match file.read_at(&mut bytes[length..][..count], offset)? {
                0 => break,
                count => length += count,
            }
        }
        bytes.truncate(length);
        Ok(bytes)
    }

    fn segment(&mut self, start: u64) -> Option<&File> {
        let (control, wal_dir) = (&self.control, &self.wal_dir);
        let open = |name: String| {
            let (file, mut header) = (
                open_file(wal_dir, &name, OFlag::O_RDONLY).ok()?,
                [0; SEGMENT_HEADER_BYTES],
            );
            file.read_exact_at(&mut header, 0).ok()?;
            control.is_segment(&header, start).then_some(file)
        };
        let is_open = self.open_segment.as_ref().is_some_and(|(open, _)| *open == start);
        // A checkpoint renames the earlier segments for reuse. Their content stays until the log reaches the new name.
        let may_be_renamed = !is_open && start + control.segment_bytes <= control.checkpoint;
        let find_renamed = || {
            may_be_renamed.then(|| {
                entries(wal_dir)
                    .take(MAX_SEGMENTS)
                    .filter_map(name_of)
                    .find_map(open)
            })?
        };
        match open(control.segment_name(start)).or_else(find_renamed) {
            Some(file) => self.open_segment = Some((start, file)),
            None if is_open => {}
            None => return None,
        }
        self.open_segment.as_ref().map(|(_, file)| file)
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn a_database_is_found_behind_any_number_of_other_entries() {
        for count in [100, MAX_POLLED_ENTRIES + 1] {
            let root = TestTempDir::new();
            for number in 0..count {
                fs::create_dir_all(root.0.join(format!("files/{number}"))).unwrap();
            }
            let last = fs::read_dir(root.0.join("files")).unwrap().last().unwrap();
            let data = last.unwrap().path().join("data");
            fs::create_dir(&data).unwrap();
            for name in ["PG_VERSION", "postmaster.opts"] {
                fs::write(data.join(name), "").unwrap();
            }
            // The database has no other files, so the search reports it as excluded.
            let is_found = |known| DatabaseSearch::run(&root.0, known).excluded.contains_key("files");
            let (none, known) = (BTreeSet::new(), all_data_dirs(&root.0));
            assert_eq!(is_found(&none), count <= MAX_POLLED_ENTRIES);
            assert!(is_found(&known));
            fs::remove_dir_all(&data).unwrap();
            assert!(!is_found(&known));
        }
    }
}
