//! The batches on the data node's disk, in `.APP/log`. A batch stays until it is complete and stored everywhere.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use sys::fs::{remove_tree, replace};

use super::catalog::LogBatch;
use super::chunk::ChunkHeader;
use crate::host::data_directory::io_error;
use crate::host::files::create_dirs;

pub struct LogSpool {
    pub dir: PathBuf,
    /// Oldest first.
    pub batches: Vec<SpooledBatch>,
}

#[derive(Clone)]
pub struct SpooledBatch {
    pub batch: LogBatch,
    pub dir: PathBuf,
    pub bytes: u64,
}

pub fn chunk_name(number: u64) -> String {
    format!("{number:010}")
}

fn sorted_entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.sort();
    paths
}

impl SpooledBatch {
    fn load(dir: &Path) -> Option<SpooledBatch> {
        let (chunks, mut line) = (sorted_entries(dir), Vec::new());
        BufReader::new(File::open(chunks.last()?).ok()?)
            .read_until(b'\n', &mut line)
            .ok()?;
        Some(SpooledBatch {
            batch: ChunkHeader::parse(&line)?.0.batch,
            dir: dir.into(),
            bytes: chunks.iter().flat_map(fs::metadata).map(|file| file.len()).sum(),
        })
    }
}

impl LogSpool {
    /// Deletes the leftovers of an interrupted write.
    pub fn open(dir: PathBuf) -> Result<LogSpool, String> {
        create_dirs(&dir, 0o700).map_err(io_error("create", &dir))?;
        let mut batches = Vec::new();
        for path in sorted_entries(&dir) {
            match SpooledBatch::load(&path) {
                Some(batch) => batches.push(batch),
                None => remove_tree(&path).map_err(io_error("remove", &path))?,
            }
        }
        Ok(LogSpool { dir, batches })
    }

    pub fn bytes(&self) -> u64 {
        self.batches.iter().map(|spooled| spooled.bytes).sum()
    }

    /// Adds the last chunk of `batch`, and returns the size of the whole batch.
    pub fn add(&mut self, batch: LogBatch, chunk: &[u8]) -> Result<u64, String> {
        // restic may be reading the batch's directory, so the temporary file is elsewhere.
        let (dir, temporary) = (self.dir.join(batch.name()), self.dir.join("chunk"));
        let write = || -> io::Result<()> {
            replace(&temporary, chunk, 0o600)?;
            create_dirs(&dir, 0o700)?;
            fs::rename(&temporary, dir.join(chunk_name(batch.end - 1)))
        };
        write().map_err(io_error("write to", &dir))?;
        let earlier = self
            .batches
            .pop_if(|last| last.dir == dir)
            .map_or(0, |last| last.bytes);
        let bytes = earlier + chunk.len() as u64;
        self.batches.push(SpooledBatch { batch, dir, bytes });
        Ok(bytes)
    }

    /// A batch that cannot be deleted stays in the list, so that its space is counted.
    pub fn remove(&mut self, mut is_removed: impl FnMut(&SpooledBatch) -> bool) {
        self.batches
            .retain(|spooled| !is_removed(spooled) || remove_tree(&spooled.dir).is_err());
    }
}
