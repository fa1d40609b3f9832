//! Executes the steps of the plan for one destination, or for several at once while a command waits.
//!
//! A destination that does not respond for a minute counts as failed. A failed step is repeated after 15 seconds, and
//! the delay then doubles, up to five minutes.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use sys::time::UnixTime;
use verwalter_model::application::data::DataStatus;
use verwalter_model::distribution::accept::DiskSpaceReserve;

use super::catalog::{BackupCatalog, VolumeBackup};
use super::child::{ChildOutput, ProgressCheck, time_limit};
use super::lock::BackupLock;
use super::plan::{CopyGoal, CopyPlan, CopyStep};
use super::records::{DestinationState, RepositoryListing};
use super::repository::ResticRepository;
use super::restic_error::ResticError;
use super::settings::{BackupSettings, OFF_SITE};
use super::state::BackupState;
use crate::host::data_directory::DataDirectory;

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// restic waits forever for storage that accepts connections but does not respond.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which a running step reads the state.
const STATE_INTERVAL: Duration = Duration::from_secs(1);

/// The repositories of one application.
pub struct ApplicationCopies<'a> {
    pub directory: &'a DataDirectory,
    pub(super) status: &'a DataStatus,
    pub(super) settings: &'a BackupSettings,
    pub reserve: DiskSpaceReserve,
    pub destinations: Vec<String>,
}

/// The holder of one repository's lock.
pub struct DestinationWorker<'a> {
    pub copies: &'a ApplicationCopies<'a>,
    pub name: &'a str,
    pub repository: ResticRepository,
    lock: BackupLock,
    /// A worker of the daemon yields to any command.
    is_routine: bool,
}

enum StepOutcome {
    /// The state has the result.
    Finished,
    /// Other work takes precedence.
    Preempted,
}

