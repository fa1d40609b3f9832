//! The process that reads an application's log every second, and uploads it to each destination every 30 seconds.
//!
//! It never holds a database back. If it falls behind, or its disk space runs out, the log gets a gap, and the daemon
//! takes a new base. Each upload has a thread that waits for restic, so a stalled destination delays nothing else.

use std::collections::BTreeMap;
use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use sys::fs::{lock, remove_tree, space};
use sys::time::UnixTime;
use verwalter_model::application::data::{DataRelease, DataStatus};
use verwalter_model::distribution::accept::DiskSpaceReserve;

use super::catalog::LogBatch;
use super::database::DatabaseSearch;
use super::reader::LogReader;
use super::spool::{LogSpool, SpooledBatch};
use super::state::{FollowerState, LogCopy, RuntimeFile};
use super::storage::{LogRetention, LogStorage, LogUpload, UploadOutcome};
use crate::backups::settings::BackupSettings;
use crate::backups::state::{BackupState, runtime_file};
use crate::host::data_directory::{self, DataDirectory, io_error};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the reader is behind.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);
/// The next poll follows within a second.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(29);
pub(super) const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(15);
const FULL_RETRY_DELAY: Duration = Duration::from_secs(600);
/// The time for the last uploads after a move, or after the log was turned off.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_SPOOL_BYTES: u64 = 1 << 30;
/// Each upload adds a snapshot and an index file, which slow restic down.
const UPLOADS_PER_PRUNE: u32 = 120;
const UPLOADS_PER_SPACE_CHECK: u32 = 20;

/// Stops the threads' restic processes.
static IS_EXITING: AtomicBool = AtomicBool::new(false);

struct Follower {
    directory: DataDirectory,
    status: DataStatus,
    reserve: DiskSpaceReserve,
    state: FollowerState,
    reader: Option<LogReader>,
    spool: LogSpool,
    transfers: BTreeMap<String, JoinHandle<TransferResult>>,
    retry_at: BTreeMap<String, Instant>,
    searched_at: Instant,
    sealed_at: Instant,
    /// The chunks of the open batch before this number are due for an upload.
    due_end: u64,
    /// Whether a command or a new release needs a chunk even if the databases are idle.
    owes_chunk: bool,
}

enum TransferResult {
    Upload(LogBatch, Result<UploadOutcome, String>),
    Prune(Result<(), String>),
}

pub fn spool_dir(directory: &DataDirectory) -> PathBuf {
    directory.work_dir.join("log")
}

/// Runs until the daemon exits or withdraws the task.
pub fn run(directory: DataDirectory, status: DataStatus, reserve: DiskSpaceReserve) -> Result<(), String> {
    let (application, daemon) = (directory.application.clone(), parent_id());
    let path = runtime_file(&application, "log.lock")?;
    let _lock = lock(&path, true, true).map_err(io_error("lock", &path))?;
    let mut follower = Follower::resume(directory, status, reserve)?;
    let (mut result, mut withdrawn_at) = (Ok(()), None);
    while result.is_ok() && parent_id() == daemon {
        let is_behind = match RuntimeFile::Task.read(&application) {
            Some(status) => {
                (follower.status, withdrawn_at) = (status, None);
                follower.read()
            }
            None => {
                follower.end_chain(None);
                let since = *withdrawn_at.get_or_insert_with(Instant::now);
                if follower.spool.batches.is_empty() || since.elapsed() > DRAIN_TIMEOUT {
                    break;
                }
                false
            }
        };
        result = follower.transfer().and_then(|()| follower.save());
        thread::sleep(if is_behind {
            CATCH_UP_INTERVAL
        } else {
            POLL_INTERVAL
        });
    }
    IS_EXITING.store(true, Ordering::Relaxed);
    follower
        .transfers
        .into_values()
        .for_each(|transfer| drop(transfer.join()));
    if withdrawn_at.is_some() {
        RuntimeFile::State.remove(&application);
        remove_tree(&follower.spool.dir).map_err(io_error("remove", &follower.spool.dir))?;
    }
    result
}

impl Follower {
    fn resume(
        directory: DataDirectory,
        status: DataStatus,
        reserve: DiskSpaceReserve,
    ) -> Result<Follower, String> {
        directory.create_work_dir()?;
        let (mut state, spool) = (
            FollowerState::load(&directory.application),
            LogSpool::open(spool_dir(&directory))?,
        );
        // The previous process may have written a chunk without recording it.
        let chain = state.chain.take().filter(|chain| {
            let mut batches = spool.batches.iter().map(|spooled| &spooled.batch);
            let own = batches.rfind(|batch| batch.chain == chain.batch.chain);
            own.map_or(chain.batch.first == chain.batch.end, |batch| {
                batch.end == chain.batch.end
            })
        });
        Ok(Follower {
            due_end: chain.as_ref().map_or(0, |chain| chain.batch.end),
            reader: chain.map(LogReader::resume),
            directory,
            status,
            reserve,
            state,
            spool,
            transfers: BTreeMap::new(),
            retry_at: BTreeMap::new(),
            searched_at: Instant::now(),
            sealed_at: Instant::now(),
            owes_chunk: false,
        })
    }

