//! Adds the stored log to the `pg_wal` of an unpacked base, for PostgreSQL to replay at its next start.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io;
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, PermissionsExt, fchown};
use std::path::Path;

use nix::fcntl::OFlag;
use sys::at;
use sys::time::UnixTime;

use super::catalog::LogBatch;
use super::chunk::{ChunkHeader, LogSelection};
use super::database::{Database, open_file};
use super::spool::chunk_name;
use crate::host::data_directory::io_error;

const ZERO_BLOCK_BYTES: usize = 1 << 20;

pub struct LogReplay {
    databases: BTreeMap<String, DatabaseReplay>,
    time: UnixTime,
    /// The time up to which the added chunks are complete.
    pub reached: UnixTime,
}

struct DatabaseReplay {
    database: Database,
    selection: LogSelection,
    base_end: u64,
    /// The start of each segment that has received records.
    written: BTreeSet<u64>,
}

/// A database that has log to replay.
pub struct ReplayTarget {
    pub path: String,
    base_checkpoint: u64,
    end: u64,
    /// The changed files in `pg_wal`, relative to the directory of the volumes.
    pub segments: Vec<String>,
}

#[derive(Debug, PartialEq)]
pub enum ReplayProgress {
    NotStarted,
    Running,
    Reached,
    EndedEarly,
}

impl LogReplay {
    /// `root` has the volumes of the base, or at least `pg_control` and `pg_wal` of its `databases`.
    pub fn open<'a>(
        root: &Path,
        databases: impl Iterator<Item = &'a String>,
        time: UnixTime,
    ) -> Result<LogReplay, String> {
        let open = |path: &String| {
            let mut database = Database::open(root, path)?;
            let mut cursor = database.checkpoint_cursor();
            let _: ControlFlow<()> = database.scan(&mut cursor, |_, _| ControlFlow::Continue(()))?;
            Ok::<_, String>(DatabaseReplay {
                selection: LogSelection::new(cursor, time, database.control.segment_bytes),
                database,
                base_end: cursor.position,
                written: BTreeSet::new(),
            })
        };
        let opened = databases.map(|path| {
            Ok((
                path.clone(),
                open(path).map_err(|reason| format!("{path}: {reason}"))?,
            ))
        });
        Ok(LogReplay {
            databases: opened.collect::<Result<_, String>>()?,
            time,
            reached: UnixTime::ZERO,
        })
    }

    /// Adds the chunks of the next batch, which are in `dir`.
    pub fn add_batch(&mut self, batch: &LogBatch, dir: &Path) -> Result<(), String> {
        for number in batch.first..batch.end {
            if self.reached >= self.time {
                break;
            }
            let path = dir.join(chunk_name(number));
            let chunk = fs::read(&path).map_err(io_error("read", &path))?;
            let damaged = || format!("chunk {number} of the log is damaged");
            let (header, mut rest) = ChunkHeader::parse(&chunk).ok_or_else(damaged)?;
            for section in header.sections {
                let (bytes, tail) = rest.split_at_checked(section.bytes).ok_or_else(damaged)?;
                if let Some(replay) = self.databases.get_mut(&section.database) {
                    let parts = replay.selection.add(section.start, bytes);
                    for (position, part) in
                        parts.map_err(|reason| format!("{}: {reason}", section.database))?
                    {
                        replay
                            .write(position, part)
                            .map_err(|e| format!("cannot write the log of {}: {e}", section.database))?;
                    }
                }
                rest = tail;
            }
            self.reached = header.batch.time;
        }
        Ok(())
    }

    /// Fails unless the log has continued the base of every database up to the time.
    pub fn finish(self) -> Result<Vec<ReplayTarget>, String> {
        if self.reached < self.time {
            return Err("the log ends before the requested time".into());
        }
        let mut targets = Vec::new();
        for (path, mut replay) in self.databases {
            let end = replay
                .selection
                .end()
                .map_err(|reason| format!("{path}: {reason}"))?;
            if !replay.written.is_empty() {
                replay
                    .cut(end.unwrap_or(replay.base_end))
                    .map_err(|e| format!("cannot write the log of {path}: {e}"))?;
            }
            let Some(end) = end else { continue };
            replay.database.mark_running()?;
            let control = replay.database.control;
            let segments = replay
                .written
                .iter()
                .map(|start| format!("{path}/pg_wal/{}", control.segment_name(*start)));
            targets.push(ReplayTarget {
                segments: segments.collect(),
                path,
                base_checkpoint: control.checkpoint,
                end,
            });
        }
        Ok(targets)
    }
}

impl DatabaseReplay {
    fn open_segment(&mut self, start: u64) -> io::Result<File> {
        let (control, dir) = (&self.database.control, &self.database.wal_dir);
        let file = open_file(
            dir,
            &control.segment_name(start),
            OFlag::O_WRONLY | OFlag::O_CREAT,
        )?;
        if self.written.insert(start) {
            let owner = at::fstat(dir.as_fd())?;
            fchown(&file, Some(owner.uid), Some(owner.gid))?;
            file.set_permissions(Permissions::from_mode(owner.permissions() & 0o660))?;
            file.set_len(control.segment_bytes)?;
        }
        Ok(file)
    }

    fn write(&mut self, mut position: u64, mut bytes: &[u8]) -> io::Result<()> {
        let segment_bytes = self.database.control.segment_bytes;
        while !bytes.is_empty() {
            let offset = position % segment_bytes;
            let (part, rest) = bytes.split_at(bytes.len().min((segment_bytes - offset) as usize));
            self.open_segment(position - offset)?.write_all_at(part, offset)?;
            (position, bytes) = (position + part.len() as u64, rest);
        }
        Ok(())
    }

    /// Removes the records after `end`.
    fn cut(&mut self, end: u64) -> io::Result<()> {
        let control = self.database.control;
        let (segment_end, zeros) = (
            (end + 1).next_multiple_of(control.segment_bytes),
            vec![0; ZERO_BLOCK_BYTES],
        );
        for position in (end..segment_end).step_by(ZERO_BLOCK_BYTES) {
            self.write(
                position,
                &zeros[..ZERO_BLOCK_BYTES.min((segment_end - position) as usize)],
            )?;
        }
        for start in self.written.split_off(&segment_end) {
            at::unlink(
                self.database.wal_dir.as_fd(),
                control.segment_name(start).as_ref(),
            )?;
        }
        Ok(())
    }
}

impl ReplayTarget {
    /// A recovery ends with a checkpoint right after the last record that it has read.
    pub fn progress(&self, root: &Path) -> ReplayProgress {
        match Database::open(root, &self.path).map(|database| database.control) {
            Ok(control) if control.is_in_production && control.checkpoint == self.base_checkpoint => {
                ReplayProgress::NotStarted
            }
            Ok(control) if control.is_in_production || control.is_shut_down => {
                match control.checkpoint >= self.end {
                    true => ReplayProgress::Reached,
                    false => ReplayProgress::EndedEarly,
                }
            }
            _ => ReplayProgress::Running,
        }
    }

    /// Returns an upper bound of the bytes that PostgreSQL replays after the base's checkpoint.
    pub fn bytes(&self) -> u64 {
        self.end.saturating_sub(self.base_checkpoint)
    }
}
