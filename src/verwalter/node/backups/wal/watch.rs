//! The daemon's part: decides whether an application needs a follower, and reports the state of its log.

use std::time::Duration;

use common::cli::units;
use common::lithos_config::master::LithosDirectories;
use sys::time::UnixTime;
use verwalter_model::application::data::{DataReport, DataStatus, LogStatus};

use super::catalog::volume_of;
use super::database::DatabaseSearch;
use super::follower::SEARCH_INTERVAL;
use super::state::{LogCopy, RuntimeFile};
use crate::backups::state::{BackupState, has_elapsed};
use crate::host::data_directory::DataDirectory;

/// A copy that is older than this is shown with its age.
const CURRENT_PERIOD: Duration = Duration::from_secs(60);
const ALERT_DELAY: Duration = Duration::from_secs(180);
/// A scheduled snapshot waits this long for a new follower, because an earlier one would be no base.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Exists while this node takes the application's backups. Dropping it stops the follower.
pub struct LogWatch {
    application: String,
    search: DatabaseSearch,
    searched_at: UnixTime,
    /// The content of [`RuntimeFile::Task`].
    task: Option<DataStatus>,
    /// The time at which the follower got the current generation as its task.
    since: UnixTime,
}

impl LogWatch {
    pub fn new(application: &str) -> LogWatch {
        LogWatch {
            application: application.into(),
            search: DatabaseSearch::default(),
            searched_at: UnixTime::ZERO,
            task: None,
            since: UnixTime::ZERO,
        }
    }

    /// Returns whether a follower must run.
    pub fn update(
        &mut self,
        directory: &DataDirectory,
        status: &DataStatus,
        state: &BackupState,
        now: UnixTime,
    ) -> Result<bool, String> {
        let is_new = self
            .task
            .as_ref()
            .is_none_or(|task| task.generation != status.generation);
        if has_elapsed(self.searched_at, SEARCH_INTERVAL, now) {
            (self.search, self.searched_at) = (DatabaseSearch::run(&directory.path, &state.databases), now);
            if !self.search.databases.is_empty() {
                self.apply_settings(status);
            }
        }
        if self.search.databases.is_empty() {
            self.task = None;
            RuntimeFile::Task.remove(&self.application);
        } else if self.task.as_ref() != Some(status) {
            RuntimeFile::Task.write(&self.application, status)?;
            self.task = Some(status.clone());
            self.since = if is_new { now } else { self.since };
        }
        Ok(self.task.is_some())
    }

    fn apply_settings(&mut self, status: &DataStatus) {
        let reason = if !status.backup.stores_log() {
            "the sandbox has `log: off`"
        } else if self.is_replicated() {
            "the application has replicas"
        } else {
            return;
        };
        let databases = std::mem::take(&mut self.search.databases);
        self.search.excluded.extend(
            databases
                .iter()
                .map(|path| (volume_of(path).into(), reason.into())),
        );
    }

    fn is_replicated(&self) -> bool {
        let sandbox = LithosDirectories::of_this_host().read_sandbox(&self.application, &[]);
        sandbox
            .ok()
            .and_then(|sandbox| sandbox.application)
            .is_some_and(|config| !config.replica_nodes.is_empty())
    }

    pub fn delays_snapshot(&self, state: &BackupState, now: UnixTime) -> bool {
        let lacks_chain = |task: &DataStatus| state.log.next_base(task.generation).is_none();
        self.task.as_ref().is_some_and(lacks_chain) && !has_elapsed(self.since, START_TIMEOUT, now)
    }