impl<'a> ApplicationCopies<'a> {
    pub fn new(
        directory: &'a DataDirectory,
        status: &'a DataStatus,
        settings: &'a BackupSettings,
        reserve: DiskSpaceReserve,
    ) -> ApplicationCopies<'a> {
        ApplicationCopies {
            directory,
            status,
            settings,
            reserve,
            destinations: settings.destinations(&status.node),
        }
    }

    pub fn load(&self) -> BackupState {
        let mut state = BackupState::load(self.directory);
        state.set_repositories(self.settings);
        state
    }

    /// Reads the settings again, because nodes may have been added or reinstalled during a long step.
    pub fn update(&self, change: impl FnOnce(&mut BackupState)) -> Result<(), String> {
        let settings = BackupSettings::load()?;
        let mut names = self.settings.nodes.keys().chain(&self.destinations);
        if names.any(|name| settings.identity(name) != self.settings.identity(name)) {
            return Err("a destination was replaced or removed meanwhile; try again".into());
        }
        BackupState::update_copies(self.directory, |state| {
            state.set_repositories(&settings);
            change(state);
        })
    }

    pub fn plan<'b>(&'b self, state: &'b BackupState) -> CopyPlan<'b> {
        CopyPlan::new(state, self.status, &self.destinations, UnixTime::now())
    }

    pub fn repository_names(&self) -> Vec<String> {
        self.load().destinations.into_keys().collect()
    }

    pub fn repository(&self, name: &str) -> Result<ResticRepository, String> {
        let mut all = ResticRepository::all(self.settings, &self.directory.application).into_iter();
        all.find(|repository| repository.destination == name)
            .ok_or_else(|| format!("{name} stores no backups; run `verwalter setup`"))
    }

    fn worker(&'a self, name: &'a str, is_routine: bool) -> Result<DestinationWorker<'a>, String> {
        Ok(DestinationWorker {
            copies: self,
            name,
            repository: self.repository(name)?,
            lock: BackupLock::of_destination(&self.directory.application, name)?,
            is_routine,
        })
    }

    /// Records the backups on the destination `name`. Unlike [`ApplicationCopies::list`], it fails if the
    /// destination cannot be read.
    pub fn require_listing(&self, name: &str) -> Result<(), String> {
        self.for_each(&[name.into()], &mut || Ok(()), |worker, check| {
            let listed = worker.list(check).map(drop);
            worker.record(&CopyStep::List, listed.clone().err(), false)?;
            listed.map_err(|reason| format!("cannot read the backups on {name}: {reason}"))
        })
    }

    /// Does the work that is due for one repository, for the daemon.
    pub fn serve(&self, name: &str) -> Result<(), String> {
        let mut worker = self.worker(name, true)?;
        if worker.lock.try_lock(true)? {
            worker.pursue(CopyGoal::Routine, &mut || Ok(()))?;
        }
        Ok(())
    }

    /// Runs `work` for all `names` at once. Each thread only waits for its restic.
    fn for_each(
        &self,
        names: &[String],
        check: ProgressCheck,
        work: impl Fn(&mut DestinationWorker, ProgressCheck) -> Result<(), String> + Sync,
    ) -> Result<(), String> {
        let is_stopped = AtomicBool::new(false);
        let run = |name: &str| {
            let mut check = || match is_stopped.load(Ordering::Relaxed) {
                true => Err("the command was interrupted".to_string()),
                false => Ok(()),
            };
            let mut worker = self.worker(name, false)?;
            worker.lock.wait(&mut check)?;
            work(&mut worker, &mut check)
        };
        thread::scope(|scope| {
            let threads = Vec::from_iter(names.iter().map(|name| scope.spawn(|| run(name))));
            while !threads.iter().all(|thread| thread.is_finished()) {
                check().inspect_err(|_| is_stopped.store(true, Ordering::Relaxed))?;
                thread::sleep(POLL_INTERVAL);
            }
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().map_err(|_| "a transfer has crashed")?)
        })
    }

    /// Reads the repositories `names` again. The state has the errors.
    pub fn list(&self, names: &[String], check: ProgressCheck) -> Result<(), String> {
        self.for_each(names, check, |worker, check| {
            worker.execute(&CopyStep::List, check).map(drop)
        })
    }

    fn errors(&self) -> Vec<String> {
        let state = self.load();
        let plan = self.plan(&state);
        let names = state.destinations.keys();
        names
            .flat_map(|name| plan.failures(name))
            .filter_map(|failures| failures.error.clone())
            .collect()
    }

    /// Stores the backup `id` on all destinations, or else on the data node. Returns the errors of the destinations.
    pub fn store(&self, id: &str, check: ProgressCheck) -> Result<Vec<String>, String> {
        let goal = CopyGoal::Store(id, UnixTime::now());
        self.for_each(&self.destinations, check, |worker, check| {
            worker.pursue(goal, check)
        })?;
        // With `off-site-every`, the off-site worker may have finished before a node turned out to be full.
        if self.plan(&self.load()).is_off_site_working() && self.plan(&self.load()).lacks_snapshot(OFF_SITE) {
            self.for_each(&[OFF_SITE.into()], check, |worker, check| {
                worker.pursue(goal, check)
            })?;
        }
        if self.plan(&self.load()).is_fallback(&self.status.node) {
            let own = std::slice::from_ref(&self.status.node);
            self.for_each(own, check, |worker, check| worker.pursue(goal, check))?;
        }
        let state = self.load();
        let plan = self.plan(&state);
        if self
            .destinations
            .iter()
            .all(|name| state.has_copy(id, name) || plan.is_skipped(name, id))
        {
            return Ok(Vec::new());
        }
        Ok(match self.errors() {
            errors if errors.is_empty() => vec![format!(
                "backup {id} has not reached every destination; try again"
            )],
            errors => errors,
        })
    }

    /// Like [`ApplicationCopies::store`], but stops at the first copy.
    pub fn store_anywhere(&self, id: &str, check: ProgressCheck) -> Result<Vec<String>, String> {
        let is_stored = || self.load().backups.iter().any(|backup| backup.id == id);
        let result = self.store(id, &mut || {
            if is_stored() {
                Err("another destination has stored the backup".into())
            } else {
                check()
            }
        });
        result.or_else(|reason| if is_stored() { Ok(Vec::new()) } else { Err(reason) })
    }

    /// Gives the destinations every retained backup, and returns their errors.
    pub fn fill(&self, check: ProgressCheck) -> Result<Vec<String>, String> {
        let attempt = |check: ProgressCheck| {
            let goal = CopyGoal::Fill(UnixTime::now());
            self.for_each(&self.destinations, check, |worker, check| {
                worker.pursue(goal, check)
            })
        };
        attempt(check)?;
        let state = self.load();
        if state
            .destinations
            .values()
            .any(|record| record.copy_failures.error.is_some())
        {
            // The source may have been pruned meanwhile, or may be damaged. The second attempt prefers another one.
            self.list(&self.repository_names(), check)?;
            attempt(check)?;
        }
        let (state, mut errors) = (self.load(), self.errors());
        let plan = self.plan(&state);
        for name in self.destinations.iter().filter(|name| plan.is_listed(name)) {
            let is_stuck =
                |backup: &&VolumeBackup| !backup.copies.is_empty() && plan.sources(backup).is_empty();
            let stuck = plan.missing(name).into_iter().find(is_stuck);
            errors.extend(stuck.map(|backup| {
                format!(
                    "cannot copy backup {} to {name}, because its copies are unreachable",
                    backup.id
                )
            }));
        }
        Ok(errors)
    }

    /// Fills, reads and prunes all repositories. Returns the errors, except those that the repositories keep.
    pub fn verify(&self, check: ProgressCheck) -> Result<Vec<String>, String> {
        let (mut errors, started_at) = (self.fill(check)?, UnixTime::now());
        self.for_each(&self.repository_names(), check, |worker, check| {
            let name = worker.name;
            let mut run = |step| match worker.execute(&step, check)? {
                StepOutcome::Finished => Ok(()),
                StepOutcome::Preempted => {
                    Err("another backup has interrupted the check; try again".to_string())
                }
            };
            // Taking the lock may have interrupted the daemon's pruning, which discards the listing.
            if self.plan(&self.load()).next_step(name, CopyGoal::Routine) == Some(CopyStep::List) {
                run(CopyStep::List)?;
            }
            if self.plan(&self.load()).can_check(name) {
                run(CopyStep::Check {
                    reads_everything: true,
                })?;
            }
            if self.plan(&self.load()).needs_prune(name) {
                run(CopyStep::Prune)?;
            }
            Ok(())
        })?;
        let state = self.load();
        for record in self
            .destinations
            .iter()
            .filter_map(|name| state.destinations.get(name))
        {
            let failures = &record.maintenance_failures;
            errors.extend(
                failures
                    .error
                    .clone()
                    .filter(|_| failures.has_failed_since(started_at)),
            );
            // A repository without a listing was not checked.
            errors.extend(record.list_failures.error.clone());
        }
        Ok(errors)
    }
}

