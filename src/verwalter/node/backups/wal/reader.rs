//! Copies the new records of an application's databases into chunks. It only reads the databases' files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::ops::ControlFlow;
use std::path::Path;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::data::DataRelease;

use super::catalog::{LogBase, LogBatch};
use super::chunk::{ChunkHeader, ChunkSection};
use super::database::Database;
use super::format::{MINIMAL_LEVEL, RecordKind, WalCursor};
use super::spool::LogSpool;
use crate::backups::run::random_id;
use crate::host::data_directory;

const MAX_CHUNK_BYTES: usize = 8 << 20;
/// The open batch stays on the disk, and a restore runs restic once for each batch.
const MAX_BATCH_BYTES: u64 = 128 << 20;
const MAX_BATCH_CHUNKS: u64 = 120;
const MAX_CHECKPOINTS: usize = 1000;

/// A chain, up to the end of its last chunk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LogChain {
    pub generation: u64,
    pub volumes: BTreeSet<String>,
    /// The batch that gets the next chunk. Its time also advances while the databases are idle.
    pub batch: LogBatch,
    databases: BTreeMap<String, DatabasePosition>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct DatabasePosition {
    system_id: u64,
    timeline: u32,
    cursor: WalCursor,
    /// The checkpoint records that were read, starting with the last one that `pg_control` has named. If it names any
    /// other, the server has written records that this chain lacks.
    checkpoints: Vec<u64>,
}

/// The records that are in no chunk yet.
struct PendingLog {
    end: DatabasePosition,
    bytes: Vec<u8>,
    open_segment: Option<(u64, File)>,
}

pub struct LogReader {
    pub chain: LogChain,
    pending: BTreeMap<String, PendingLog>,
    /// The chunks and `pending` have every transaction that was acknowledged by this time.
    pub read_until: UnixTime,
}

impl LogChain {
    pub fn base(&self) -> LogBase {
        LogBase {
            chain: self.batch.chain.clone(),
            batch: self.batch.first,
            databases: self.databases.keys().cloned().collect(),
        }
    }
}

impl DatabasePosition {
    fn at_end_of(database: &mut Database) -> Result<DatabasePosition, String> {
        let (mut cursor, mut checkpoints) = (database.checkpoint_cursor(), Vec::new());
        let _: ControlFlow<()> = database.scan(&mut cursor, |record, _| {
            checkpoints.extend((record.kind == RecordKind::Checkpoint).then_some(record.start));
            ControlFlow::Continue(())
        })?;
        if checkpoints.is_empty() {
            return Err("its log lacks the last checkpoint".into());
        }
        Ok(DatabasePosition {
            system_id: database.control.system_id,
            timeline: database.control.timeline,
            cursor,
            checkpoints,
        })
    }
}

impl PendingLog {
    /// Returns whether it has reached the end of the log.
    fn read(&mut self, mut database: Database) -> Result<bool, String> {
        let (end, control) = (&mut self.end, database.control);
        if (control.system_id, control.timeline) != (end.system_id, end.timeline) {
            return Err("it was replaced, or has a new timeline".into());
        }
        database.open_segment = self.open_segment.take();
        let outcome = database.scan(&mut end.cursor, |record, bytes| {
            if record.kind == RecordKind::MinimalLevel {
                return ControlFlow::Break(Err(MINIMAL_LEVEL));
            } else if self.bytes.len() >= MAX_CHUNK_BYTES {
                return ControlFlow::Break(Ok(false));
            }
            end.checkpoints
                .extend((record.kind == RecordKind::Checkpoint).then_some(record.start));
            self.bytes.extend_from_slice(bytes);
            ControlFlow::Continue(())
        })?;
        self.open_segment = database.open_segment.take();
        end.checkpoints
            .drain(..end.checkpoints.len().saturating_sub(MAX_CHECKPOINTS));
        if let ControlFlow::Break(result) = outcome {
            return Ok(result?);
        } else if !end.checkpoints.contains(&control.checkpoint) {
            return Err("its log was reused or replaced before it could be read".into());
        }
        end.checkpoints.retain(|position| *position >= control.checkpoint);
        // A checkpoint during the scan may have removed a segment, which looks like the end of the log.
        Ok(end.checkpoints.contains(&database.current_control()?.checkpoint))
    }
}

