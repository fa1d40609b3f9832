//! Checks and prunes the repositories of one application.

use std::time::Duration;

use sys::time::UnixTime;

use super::catalog::BackupCatalog;
use super::child::{time_limit, ProgressCheck};
use super::repository::{is_locked, ResticRepository};
use super::retention;
use super::run::{BackupRun, TRANSFER_TIMEOUT};
use super::settings::OFF_SITE;
use super::state::has_elapsed;

/// This is shorter than an hour, so that every hourly backup is followed by pruning.
const PRUNE_INTERVAL: Duration = Duration::from_secs(50 * 60);
const CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const CHECKS_PER_FULL_READ: u32 = 7;

impl BackupRun {
    pub(super) fn maintain_if_due(&mut self) {
        if has_elapsed(self.state.maintained_at, PRUNE_INTERVAL, UnixTime::now()) {
            // The backup that interrupts the maintenance repeats it.
            let _ = self.maintain(false, &mut || Ok(()));
        }
    }

    /// Records the errors in the state. Fails only if the work was interrupted.
    pub(super) fn maintain(&mut self, reads_everything: bool, check: ProgressCheck) -> Result<(), String> {
        let mut repositories = ResticRepository::all(&self.settings, &self.directory.application);
        repositories.retain(|repository| {
            repository.destination != OFF_SITE || self.state.destinations.contains_key(OFF_SITE)
        });
        for repository in &repositories {
            self.check_repository(repository, reads_everything, check)?;
        }
        let mut catalog = BackupCatalog::read(&repositories, None, &mut || self.lock.check_waiters());
        self.lock.check_waiters()?;
        self.state.mark_verified(&mut catalog);
        for repository in &repositories {
            self.prune(repository, &catalog, check)?;
        }
        self.state.maintained_at = UnixTime::now();
        self.save();
        Ok(())
    }

    /// Returns restic's error, if any. Fails if the command was interrupted.
    fn run_restic(
        &self,
        repository: &ResticRepository,
        arguments: &[&str],
        check: ProgressCheck,
    ) -> Result<Option<String>, String> {
        let mut check = || check().and_then(|()| self.lock.check_waiters());
        let mut limit = time_limit(TRANSFER_TIMEOUT);
        check()?;
        let result = repository.run(
            repository.command(arguments).stdin(self.lock.share()?),
            &mut || limit().and_then(|()| check()),
        );
        match check().map(|()| result.err())? {
            // The lock of a node that has died expires after 30 minutes.
            Some(reason) if is_locked(&reason) => Err(format!(
                "the repository on {} is in use; try again in 30 minutes",
                repository.destination
            )),
            error => Ok(error),
        }
    }

    /// Returns the error of `restic check`, if any. Fails if the repository is unreachable, which is no evidence of
    /// damage. The next upload reports a lasting outage.
    fn run_check(
        &self,
        repository: &ResticRepository,
        scope: &str,
        check: ProgressCheck,
    ) -> Result<Option<String>, String> {
        let error = self.run_restic(repository, &["check", "--quiet", scope], check)?;
        if error.is_some() {
            let name = &repository.destination;
            repository
                .query(&["--no-lock", "cat", "config"])
                .map_err(|reason| format!("cannot check the repository on {name}: {reason}"))?;
        }
        Ok(error)
    }

    fn check_repository(
        &mut self,
        repository: &ResticRepository,
        reads_everything: bool,
        check: ProgressCheck,
    ) -> Result<(), String> {
        let (name, now) = (&repository.destination, UnixTime::now());
        let Some(state) = self
            .state
            .destinations
            .get(name)
            .filter(|state| state.newest.is_some() && state.upload_error.is_none())
        else {
            return Ok(());
        };
        // Only a complete read can show that the damage is gone.
        let scope = if reads_everything || state.check_error.is_some() {
            "--read-data".into()
        } else {
            format!(
                "--read-data-subset={}/{CHECKS_PER_FULL_READ}",
                state.checks % CHECKS_PER_FULL_READ + 1
            )
        };
        if !reads_everything
            && state
                .checked_at
                .is_some_and(|time| !has_elapsed(time, CHECK_INTERVAL, now))
        {
            return Ok(());
        }
        let mut error = self.run_check(repository, &scope, check)?;
        if error.is_some() {
            // The connection may have been lost only during the first attempt. Damage also fails the second one.
            error = self.run_check(repository, &scope, check)?;
        }
        let application = &self.directory.application;
        let state = self.state.destinations.entry(name.clone()).or_default();
        (state.checked_at, state.checks) = (Some(now), state.checks + u32::from(error.is_none()));
        state.check_error = error.map(|reason| {
            format!("the repository on {name} failed its check; repair it or move it away, and run `vagga --on {application} _backup --check`. restic reports: {reason}")
        });
        self.save();
        Ok(())
    }

    /// A current destination is judged by its own backups, so that one that has fallen behind keeps what it has.
    /// A former destination empties as its backups expire.
    fn prune(
        &mut self,
        repository: &ResticRepository,
        catalog: &BackupCatalog,
        check: ProgressCheck,
    ) -> Result<(), String> {
        let name = &repository.destination;
        let state = self.state.destinations.get(name);
        if state.is_some_and(|state| state.check_error.is_some()) || catalog.errors.contains_key(name) {
            return Ok(());
        }
        let backups = Vec::from_iter(
            catalog
                .backups
                .iter()
                .filter(|backup| state.is_none() || backup.copies.contains_key(name)),
        );
        // A superseded node that is cut off must not delete the backups of its successor.
        let is_own = |generation| generation <= self.status.generation;
        let kept = retention::kept(&backups, &self.status.backup.retention(), UnixTime::now());
        let expired = backups
            .iter()
            .filter(|backup| is_own(backup.generation) && !kept.contains(&*backup.id));
        let expired = Vec::from_iter(expired.filter_map(|backup| Some(&**backup.copies.get(name)?)));
        let arguments = match state {
            _ if !expired.is_empty() => [&["forget", "--quiet", "--prune"], &expired[..]].concat(),
            Some(state) if state.prune_error.is_some() => vec!["prune", "--quiet"],
            _ => return Ok(()),
        };
        // Repacking writes before it deletes, so it gets half of the free space at most.
        let limit = repository
            .space()
            .ok()
            .flatten()
            .map(|disk| format!("--max-repack-size={}", disk.available / 2));
        let error = self.run_restic(
            repository,
            &Vec::from_iter(arguments.into_iter().chain(limit.as_deref())),
            check,
        )?;
        let application = &self.directory.application;
        let error = error.map(|reason| {
            format!("cannot prune the repository on {name}; run `vagga --on {application} _backup --check` to try again. restic reports: {reason}")
        });
        match (self.state.destinations.get_mut(name), error) {
            (Some(state), error) => state.prune_error = error,
            (None, Some(error)) => common::report!("warning: {error}"),
            (None, None) => {}
        }
        Ok(())
    }
}
