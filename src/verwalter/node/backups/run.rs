//! Takes a snapshot on the data node. The workers of the destinations then store it.
//!
//! A snapshot is due at each interval, after each restore, move and recovery, and after a gap in PostgreSQL's log.
//! It needs no leader. The leader
//! requests one more before each release that runs a job or changes a service's image or variables. A first release
//! gets one only if its volumes already exist.
//!
//! The release waits for the snapshot, but not for its upload. Such a snapshot is not overwritten until it has one
//! copy, so the next release waits for that.

use std::process::Command;

use common::cli::units;
use common::daemon::executable;
use common::lithos_config::snapshot::{EXIT_PAUSE_EXCEEDED, SnapshotMethod, SnapshotSummary};
use sys::fs::space;
use sys::random;
use sys::time::UnixTime;
use verwalter_model::application::data::{DataOutcome, DataStatus};
use verwalter_model::distribution::accept::DiskSpaceReserve;

use super::catalog::VolumeBackup;
use super::child::{self, ProgressCheck, WatchedChild};
use super::destination::ApplicationCopies;
use super::forecast::SnapshotMeasurements;
use super::layout::BackupLayout;
use super::lock::BackupLock;
use super::reason::BackupReason;
use super::settings::BackupSettings;
use super::state::BackupState;
use super::wal::database::all_data_dirs;
use super::wal::state::FollowerState;
use crate::host::data_directory::{self, DataDirectory, PREVIOUS, io_error};
use crate::progress::begin_phase;

/// A release or a person waits for these attempts. Each one has less to copy than the one before.
const URGENT_SNAPSHOT_ATTEMPTS: u32 = 3;
const CTIME_MARGIN_SECS: u64 = 2;

pub struct BackupRun {
    pub(super) directory: DataDirectory,
    pub(super) status: DataStatus,
    pub(super) settings: BackupSettings,
    pub state: BackupState,
    pub(super) lock: BackupLock,
    pub(super) reserve: DiskSpaceReserve,
    /// Needs a `status` that a leader has confirmed. An isolated node with an old disk must not make that disk look new.
    pub advances_checkpoint: bool,
}

pub fn random_id() -> Result<String, String> {
    let bytes = random::bytes().map_err(|e| format!("cannot generate random numbers: {e}"))?;
    Ok(format!("{:08x}", u32::from_ne_bytes(bytes)))
}

impl BackupRun {
    pub fn open(
        directory: DataDirectory,
        status: DataStatus,
        reserve: DiskSpaceReserve,
        lock: BackupLock,
    ) -> Result<BackupRun, String> {
        let settings = BackupSettings::load()?;
        BackupState::update_copies(&directory, |state| state.set_repositories(&settings))?;
        let state = BackupState::load(&directory);
        Ok(BackupRun {
            directory,
            status,
            settings,
            state,
            lock,
            reserve,
            advances_checkpoint: false,
        })
    }