impl LogReader {
    /// Starts a chain at the current end of each database's log. `root` has one directory per volume.
    pub fn start(
        root: &Path,
        databases: &BTreeSet<String>,
        release: DataRelease,
    ) -> Result<LogReader, String> {
        let (time, generation) = (UnixTime::now(), data_directory::generation(root));
        let find_end = |path: &String| {
            let end = Database::open(root, path)
                .and_then(|mut database| DatabasePosition::at_end_of(&mut database));
            Ok::<_, String>((
                path.clone(),
                end.map_err(|reason| format!("cannot follow {path}: {reason}"))?,
            ))
        };
        Ok(LogReader::resume(LogChain {
            generation,
            volumes: data_directory::volumes(root),
            databases: databases.iter().map(find_end).collect::<Result<_, _>>()?,
            batch: LogBatch {
                chain: format!("{}-{}", time.as_millis(), random_id()?),
                first: 0,
                end: 0,
                time,
                release,
            },
        }))
    }

    /// `chain` must be from this boot, because a power cut can undo records that were already read.
    pub fn resume(chain: LogChain) -> LogReader {
        let pending = chain.databases.iter().map(|(path, end)| {
            let log = PendingLog {
                end: end.clone(),
                bytes: Vec::new(),
                open_segment: None,
            };
            (path.clone(), log)
        });
        LogReader {
            pending: pending.collect(),
            read_until: chain.batch.time,
            chain,
        }
    }

    pub fn has_pending_records(&self) -> bool {
        self.pending.values().any(|log| !log.bytes.is_empty())
    }

    /// Reads new records, and returns whether it has reached the end of all logs. An error ends the chain.
    pub fn poll(&mut self, root: &Path, spool: &mut LogSpool) -> Result<bool, String> {
        let (started_at, mut is_complete) = (UnixTime::now(), true);
        if started_at < self.read_until {
            return Err("the clock has jumped back".into());
        }
        for (path, log) in &mut self.pending {
            let result = Database::open(root, path).and_then(|database| log.read(database));
            is_complete &= result.map_err(|reason| format!("cannot follow {path}: {reason}"))?;
        }
        if data_directory::generation(root) != self.chain.generation
            || data_directory::volumes(root) != self.chain.volumes
        {
            return Err("the volumes have changed".into());
        }
        if is_complete {
            self.read_until = started_at;
        }
        if !self.has_pending_records() {
            self.chain.batch.time = self.read_until;
        } else if self
            .pending
            .values()
            .any(|log| log.bytes.len() >= MAX_CHUNK_BYTES)
        {
            self.seal(spool)?;
        }
        Ok(is_complete)
    }

    /// Writes the pending records as the next chunk. Without records, the chunk proves that the databases were idle.
    pub fn seal(&mut self, spool: &mut LogSpool) -> Result<(), String> {
        let batch = LogBatch {
            end: self.chain.batch.end + 1,
            time: self.read_until,
            ..self.chain.batch.clone()
        };
        let sections = self.chain.databases.iter().zip(self.pending.values());
        let sections = sections.map(|((path, start), log)| ChunkSection {
            database: path.clone(),
            start: start.cursor,
            bytes: log.bytes.len(),
        });
        let header = ChunkHeader {
            batch: batch.clone(),
            sections: sections.collect(),
        };
        let mut chunk = format!("{}\n", serde_json::json!(header)).into_bytes();
        self.pending
            .values()
            .for_each(|log| chunk.extend_from_slice(&log.bytes));
        let batch_bytes = spool.add(batch.clone(), &chunk)?;
        for (start, log) in self.chain.databases.values_mut().zip(self.pending.values_mut()) {
            (*start, log.bytes) = (log.end.clone(), Vec::new());
        }
        let is_full = batch_bytes >= MAX_BATCH_BYTES || batch.end - batch.first >= MAX_BATCH_CHUNKS;
        self.chain.batch = LogBatch {
            first: if is_full { batch.end } else { batch.first },
            ..batch
        };
        Ok(())
    }

    /// Ends the batch of the previous release. The next chunk starts one of `release`.
    pub fn change_release(&mut self, release: DataRelease, spool: &mut LogSpool) -> Result<(), String> {
        self.seal(spool)?;
        (self.chain.batch.first, self.chain.batch.release) = (self.chain.batch.end, release);
        Ok(())
    }
}