    fn save(&mut self) -> Result<(), String> {
        self.state.chain = self.reader.as_ref().map(|reader| reader.chain.clone());
        RuntimeFile::State.write(&self.directory.application, &self.state)
    }

    /// Returns whether more records are waiting.
    fn read(&mut self) -> bool {
        let result = self.require_space().and_then(|()| self.poll());
        result.unwrap_or_else(|reason| {
            self.end_chain(Some(reason));
            false
        })
    }

    fn poll(&mut self) -> Result<bool, String> {
        let (application, root) = (&self.directory.application, &self.directory.path);
        let release = DataRelease {
            version: self.status.release.clone(),
            commit: self.status.commit.clone(),
            data_stores: self.status.data_stores.clone(),
            is_migrating: self.status.is_migrating,
        };
        let generation = self
            .reader
            .as_ref()
            .map_or(self.status.generation, |reader| reader.chain.generation);
        if data_directory::generation(root) != generation {
            return Err("the data is being replaced".into());
        }
        if self.reader.is_none() || self.searched_at.elapsed() > SEARCH_INTERVAL {
            let databases =
                DatabaseSearch::run(root, &BackupState::load(&self.directory).databases).databases;
            self.searched_at = Instant::now();
            match &self.reader {
                Some(reader) if reader.chain.base().databases == databases => {}
                Some(_) => return Err("the set of databases has changed".into()),
                None if databases.is_empty() => return Err("no database can be followed".into()),
                None => self.reader = Some(LogReader::start(root, &databases, release.clone())?),
            }
        }
        let Some(reader) = &mut self.reader else {
            return Ok(false);
        };
        self.state.error = None;
        if reader.chain.batch.release != release {
            reader.change_release(release, &mut self.spool)?;
            self.owes_chunk = true;
        }
        let is_complete = reader.poll(root, &mut self.spool)?;
        if RuntimeFile::FlushRequest
            .read::<UnixTime>(application)
            .is_some_and(|time| time <= reader.read_until)
        {
            RuntimeFile::FlushRequest.remove(application);
            self.owes_chunk = true;
        }
        let has_news = reader.has_pending_records() || reader.chain.batch.end > self.due_end;
        let is_due = has_news && self.sealed_at.elapsed() >= UPLOAD_INTERVAL;
        if is_due || is_complete && (self.owes_chunk || reader.chain.batch.end == 0) {
            reader.seal(&mut self.spool)?;
            (self.due_end, self.sealed_at) = (reader.chain.batch.end, Instant::now());
            self.owes_chunk &= !is_complete;
        }
        Ok(!is_complete)
    }

    /// Stores the records that were read. `error` is the reason for the gap.
    fn end_chain(&mut self, error: Option<String>) {
        let application = &self.directory.application;
        if let Some(reason) = error.as_ref().filter(|_| error != self.state.error) {
            common::report!("log of {application}: {reason}");
        }
        if let Some(mut reader) = self.reader.take().filter(|_| self.has_space())
            && let Err(reason) = reader.seal(&mut self.spool)
        {
            common::report!("log of {}: {reason}", self.directory.application);
        }
        self.state.error = error;
    }

    /// The spool stops before it takes the space of a snapshot or of a release's images.
    fn has_space(&self) -> bool {
        let reserved = |size| self.reserve.bytes_for(size) + self.reserve.headroom_for(size) / 4;
        self.spool.bytes() <= MAX_SPOOL_BYTES
            && space(&self.spool.dir).is_ok_and(|disk| disk.available > reserved(disk.size))
    }

    /// Deletes the oldest batches as far as necessary. A destination that lacks them gets a gap.
    fn require_space(&mut self) -> Result<(), String> {
        while !self.has_space() {
            let (count, oldest) = (self.spool.batches.len(), self.spool.batches.first().cloned());
            self.spool
                .remove(|spooled| oldest.as_ref().is_some_and(|oldest| oldest.dir == spooled.dir));
            if self.spool.batches.len() == count || oldest.is_some_and(|oldest| self.is_open(&oldest.batch)) {
                self.reader = None;
                return Err(format!(
                    "the disk of {} is too full; free some space",
                    self.status.node
                ));
            }
        }
        Ok(())
    }

    fn is_open(&self, batch: &LogBatch) -> bool {
        self.reader
            .as_ref()
            .is_some_and(|reader| reader.chain.batch.name() == batch.name())
    }