    fn copies(&self) -> ApplicationCopies<'_> {
        ApplicationCopies::new(&self.directory, &self.status, &self.settings, self.reserve)
    }

    /// Takes the snapshot that is due, for the daemon.
    pub fn run_unattended(&mut self) -> Result<(), String> {
        let request = self
            .status
            .snapshot_request
            .clone()
            .filter(|_| self.state.has_open_request(&self.status));
        if let Some(request) = request {
            let error = self.store_previous_snapshot(&mut || Ok(())).err().or_else(|| {
                self.take_snapshot(BackupReason::BeforeRelease(request.job), &mut || Ok(()));
                self.state.snapshot_error.clone()
            });
            self.state.requested_snapshot = Some(DataOutcome {
                id: request.id,
                backup: match (&error, &self.state.snapshot) {
                    (None, Some(snapshot)) => Some(snapshot.id.clone()),
                    _ => None,
                },
                error,
                is_serving: false,
            });
        } else if self.state.needs_snapshot(&self.status, UnixTime::now())
            && !self.state.has_irreplaceable_snapshot(&self.directory)
        {
            let is_early = !self.state.is_snapshot_outdated(&self.status, UnixTime::now());
            self.state.early_snapshots = if is_early {
                self.state.early_snapshots.saturating_add(1)
            } else {
                0
            };
            self.take_snapshot(self.routine_reason(), &mut || Ok(()));
        }
        self.save();
        self.state.snapshot_error.clone().map_or(Ok(()), Err)
    }

    fn routine_reason(&self) -> BackupReason {
        let (generation, state) = (self.status.generation, &self.state);
        let mut known = state.snapshot.iter().chain(&state.backups);
        let replaced = self.directory.versions(PREVIOUS);
        if generation == 0 || known.any(|backup| backup.generation == generation) {
            BackupReason::Scheduled
        } else if state
            .snapshot
            .as_ref()
            .is_some_and(|backup| backup.reason == BackupReason::BeforeRestore)
            || replaced
                .iter()
                .any(|name| name.ends_with(&format!("-{generation}")))
        {
            BackupReason::AfterRestore
        } else {
            BackupReason::NewDataNode
        }
    }

    /// Takes and stores a backup for a person, and optionally completes, reads and prunes all repositories.
    pub fn run_manually(&mut self, with_check: bool, check: ProgressCheck) -> Result<(), String> {
        self.store_previous_snapshot(check)?;
        self.take_snapshot(BackupReason::Manual, check);
        check()?;
        self.save();
        self.lock.release();
        let (copies, mut errors) = (self.copies(), Vec::from_iter(self.state.snapshot_error.clone()));
        if with_check {
            copies.list(&copies.repository_names(), check)?;
        }
        if let Some(backup) = &self.state.snapshot {
            let names = copies.destinations.join(", ");
            begin_phase(format!("storing {} on {names}", units::size(backup.bytes)));
            errors.extend(copies.store(&backup.id, check)?);
        }
        if with_check {
            begin_phase("checking the repositories");
            errors.extend(copies.verify(check)?);
        }
        let current = copies.load();
        let plan = copies.plan(&current);
        errors.extend(plan.repository_errors());
        for name in &copies.destinations {
            if let Some(warning) = plan.skip_warning(name, &self.directory.application) {
                common::report!("warning: {warning}");
            }
        }
        self.state.backups = current.backups;
        errors.sort();
        errors.dedup();
        if errors.is_empty() {
            return Ok(());
        }
        Err(errors.join("\n"))
    }

    /// Returns once one destination has a backup of the running release. A new snapshot is an early scheduled one.
    pub fn store_running_release(&mut self, check: ProgressCheck) -> Result<(), String> {
        if !self
            .state
            .snapshot
            .as_ref()
            .is_some_and(|backup| backup.belongs_to(&self.status))
        {
            self.store_previous_snapshot(check)?;
            self.take_snapshot(self.routine_reason(), check);
            check()?;
            self.save();
        }
        self.lock.release();
        let Some(backup) = &self.state.snapshot else {
            return Err(self.state.snapshot_error.clone().unwrap_or_default());
        };
        let errors = self.copies().store_anywhere(&backup.id, check)?;
        if self.copies().load().has_stored_release(&self.status) {
            return Ok(());
        }
        Err(format!(
            "cannot store backup {}; see `verwalter status`\n{}",
            backup.id,
            errors.join("\n")
        ))
    }

    /// On a full disk, the copy of the state in memory still reaches the daemon.
    pub(super) fn save(&self) {
        if let Err(reason) = self.state.save(&self.directory) {
            common::report!("warning: {reason}");
        }
    }

    /// Fails unless the snapshot directory can be overwritten without a loss. One copy is enough for that.
    fn store_previous_snapshot(&mut self, check: ProgressCheck) -> Result<(), String> {
        let (mut attempted, mut errors) = (String::new(), Vec::new());
        // Another process may take a snapshot while the lock is released.
        while let Some(backup) = self
            .state
            .unstored_backup()
            .filter(|backup| backup.is_requested() && backup.id != attempted)
        {
            attempted.clone_from(&backup.id);
            self.lock.release();
            errors = self.copies().store_anywhere(&attempted, check)?;
            self.lock.wait(check)?;
            self.state = self.copies().load();
        }
        if !self.state.has_irreplaceable_snapshot(&self.directory) {
            return Ok(());
        }
        Err(format!(
            "{} on {} has the only copy of the data from before the last release, and no destination accepts it: {}",
            self.directory.snapshot_dir().display(),
            self.status.node,
            errors.join("; ")
        ))
    }

    fn take_snapshot(&mut self, reason: BackupReason, check: ProgressCheck) {
        let result = random_id().and_then(|id| {
            self.state
                .add_to_lineage(&id, self.status.generation, UnixTime::now());
            self.state.snapshot = None;
            self.state.save(&self.directory)?;
            self.create_snapshot(id, reason, check)
        });
        let node = &self.status.node;
        self.state.snapshot_error = result
            .as_ref()
            .err()
            .map(|e| format!("cannot take a snapshot on {node}: {e}"));
        self.state.failures = result
            .as_ref()
            .map_or(self.state.failures.saturating_add(1), |_| 0);
        self.state.attempted_at = UnixTime::now();
        self.state.snapshot = result.ok();
    }

    fn create_snapshot(
        &mut self,
        id: String,
        reason: BackupReason,
        check: ProgressCheck,
    ) -> Result<VolumeBackup, String> {
        let (directory, status) = (&self.directory, &self.status);
        directory.require_checkpoint(status.checkpoint, &status.node)?;
        directory.verify(&directory.path, status.generation, &status.volumes)?;
        let disk = space(&directory.work_dir).map_err(|e| io_error("read", &directory.work_dir)(e.into()))?;
        let mut lithos = snapshot_command(directory, &self.lock)?;
        lithos.arg(format!("--keep-free={}", self.reserve.bytes_for(disk.size)));
        lithos.args(
            status
                .backup
                .max_pause
                .map(|millis| format!("--max-pause={millis}ms")),
        );
        let mut attempts = match reason {
            BackupReason::Manual | BackupReason::BeforeRelease(_) => URGENT_SNAPSHOT_ATTEMPTS,
            _ => 1,
        };
        // If the chain ends during the snapshot, it reaches no later time, so no restore uses this base.
        let log = FollowerState::load(&directory.application).next_base(status.generation);
        let json = loop {
            let output = WatchedChild::spawn(&mut lithos)?.finish(check)?;
            attempts -= 1;
            if output.exit_code != Some(EXIT_PAUSE_EXCEEDED) {
                break output.into_result()?;
            } else if attempts == 0 {
                return Err("the services would pause for longer than `max-pause`; raise it under `backup` in the sandbox, or put the volumes on btrfs".into());
            }
        };
        let summary: SnapshotSummary =
            serde_json::from_str(&json).map_err(|e| format!("invalid output of lithos: {e}"))?;
        let ctimes = summary.taken_at.as_secs().saturating_sub(CTIME_MARGIN_SECS)..=UnixTime::now().as_secs();
        self.state.unsettled_ctimes = (summary.method == SnapshotMethod::Btrfs).then_some(ctimes);
        let (files, ids) = (directory.snapshot_dir().join("data"), directory.id_maps()?);
        // A restore may have replaced the data directory meanwhile.
        directory.verify(&files, status.generation, &status.volumes)?;
        self.state.databases = all_data_dirs(&files);
        let measured = SnapshotMeasurements {
            layout: BackupLayout::measure(&files).map_err(io_error("read", &files))?,
            pause_ms: summary.pause_ms,
            reserve_bytes: self.reserve.bytes_for(disk.size),
            is_mirror: summary.method == SnapshotMethod::Mirror,
        };
        measured.save(directory)?;
        if self.advances_checkpoint
            && let Err(reason) = directory.advance_checkpoint(summary.taken_at)
        {
            common::report!("warning: {reason}");
        }
        Ok(VolumeBackup {
            id,
            time: summary.taken_at,
            // A release waits for its own snapshot.
            is_migrating: status.is_migrating && !reason.precedes_release(),
            reason,
            pause_ms: summary.pause_ms,
            bytes: summary.bytes,
            generation: status.generation,
            sequence: Some(self.state.next_sequence(summary.taken_at)),
            release: status.release.clone(),
            commit: status.commit.clone(),
            data_stores: status.data_stores.clone(),
            architecture: std::env::consts::ARCH.into(),
            volumes: data_directory::volumes(&files),
            uid_map: ids.uid_map,
            gid_map: ids.gid_map,
            layout: measured.layout,
            log,
            ..VolumeBackup::default()
        })
    }
}

fn snapshot_command(directory: &DataDirectory, lock: &BackupLock) -> Result<Command, String> {
    let mut lithos = Command::new(executable::sibling("lithos")?);
    lithos
        .args(["snapshot", &directory.application, "--to"])
        .arg(directory.snapshot_dir())
        .stdin(lock.share()?);
    Ok(lithos)
}

/// Frees the space of the snapshot on a node that no longer takes the application's backups.
pub fn remove_snapshot(directory: &DataDirectory, lock: &BackupLock) -> Result<(), String> {
    BackupState::default().save(directory)?;
    child::run(snapshot_command(directory, lock)?.arg("--remove"), &mut || Ok(())).map(drop)
}