    pub fn add_to(
        &self,
        report: &mut DataReport,
        state: &BackupState,
        destinations: &[String],
        now: UnixTime,
    ) {
        let mut status = LogStatus {
            volumes: self
                .search
                .databases
                .iter()
                .map(|path| volume_of(path).into())
                .collect(),
            excluded: self.search.excluded.clone(),
            ..LogStatus::default()
        };
        let (unknown, mut stalled) = (LogCopy::default(), Vec::new());
        for name in destinations.iter().filter(|_| self.task.is_some()) {
            let copy = state.log.copies.get(name).unwrap_or(&unknown);
            let mut bases = state
                .backups
                .iter()
                .filter(|backup| state.log.continues(backup, name));
            let is_restorable = bases.any(|backup| {
                backup.copies.contains_key(name)
                    && backup.log.as_ref().is_some_and(|base| base.chain == copy.chain)
            });
            match has_elapsed(copy.complete_until, CURRENT_PERIOD, now) {
                _ if !is_restorable => {}
                true => _ = status.delayed.insert(name.clone(), copy.complete_until),
                false => _ = status.current.insert(name.clone()),
            }
            if has_elapsed(copy.complete_until.max(self.since), ALERT_DELAY, now) {
                stalled.push((name, copy));
            }
            let prune_error = copy.prune_error.iter();
            report.backup_errors.extend(
                prune_error.map(|reason| format!("cannot prune PostgreSQL's log on {name}: {reason}")),
            );
        }
        // As with the backups, a full node is no emergency while another destination works.
        stalled.retain(|(_, copy)| !copy.is_full || status.current.is_empty());
        report
            .backup_errors
            .extend(stalled.into_iter().map(|(name, copy)| {
                let reason = state.log.error.as_ref().or(copy.error.as_ref());
                format!(
                    "PostgreSQL's log has not reached {name} for more than {}: {}",
                    units::duration(ALERT_DELAY),
                    reason.map_or("see `journalctl -u verwalter` on the data node", String::as_str)
                )
            }));
        report.log = Some(status).filter(|status| *status != LogStatus::default());
    }
}

impl Drop for LogWatch {
    fn drop(&mut self) {
        RuntimeFile::Task.remove(&self.application);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// Returns the status and the errors at second 1000. Each destination has the base, which starts at chunk 0.
    fn report(copies: Value) -> (Value, Vec<String>) {
        let base = json!({"copies": {"beta": "1", "gamma": "2"}, "log": {"chain": "a", "batch": 0, "databases": []}});
        let batch = json!({"chain": "a", "first": 0, "end": 1, "time": 0, "release": {}});
        let chain = json!({"generation": 0, "volumes": [], "databases": {}, "batch": batch});
        let state = BackupState {
            backups: vec![from_value(base).unwrap()],
            log: from_value(json!({"chain": chain, "copies": copies})).unwrap(),
            ..BackupState::default()
        };
        let (mut watch, mut report) = (LogWatch::new("_test"), DataReport::default());
        watch.task = Some(DataStatus::default());
        watch.add_to(
            &mut report,
            &state,
            &["beta".into(), "gamma".into()],
            UnixTime::from_secs(1000),
        );
        assert_eq!(
            state.log.needs_base_after(&state.backups[0]),
            copies["gamma"]["first"] == 5
        );
        (json!(report.log), report.backup_errors)
    }

    #[test]
    fn a_destination_is_current_then_delayed_and_then_raises_the_alert() {
        let copy = |secs: u64| json!({"chain": "a", "complete_until": secs * 1000, "error": "no route"});
        let (status, errors) = report(json!({"beta": copy(990), "gamma": copy(900)}));
        assert_eq!(
            (status, errors),
            (
                json!({"current": ["beta"], "delayed": {"gamma": 900_000}}),
                vec![]
            )
        );
        let errors = report(json!({"beta": copy(990), "gamma": copy(800)})).1;
        assert_eq!(
            errors,
            ["PostgreSQL's log has not reached gamma for more than 3m: no route"]
        );
        assert_eq!(report(json!({})).1.len(), 2);
        assert!(
            report(json!({"beta": copy(990), "gamma": {"is_full": true}}))
                .1
                .is_empty()
        );
        let after_gap = json!({"chain": "a", "first": 5, "complete_until": 990_000});
        assert_eq!(
            report(json!({"beta": copy(990), "gamma": after_gap})).0,
            json!({"current": ["beta"]})
        );
    }
}
