//! Brings the databases of an unpacked backup to a later time, and checks that PostgreSQL arrives there.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use sys::calendar::UtcDateTime;
use sys::fs::remove_tree;
use sys::time::UnixTime;
use verwalter_model::failure::{CommandFailure, CommandResult};

use super::session::{DataSession, progress};
use super::switch::EXIT_NOT_READY;
use crate::backups::catalog::VolumeBackup;
use crate::backups::child::ProgressCheck;
use crate::backups::repository::ResticRepository;
use crate::backups::settings::BackupSettings;
use crate::backups::wal::catalog::{LogCatalog, RecoveryPoint, volume_of};
use crate::backups::wal::replay::{LogReplay, ReplayProgress, ReplayTarget};
use crate::backups::wal::storage;
use crate::host::data_directory::{self, io_error};
use crate::progress::begin_phase;

/// This name is no volume.
const DOWNLOAD_DIR: &str = ".tmp.log";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_secs(180);
const MIN_REPLAY_BYTES_PER_SEC: u64 = 2 << 20;

/// An application's log in all reachable repositories.
pub struct StoredLog {
    pub catalog: LogCatalog,
    /// This node's own is first.
    pub repositories: Vec<ResticRepository>,
}

fn format_time(time: UnixTime) -> UtcDateTime {
    UtcDateTime::from_seconds(time.as_secs() as i64)
}

impl StoredLog {
    pub fn read(
        session: &DataSession,
        application: &str,
        unreachable: &[String],
    ) -> Result<StoredLog, String> {
        let mut repositories = storage::repositories(&BackupSettings::load()?, application);
        repositories.retain(|repository| !unreachable.iter().any(|node| node == repository.place()));
        repositories.sort_by_key(|repository| repository.place() != session.node);
        Ok(StoredLog {
            catalog: storage::read_catalog(
                &repositories,
                &mut progress(|| "reading the repositories".into()),
            ),
            repositories,
        })
    }

    pub fn point<'a>(
        &'a self,
        backup: &'a VolumeBackup,
        time: UnixTime,
    ) -> Result<RecoveryPoint<'a>, String> {
        self.catalog.point(backup, time).ok_or_else(|| {
            let errors = self
                .catalog
                .errors
                .iter()
                .map(|(name, reason)| format!("; cannot read {name}: {reason}"));
            format!(
                "nothing was changed, because the reachable log does not lead from backup {} to {}{}",
                backup.id,
                format_time(time),
                String::from_iter(errors)
            )
        })
    }

    /// Adds the log to the databases in `volumes`, which are unpacked in `dir`.
    pub fn apply(
        &self,
        session: &DataSession,
        point: &RecoveryPoint,
        volumes: &BTreeSet<String>,
        dir: &Path,
        check: ProgressCheck,
    ) -> Result<Vec<ReplayTarget>, String> {
        begin_phase(format!(
            "adding PostgreSQL's log up to {}",
            format_time(point.time)
        ));
        let explain = |reason: String, reached: UnixTime| {
            let intact = match reached > point.backup.time {
                true => format!("The log is intact up to {}. ", format_time(reached)),
                false => String::new(),
            };
            format!(
                "nothing was changed, because the log cannot be used: {reason}\n{intact}To restore backup {0} without \
                 the log, pass its ID to `vagga restore`, or `--backup {0}` to `verwalter recover`",
                point.backup.id
            )
        };
        let databases = point
            .base
            .databases
            .iter()
            .filter(|path| volumes.contains(volume_of(path)));
        let mut replay =
            LogReplay::open(dir, databases, point.time).map_err(|reason| explain(reason, UnixTime::ZERO))?;
        let repositories = Vec::from_iter(
            self.repositories
                .iter()
                .map(|repository| repository.for_reading_on(&session.node)),
        );
        let download_dir = dir.join(DOWNLOAD_DIR);
        for batch in &point.batches {
            let result = storage::download(&self.catalog, batch, &repositories, &download_dir, check)?;
            let result = result.and_then(|()| replay.add_batch(batch, &download_dir));
            result.map_err(|reason| explain(reason, replay.reached))?;
            remove_tree(&download_dir).map_err(io_error("remove", &download_dir))?;
        }
        replay.finish().map_err(|reason| explain(reason, UnixTime::ZERO))
    }
}

/// Waits until PostgreSQL has replayed the log in the data directory of `generation`. The services prove nothing,
/// because one without a readiness check is ready before PostgreSQL has started.
pub fn wait_for_replay(session: &DataSession, generation: u64, targets: &[ReplayTarget]) -> CommandResult {
    let (application, root) = (&session.directory.application, &session.directory.path);
    let mut check = progress(|| "waiting for PostgreSQL to replay its log".into());
    for target in targets {
        let deadline =
            Instant::now() + START_TIMEOUT + Duration::from_secs(target.bytes() / MIN_REPLAY_BYTES_PER_SEC);
        let problem = loop {
            check()?;
            let (status, is_active) = (session.status()?, data_directory::generation(root) == generation);
            // The services also count as stopped until the operation has ended.
            let is_stopped = status.data_outcome.is_some_and(|outcome| outcome.is_serving)
                && status.services.values().all(|service| service.expected == 0);
            let is_overdue = Instant::now() > deadline;
            match is_active.then(|| target.progress(root)) {
                Some(ReplayProgress::Reached) => break None,
                Some(ReplayProgress::EndedEarly) => {
                    break Some("has ended its recovery before the requested time");
                }
                Some(ReplayProgress::NotStarted) if is_stopped || is_overdue => {
                    break Some(
                        "has not started, so the result is not verified; start its service, and check the newest rows",
                    );
                }
                _ if is_overdue => break Some("has not finished its recovery yet"),
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        };
        if let Some(problem) = problem {
            let message = format!(
                "the data was replaced, but PostgreSQL in {} {problem}",
                target.path
            );
            return Err(CommandFailure::outcome(EXIT_NOT_READY, message).with_next_step(format!(
                "see `vagga logs --on {application}`; `vagga restore --on {application} --undo` reverses a restore"
            )));
        }
    }
    Ok(())
}