    /// Records the finished transfers, starts the due ones, and deletes the batches that every destination has.
    fn transfer(&mut self) -> Result<(), String> {
        let settings = BackupSettings::load()?;
        let mut previous = std::mem::take(&mut self.state.copies);
        for name in settings.destinations(&self.status.node) {
            let identity = settings.identity(&name);
            let mut copy = previous.remove(&name).unwrap_or_default();
            if self.transfers.get(&name).is_none_or(JoinHandle::is_finished) {
                if let Some(transfer) = self.transfers.remove(&name) {
                    self.record(
                        &name,
                        &mut copy,
                        transfer.join().map_err(|_| "a transfer has crashed")?,
                    );
                }
                if copy.identity != identity {
                    copy = LogCopy {
                        identity,
                        ..LogCopy::default()
                    };
                } else if RuntimeFile::Removal(&name).remove(&self.directory.application) {
                    copy.forget_uploads();
                }
                self.start_transfer(&settings, &name, &copy)?;
            }
            let open = self.reader.as_ref().map(|reader| &reader.chain.batch);
            if let Some(batch) = open.filter(|batch| batch.chain == copy.chain && batch.end == copy.end) {
                copy.complete_until = batch.time;
            }
            copy.uploads.retain(|batch, _| {
                self.spool
                    .batches
                    .iter()
                    .any(|spooled| spooled.batch.name() == *batch)
            });
            self.state.copies.insert(name, copy);
        }
        let open = self.reader.as_ref().map(|reader| reader.chain.batch.name());
        self.spool.remove(|spooled| {
            let mut copies = self.state.copies.values();
            open != Some(spooled.batch.name()) && copies.all(|copy| copy.is_full || copy.has(&spooled.batch))
        });
        Ok(())
    }

    fn start_transfer(
        &mut self,
        settings: &BackupSettings,
        name: &str,
        copy: &LogCopy,
    ) -> Result<(), String> {
        if self.retry_at.get(name).is_some_and(|time| Instant::now() < *time) {
            return Ok(());
        }
        let is_due = |spooled: &&SpooledBatch| {
            let end = copy
                .uploads
                .get(&spooled.batch.name())
                .map_or(spooled.batch.first, |(end, _)| *end);
            end < spooled.batch.end && (end < self.due_end || !self.is_open(&spooled.batch))
        };
        let upload = self.spool.batches.iter().find(is_due).map(|spooled| {
            let earlier = copy
                .uploads
                .get(&spooled.batch.name())
                .filter(|_| copy.error.is_none());
            let checks_space =
                earlier.is_none() || copy.uploads_since_prune.is_multiple_of(UPLOADS_PER_SPACE_CHECK);
            LogUpload {
                spooled: spooled.clone(),
                parent: earlier.map(|(_, snapshot)| snapshot.clone()),
                reserve: checks_space.then_some(self.reserve),
            }
        });
        // A destination that is always behind must still be pruned.
        let limit = UPLOADS_PER_PRUNE * if upload.is_some() { 2 } else { 1 };
        let upload = upload.filter(|_| copy.uploads_since_prune < limit);
        if upload.is_none() && copy.uploads_since_prune < limit {
            return Ok(());
        }
        let storage = LogStorage::open(settings, &self.directory, name)?;
        let retention = LogRetention::Recent(self.status.backup.retention().recent_period());
        let transfer = thread::Builder::new().spawn(move || {
            sys::inheritance::lower_priority();
            let mut check = || match IS_EXITING.load(Ordering::Relaxed) {
                true => Err("the follower has stopped".to_string()),
                false => Ok(()),
            };
            match upload {
                Some(upload) => {
                    let outcome = storage.upload(&upload, &mut check);
                    TransferResult::Upload(upload.spooled.batch, outcome)
                }
                None => TransferResult::Prune(storage.prune_routinely(retention, &mut check)),
            }
        });
        self.transfers.insert(
            name.into(),
            transfer.map_err(|e| format!("cannot start a thread: {e}"))?,
        );
        Ok(())
    }

    fn record(&mut self, name: &str, copy: &mut LogCopy, result: TransferResult) {
        let (reason, delay) = match result {
            TransferResult::Prune(result) => {
                (copy.uploads_since_prune, copy.prune_error) = (0, result.err());
                return;
            }
            TransferResult::Upload(batch, Ok(UploadOutcome::Stored { snapshot, is_first })) => {
                if is_first {
                    copy.forget_uploads();
                }
                return copy.add_upload(&batch, snapshot);
            }
            TransferResult::Upload(_, Ok(UploadOutcome::Full)) => {
                copy.is_full = true;
                copy.forget_uploads();
                (
                    "the backups need the rest of its disk; free some space".into(),
                    FULL_RETRY_DELAY,
                )
            }
            TransferResult::Upload(_, Err(reason)) => (reason, RETRY_DELAY),
        };
        if copy.error.as_ref() != Some(&reason) {
            common::report!(
                "log of {}: cannot store it on {name}: {reason}",
                self.directory.application
            );
        }
        copy.error = Some(reason);
        self.retry_at.insert(name.into(), Instant::now() + delay);
    }
}
