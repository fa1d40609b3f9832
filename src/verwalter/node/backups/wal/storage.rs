//! The log's restic repository on one destination.
//!
//! The log yields to the backups. On a node with little space, only the log after the newest backup stays. All of it
//! goes if the next backup might not fit.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use sys::deadline;
use sys::fs::lock;
use sys::time::UnixTime;
use verwalter_model::distribution::accept::DiskSpaceReserve;

use super::catalog::{LogBatch, LogCatalog};
use super::spool::SpooledBatch;
use super::state::RuntimeFile;
use crate::backups::catalog::list_snapshots;
use crate::backups::child::{ProgressCheck, WatchedChild, time_limit};
use crate::backups::lock::BackupLock;
use crate::backups::repository::{QUERY_TIMEOUT, ResticRepository};
use crate::backups::restic_error::ResticError;
use crate::backups::settings::BackupSettings;
use crate::backups::space::SPARE_BACKUPS;
use crate::backups::state::{BackupState, runtime_file};
use crate::host::data_directory::DataDirectory;

/// A slower upload counts as stalled.
const MIN_BYTES_PER_SEC: u64 = 100_000;
const PRUNE_TIMEOUT: Duration = Duration::from_secs(1800);
/// restic needs about 100 MB, so the applications of a node take turns, unless an upload lasts longer than this.
const TURN_TIMEOUT: Duration = Duration::from_secs(8);
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct LogStorage {
    directory: DataDirectory,
    pub repository: ResticRepository,
}

/// The part of the log that a prune keeps.
#[derive(Clone, Copy, PartialEq)]
pub enum LogRetention {
    /// This period, and the log after the newest base.
    Recent(Duration),
    /// Only this period, on a destination that gets no further log.
    Remainder(Duration),
    Nothing,
}

pub struct LogUpload {
    pub spooled: SpooledBatch,
    /// The snapshot of an earlier version of the batch.
    pub parent: Option<String>,
    /// Has the node's reserve if the free space is due for a check.
    pub reserve: Option<DiskSpaceReserve>,
}

pub enum UploadOutcome {
    Stored {
        snapshot: String,
        /// Whether the repository had to be created, so that it has no earlier batch.
        is_first: bool,
    },
    /// The node has no space for the log.
    Full,
}

/// No application's name starts with an underscore.
pub fn repositories(settings: &BackupSettings, application: &str) -> Vec<ResticRepository> {
    ResticRepository::all(settings, &format!("_log.{application}"))
}

pub fn read_catalog(repositories: &[ResticRepository], check: ProgressCheck) -> LogCatalog {
    let mut catalog = LogCatalog::default();
    catalog.errors = list_snapshots(repositories, check, |destination, json| {
        catalog.add(destination, json)
    });
    catalog
}

/// Unpacks the first intact copy of `batch` into `dir`. The inner error means that there is none.
pub fn download(
    catalog: &LogCatalog,
    batch: &LogBatch,
    repositories: &[ResticRepository],
    dir: &Path,
    check: ProgressCheck,
) -> Result<Result<(), String>, String> {
    let mut errors = Vec::new();
    for repository in repositories {
        let mut copies = catalog.stored.iter();
        let Some(copy) =
            copies.find(|copy| copy.destination == repository.destination && copy.batch == *batch)
        else {
            continue;
        };
        let mut restic = repository.command(&["--no-lock", "restore", &copy.snapshot, "--target"]);
        match WatchedChild::spawn(restic.arg(dir))?.finish(check)?.into_result() {
            Ok(_) => return Ok(Ok(())),
            Err(reason) => errors.push(format!("cannot read the log on {}: {reason}", copy.destination)),
        }
    }
    Ok(Err(errors.join("; ")))
}

impl LogStorage {
    pub fn open(
        settings: &BackupSettings,
        directory: &DataDirectory,
        destination: &str,
    ) -> Result<LogStorage, String> {
        let mut all = repositories(settings, &directory.application).into_iter();
        let repository = all.find(|repository| repository.destination == destination);
        Ok(LogStorage {
            directory: directory.clone(),
            repository: repository.ok_or_else(|| format!("{destination} stores no backups"))?,
        })
    }

    /// The lock of a check or a routine prune, not yet held.
    pub fn maintenance_lock(&self) -> Result<BackupLock, String> {
        let name = format!("_log-maintenance.{}", self.repository.destination);
        BackupLock::of_destination(&self.directory.application, &name)
    }

    fn lock(&self, check: ProgressCheck) -> Result<BackupLock, String> {
        let name = format!("_log.{}", self.repository.destination);
        let mut lock = BackupLock::of_destination(&self.directory.application, &name)?;
        lock.wait(check)?;
        Ok(lock)
    }

