//! Checks and prunes a destination's repositories. Both steps record restic's verdict, and fail only if they could not get one.

use std::time::Duration;

use sys::time::UnixTime;

use super::catalog::VolumeBackup;
use super::child::ProgressCheck;
use super::destination::DestinationWorker;
use super::repository::ResticRepository;
use super::restic_error::{ResticError, rejected_write};
use super::settings::OFF_SITE;
use super::wal::storage::{LogRetention, LogStorage};

const CHECKS_PER_FULL_READ: u32 = 7;
const IDLE_PERIOD: Duration = Duration::from_secs(60);

impl DestinationWorker<'_> {
    /// Returns restic's error, if any. Fails if the storage is unreachable or rejects a write, which is no evidence
    /// of damage.
    fn run_maintenance(
        &self,
        repository: &ResticRepository,
        arguments: &[&str],
        check: ProgressCheck,
    ) -> Result<Option<String>, String> {
        let output = self.run_restic(&mut repository.command(arguments), None, check)?;
        if output.exit_code.is_none() {
            return Err("restic was killed; check the node's free memory".into());
        }
        if let Some(cause) = rejected_write(&output) {
            return Err(format!(
                "the storage has rejected restic's lock or index files ({cause}); check its free space, quota and permissions"
            ));
        }
        let error = output.into_result().err();
        if error.is_some() {
            self.repository
                .query_with(&["--no-lock", "cat", "config"], check)?;
        }
        Ok(error)
    }

    pub fn check(&self, reads_everything: bool, check: ProgressCheck) -> Result<(), String> {
        let (name, application, now) = (self.name, &self.copies.directory.application, UnixTime::now());
        let mut state = self.copies.load();
        let record = state.destination_mut(name);
        let subset = format!(
            "--read-data-subset={}/{CHECKS_PER_FULL_READ}",
            record.checks % CHECKS_PER_FULL_READ + 1
        );
        // Only a complete read can show that the damage is gone.
        let scope = |error: &Option<String>| match reads_everything || error.is_some() {
            true => "--read-data",
            false => &subset,
        };
        let error = self.find_damage(
            &self.repository,
            &["check", "--quiet", scope(&record.check_error)],
            check,
        )?;
        let log_error = self.check_log(scope(&record.log_check_error), check)?;
        self.update(|record| {
            (record.checked_at, record.checks) = (Some(now), record.checks + u32::from(error.is_none()));
            let describe = |repository: &str, reason: String| {
                format!("{repository} on {name} failed its check; repair it or move it away, and run `vagga backup --on {application} --check`. restic reports: {reason}")
            };
            record.check_error = error.map(|reason| describe("the repository", reason));
            record.log_check_error = log_error.map(|reason| describe(&format!("the repository _log.{application} with PostgreSQL's log"), reason));
        })
    }

    fn find_damage(
        &self,
        repository: &ResticRepository,
        arguments: &[&str],
        check: ProgressCheck,
    ) -> Result<Option<String>, String> {
        match self.run_maintenance(repository, arguments, check)? {
            // The connection may have been lost only during the first attempt. Damage also fails the second one.
            Some(_) => self.run_maintenance(repository, arguments, check),
            None => Ok(None),
        }
    }

    /// restic's lock would stop the uploads of the log. Only a deletion disturbs the check.
    fn check_log(&self, scope: &str, check: ProgressCheck) -> Result<Option<String>, String> {
        if !self.may_have_log() {
            return Ok(None);
        }
        let storage = LogStorage::open(self.copies.settings, self.copies.directory, self.name)?;
        let mut lock = storage.maintenance_lock()?;
        lock.wait(check)?;
        let error = self.find_damage(
            &storage.repository,
            &["--no-lock", "check", "--quiet", scope],
            check,
        )?;
        Ok(match error.map(ResticError::from_output) {
            Some(ResticError::MissingRepository(_)) => None,
            error => error.map(String::from),
        })
    }

    fn may_have_log(&self) -> bool {
        let state = self.copies.load();
        let is_stored_base =
            |backup: &VolumeBackup| backup.log.is_some() && backup.copies.contains_key(self.name);
        state.log.copies.contains_key(self.name) || state.backups.iter().any(is_stored_base)
    }

    /// Returns whether the destination may have had some of PostgreSQL's log. A failure must not stop the backups.
    pub(super) fn prune_log(&self, retention: LogRetention, check: ProgressCheck) -> bool {
        if !self.may_have_log() {
            return false;
        }
        let name = self.name;
        let storage = LogStorage::open(self.copies.settings, self.copies.directory, name);
        if let Err(reason) = storage.and_then(|storage| storage.prune(retention, check)) {
            common::report!("warning: cannot prune PostgreSQL's log on {name}: {reason}");
        }
        true
    }

    pub fn prune(&self, check: ProgressCheck) -> Result<(), String> {
        let (name, application, state) = (self.name, &self.copies.directory.application, self.copies.load());
        let expired = self.copies.plan(&state).expired(name);
        let mut arguments = if expired.is_empty() {
            vec!["prune", "--quiet"]
        } else {
            [&["forget", "--quiet", "--prune"], &expired[..]].concat()
        };
        let may_be_full = state.destinations.get(name).is_some_and(|record| {
            record.has_failed_write()
                || record.maintenance_failures.error.is_some()
                || record.prune_error.is_some()
        });
        if may_be_full && let Err(reason) = self.repository.remove_partial_files(check) {
            common::report!("warning: cannot remove partial files from {name}: {reason}");
        }
        let period = self.copies.status.backup.retention().recent_period();
        let is_full = state
            .destinations
            .get(name)
            .is_some_and(|record| record.full_at > Some(record.pruned_at));
        match state.log.copies.get(name) {
            _ if is_full && name == OFF_SITE => {
                _ = self.prune_log(LogRetention::Recent(Duration::ZERO), check)
            }
            // The follower prunes after a number of uploads, which an idle database does not reach.
            Some(copy) if copy.stored_until + IDLE_PERIOD > UnixTime::now() => {}
            Some(_) => _ = self.prune_log(LogRetention::Recent(period), check),
            None => _ = self.prune_log(LogRetention::Remainder(period), check),
        }
        // Repacking writes before it deletes, so it gets half of the free space at most.
        let disk = self.repository.space_with(check)?;
        let limit = disk.map(|disk| disk.available / 2).or(may_be_full.then_some(0));
        let limit = limit.map(|bytes| format!("--max-repack-size={bytes}"));
        arguments.extend(limit.as_deref());
        let error = self.run_maintenance(&self.repository, &arguments, check)?;
        let has_failed = error.is_some();
        self.copies.update(|state| {
            state.remove_copies(name, |snapshot| expired.contains(&snapshot));
            let record = state.destination_mut(name);
            record.pruned_at = UnixTime::now();
            record.prune_error = error.map(|reason| {
                format!("cannot prune the repository on {name}; run `vagga backup --on {application} --check` to try again. restic reports: {reason}")
            });
        })?;
        if has_failed {
            self.list(check)?;
        }
        Ok(())
    }
}