impl DestinationWorker<'_> {
    pub fn update(&self, change: impl FnOnce(&mut DestinationState)) -> Result<(), String> {
        self.copies
            .update(|state| change(state.destination_mut(self.name)))
    }

    /// Runs steps until the goal is reached or only failed steps remain. The state has their errors.
    fn pursue(&mut self, goal: CopyGoal, check: ProgressCheck) -> Result<(), String> {
        loop {
            check()?;
            let Some(step) = self.copies.plan(&self.copies.load()).next_step(self.name, goal) else {
                return Ok(());
            };
            match self.execute(&step, check)? {
                StepOutcome::Finished => {}
                StepOutcome::Preempted if self.is_routine => return Ok(()),
                // The process that has the snapshot directory may be a move, which needs this lock too.
                StepOutcome::Preempted => {
                    self.lock.release();
                    thread::sleep(POLL_INTERVAL * 5);
                    self.lock.wait(check)?;
                }
            }
        }
    }

    /// Fails if `check` does, or if the result cannot be recorded.
    fn execute(&self, step: &CopyStep, check: ProgressCheck) -> Result<StepOutcome, String> {
        let mut snapshot = BackupLock::of_snapshot(&self.copies.directory.application)?;
        if *step == CopyStep::Upload && !snapshot.try_lock(false)? || self.must_yield(step, &snapshot) {
            return Ok(StepOutcome::Preempted);
        }
        let (mut is_preempted, mut polled_at) = (false, Instant::now());
        let mut watch = || {
            let is_due = polled_at.elapsed() > STATE_INTERVAL;
            if is_due || snapshot.has_waiters() || self.lock.has_waiters() {
                is_preempted |= self.must_yield(step, &snapshot);
                polled_at = Instant::now();
            }
            if is_preempted {
                return Err("other work takes precedence".into());
            }
            check()
        };
        let result = match step {
            CopyStep::List => self.list(&mut watch).map(drop),
            CopyStep::Upload => self.upload(&snapshot, &mut watch),
            CopyStep::Copy { source, ids } => self.copy(source, ids, &mut watch),
            CopyStep::Check { reads_everything } => self.check(*reads_everything, &mut watch),
            CopyStep::Prune => self.prune(&mut watch),
        };
        if result.is_err() && self.is_skipped(step) {
            self.record(step, None, false)?;
            // The unfinished step may have changed the repository.
            self.update(|record| (record.listing, record.unsettled_ctimes) = (None, None))?;
            return check().map(|()| StepOutcome::Finished);
        }
        let is_interrupted = result.is_err() && (is_preempted || check().is_err());
        self.record(step, result.err(), is_interrupted)?;
        check()?;
        Ok(if is_interrupted {
            StepOutcome::Preempted
        } else {
            StepOutcome::Finished
        })
    }

    /// Returns whether the plan has dropped a backup of `step`, because this node is full.
    fn is_skipped(&self, step: &CopyStep) -> bool {
        let state = self.copies.load();
        let plan = self.copies.plan(&state);
        let ids = match (step, &state.snapshot) {
            (CopyStep::Upload, Some(snapshot)) => std::slice::from_ref(&snapshot.id),
            (CopyStep::Copy { ids, .. }, _) => ids.as_slice(),
            _ => return false,
        };
        plan.is_destination(self.name) && ids.iter().any(|id| plan.is_skipped(self.name, id))
    }

    fn must_yield(&self, step: &CopyStep, snapshot: &BackupLock) -> bool {
        let state = self.copies.load();
        let plan = self.copies.plan(&state);
        let is_slow = state
            .destinations
            .get(self.name)
            .is_some_and(|record| record.is_slow);
        match step {
            CopyStep::List => false,
            CopyStep::Upload => {
                snapshot.has_waiters()
                    && !state
                        .unstored_backup()
                        .is_some_and(|backup| backup.is_requested())
            }
            _ if self.is_routine && self.lock.has_waiters() => true,
            CopyStep::Copy { .. } if self.is_routine && !is_slow => plan.lacks_snapshot(self.name),
            _ => plan.has_urgent_upload(self.name),
        }
    }

    fn record(&self, step: &CopyStep, error: Option<String>, is_interrupted: bool) -> Result<(), String> {
        let name = self.name;
        let error = error.map(|reason| match step {
            CopyStep::List | CopyStep::Upload => format!("cannot store the backup on {name}: {reason}"),
            CopyStep::Copy { source, .. } => {
                format!("cannot copy older backups from {source} to {name}: {reason}")
            }
            CopyStep::Check { .. } => format!("cannot check the repository on {name}: {reason}"),
            CopyStep::Prune => format!("cannot prune the repository on {name}: {reason}"),
        });
        if let Some(error) = error.as_ref().filter(|_| self.is_routine && !is_interrupted) {
            common::report!("backup of {}: {error}", self.copies.directory.application);
        }
        self.update(|record| {
            // An unfinished step may have changed the repository.
            if error.is_some() && !matches!(step, CopyStep::Check { .. }) {
                (record.listing, record.unsettled_ctimes) = (None, None);
            }
            match step {
                CopyStep::Upload => record.is_slow = is_interrupted,
                CopyStep::Copy { .. } => record.is_slow &= is_interrupted,
                _ => {}
            }
            let failures = match step {
                _ if is_interrupted => return,
                CopyStep::List => &mut record.list_failures,
                CopyStep::Upload => &mut record.upload_failures,
                CopyStep::Copy { .. } => &mut record.copy_failures,
                CopyStep::Check { .. } | CopyStep::Prune => &mut record.maintenance_failures,
            };
            failures.record(error, UnixTime::now());
        })
    }

    /// Records the repository's backups, and returns whether it exists.
    pub fn list(&self, check: ProgressCheck) -> Result<bool, String> {
        let mut catalog = BackupCatalog::default();
        let exists = match self
            .repository
            .query_with(&["--no-lock", "snapshots", "--json"], check)
        {
            Err(ResticError::MissingRepository(_)) => false,
            json => catalog.add(self.name, &json?).map(|()| true)?,
        };
        self.copies.update(|state| {
            state.set_copies(self.name, catalog.backups);
            let record = state.destination_mut(self.name);
            record.listing = Some(RepositoryListing {
                time: UnixTime::now(),
                generation: self.copies.status.generation,
                exists,
            });
            if !exists {
                (record.checked_at, record.check_error, record.prune_error) = (None, None, None);
            }
        })?;
        Ok(exists)
    }

    /// Runs a long command for as long as this repository and `source` respond.
    pub fn run_restic(
        &self,
        command: &mut Command,
        source: Option<&ResticRepository>,
        check: ProgressCheck,
    ) -> Result<ChildOutput, String> {
        let (mut limit, mut probed_at) = (time_limit(TRANSFER_TIMEOUT), Instant::now());
        self.repository.output(command, &mut || {
            if probed_at.elapsed() > PROBE_INTERVAL {
                let mut repositories = std::iter::once(&self.repository).chain(source);
                repositories.try_for_each(|repository| repository.probe(check))?;
                probed_at = Instant::now();
            }
            limit().and_then(|()| check())
        })
    }
}