    pub fn upload(&self, upload: &LogUpload, check: ProgressCheck) -> Result<UploadOutcome, String> {
        if let Some(reserve) = upload.reserve
            && !self.make_room(reserve, check)?
        {
            return Ok(UploadOutcome::Full);
        }
        let (_lock, mut turn) = (self.lock(check)?, None);
        let turn_file = runtime_file(".log", &self.repository.destination)?;
        deadline::wait_until(TURN_TIMEOUT, TURN_POLL_INTERVAL, || {
            turn = lock(&turn_file, true, false).ok().flatten();
            turn.is_some()
        });
        let (result, is_first) = match self.store(&upload.spooled, upload.parent.as_deref(), check) {
            Err(ResticError::MissingRepository(_)) => {
                // An interrupted creation would leave a directory that restic refuses.
                let mut init = self.repository.command(&["init"]);
                self.repository
                    .run(&mut init, &mut time_limit(QUERY_TIMEOUT))
                    .map_err(ResticError::from_output)?;
                (self.store(&upload.spooled, None, check), true)
            }
            result => (result, false),
        };
        Ok(UploadOutcome::Stored {
            snapshot: result?,
            is_first,
        })
    }

    fn store(
        &self,
        spooled: &SpooledBatch,
        parent: Option<&str>,
        check: ProgressCheck,
    ) -> Result<String, ResticError> {
        let host = &self.directory.application;
        let mut restic = self
            .repository
            .command(&["backup", "--quiet", "--json", "--host", host, "."]);
        // With either option, restic does not read all snapshots to find a parent.
        restic.arg(parent.map_or("--force".into(), |parent| format!("--parent={parent}")));
        restic.args(spooled.batch.tags().iter().map(|tag| format!("--tag={tag}")));
        let deadline =
            Instant::now() + QUERY_TIMEOUT + Duration::from_secs(spooled.bytes / MIN_BYTES_PER_SEC);
        let mut check = || match Instant::now() < deadline {
            true => check(),
            false => Err("the upload has stalled".into()),
        };
        let output = self.repository.run(restic.current_dir(&spooled.dir), &mut check);
        let output = output.map_err(ResticError::from_output)?;
        let mut messages = output.lines().flat_map(serde_json::from_str::<Value>);
        let id = messages.find_map(|message| message["snapshot_id"].as_str().map(String::from));
        id.ok_or_else(|| ResticError::Other("restic has not reported a snapshot".into()))
    }

    /// Returns whether the node has space for more log.
    fn make_room(&self, reserve: DiskSpaceReserve, check: ProgressCheck) -> Result<bool, String> {
        let state = BackupState::load(&self.directory);
        let backup_bytes = state
            .snapshot
            .iter()
            .chain(&state.backups)
            .next()
            .map_or(0, |backup| backup.bytes);
        for (backups, retention) in [
            (SPARE_BACKUPS, LogRetention::Recent(Duration::ZERO)),
            (1, LogRetention::Nothing),
        ] {
            let Some(disk) = self.repository.space_with(check)? else {
                return Ok(true);
            };
            let reserved = reserve.bytes_for(disk.size) + reserve.headroom_for(disk.size);
            if disk.available.saturating_sub(reserved) > backup_bytes.saturating_mul(backups) {
                return Ok(true);
            }
            self.prune(retention, check)?;
        }
        Ok(false)
    }

    /// Skips the prune during a check, because waiting would delay the uploads.
    pub fn prune_routinely(&self, retention: LogRetention, check: ProgressCheck) -> Result<(), String> {
        let mut lock = self.maintenance_lock()?;
        match lock.try_lock(true)? {
            true => self.prune(retention, check),
            false => Ok(()),
        }
    }

    /// Deletes the batches outside `retention`, and the earlier versions of the others.
    pub fn prune(&self, retention: LogRetention, check: ProgressCheck) -> Result<(), String> {
        let (name, _lock) = (&self.repository.destination, self.lock(check)?);
        let catalog = read_catalog(std::slice::from_ref(&self.repository), check);
        if let Some(reason) = catalog.errors.get(name) {
            return Err(reason.clone());
        }
        let state = BackupState::load(&self.directory);
        let since = match retention {
            LogRetention::Nothing => UnixTime::from_millis(u64::MAX),
            // Without a listing, any batch may belong to a base.
            _ if state
                .destinations
                .get(name)
                .is_none_or(|record| record.listing.is_none()) =>
            {
                UnixTime::ZERO
            }
            LogRetention::Recent(period) | LogRetention::Remainder(period) => UnixTime::now() - period,
        };
        let stored = state
            .backups
            .iter()
            .filter(|backup| backup.copies.contains_key(name));
        let mut kept = Vec::from_iter(stored.clone().filter(|backup| backup.time >= since));
        if matches!(retention, LogRetention::Recent(_)) {
            kept.extend(
                stored
                    .max_by_key(|backup| backup.recency())
                    .into_iter()
                    .chain(&state.snapshot),
            );
        }
        let bases = Vec::from_iter(kept.into_iter().filter_map(|backup| backup.log.as_ref()));
        let expired = catalog.expired(&bases, since);
        if expired.is_empty() {
            return Ok(());
        } else if retention == LogRetention::Nothing {
            RuntimeFile::Removal(name).write(&self.directory.application, &UnixTime::now())?;
        }
        // A batch expires as a whole, so only the small files with restic's directories are worth repacking.
        let limit = if retention == LogRetention::Nothing {
            "--max-repack-size=0"
        } else {
            "--max-repack-size=32M"
        };
        let (mut restic, mut timeout) = (
            self.repository.command(&["forget", "--quiet", "--prune", limit]),
            time_limit(PRUNE_TIMEOUT),
        );
        self.repository
            .run(restic.args(expired), &mut || timeout().and_then(|()| check()))
            .map(drop)
    }
}
