//! Stores the latest run of each job in `PROCESSES_DIR/.jobs.json`, which survives a reboot.
//!
//! A run is on disk before its container starts, so a job never starts twice with the same configuration.
//!
//! If the file cannot be read or written, the job fails without starting.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use common::metrics::instance::InstanceExitCause;
use common::metrics::job::{JobState, JobStatus, JobStatusMap};
use serde_derive::{Deserialize, Serialize};
use sys::fs::replace;
use sys::time::UnixTime;

use super::containers::container_handle::container_exit;
use super::containers::records::ContainerRecordStore;
use super::lifecycle::{ContainerExitDetails, ContainerLifecycleEvent};
use crate::instance::ContainerInstanceConfig;
use crate::knot::message::ContainerExitStatus;

/// One run of a job, as stored on disk and passed to the new program on a reload.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobRun {
    /// The JSON description with which the job started.
    instance: String,
    status: JobStatus,
}

/// The latest run of each job, keyed by `SANDBOX/PROCESS`.
#[derive(Debug)]
pub struct JobRunStore {
    path: PathBuf,
    runs: BTreeMap<String, JobRun>,
    /// Set if the file exists but cannot be used. No job starts then, because it may have run already.
    read_error: Option<String>,
    has_unsaved_changes: bool,
    /// Whether `save` has returned an error since the last successful write.
    is_write_error_reported: bool,
}

impl JobRunStore {
    pub fn open(processes_dir: &Path) -> JobRunStore {
        let path = processes_dir.join(".jobs.json");
        let runs = match fs::read(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
            text => text.and_then(|text| Ok(serde_json::from_slice(&text)?)),
        };
        JobRunStore {
            read_error: runs.as_ref().err().map(|e| {
                format!(
                    "cannot read the results of earlier jobs from {}: {e}; repair the file, or delete it to run every \
                     job again, and then reload",
                    path.display()
                )
            }),
            runs: runs.unwrap_or_default(),
            path,
            has_unsaved_changes: false,
            is_write_error_reported: false,
        }
    }

    /// Returns the runs to pass on in a reload. There are none if the file was unreadable, so that a repaired
    /// file takes effect.
    pub fn runs_for_handover(&self) -> BTreeMap<String, JobRun> {
        match self.read_error {
            None => self.runs.clone(),
            Some(_) => BTreeMap::new(),
        }
    }

    /// Takes over the runs from before a reload. They override the file, which may have been deleted, damaged
    /// or replaced, or may now be in another `processes-dir`.
    pub fn inherit(&mut self, runs: BTreeMap<String, JobRun>) {
        if runs.iter().any(|(key, run)| self.runs.get(key) != Some(run)) {
            self.runs.extend(runs);
            self.read_error = None;
            self.has_unsaved_changes = true;
        }
    }

    /// Returns the JSON description with which each job was last started.
    pub fn started_jobs(&self) -> BTreeMap<String, String> {
        self.runs
            .iter()
            .map(|(key, run)| (key.clone(), run.instance.clone()))
            .collect()
    }

    pub fn statuses(&self) -> JobStatusMap {
        self.runs
            .iter()
            .map(|(key, run)| (key.clone(), run.status.clone()))
            .collect()
    }

    /// Returns the start time and the state of the latest run that the timer of `key` has started.
    pub fn last_timer_run(&self, key: &str) -> Option<(UnixTime, JobState)> {
        let status = &self.runs.get(key)?.status;
        Some((
            UnixTime::from_millis(status.revision.as_ref()?.parse().ok()?),
            status.state,
        ))
    }

    /// Records that the job `key` is about to start. The job must not start if this fails. The run of a
    /// timer has its `start_time` as the revision.
    pub fn record_start(
        &mut self,
        key: &str,
        instance: &str,
        start_time: Option<UnixTime>,
    ) -> Result<(), String> {
        let status = JobStatus {
            state: JobState::Running,
            revision: match start_time {
                Some(time) => Some(time.as_millis().to_string()),
                None => ContainerInstanceConfig::parse(instance)
                    .ok()
                    .and_then(|config| config.revision),
            },
            exit_code: None,
        };
        self.runs.insert(
            key.to_string(),
            JobRun {
                instance: instance.to_string(),
                status,
            },
        );
        self.has_unsaved_changes = true;
        self.read_error.clone().map_or_else(|| self.write(), Err)
    }

    /// Records the result if `event` ends the running job `key`.
    pub fn record_event(&mut self, key: &str, event: &ContainerLifecycleEvent, is_stop_requested: bool) {
        let result = match event {
            ContainerLifecycleEvent::Exited(_) | ContainerLifecycleEvent::Failed { .. }
                if is_stop_requested =>
            {
                (JobState::Interrupted, None)
            }
            ContainerLifecycleEvent::Exited(exit) => job_result(exit),
            ContainerLifecycleEvent::Failed { .. } => (JobState::Failed, None),
            _ => return,
        };
        if let Some(run) = self
            .runs
            .get_mut(key)
            .filter(|run| run.status.state == JobState::Running)
        {
            (run.status.state, run.status.exit_code) = result;
            self.has_unsaved_changes = true;
        }
    }

    /// Completes the runs that ended while no supervisor was running. A run without an exit record was
    /// interrupted, usually by a reboot. `is_alive` receives a container name.
    pub fn recover(&mut self, records: &ContainerRecordStore, is_alive: impl Fn(&str) -> bool) {
        for (key, run) in &mut self.runs {
            let name = format!("{key}.0");
            if run.status.state != JobState::Running || is_alive(&name) {
                continue;
            }
            let exit = records
                .exit_text(&name)
                .and_then(|text| ContainerExitStatus::parse(&text));
            let is_normal = exit.as_ref().is_some_and(|exit| exit.normal);
            (run.status.state, run.status.exit_code) =
                job_result(&container_exit(is_normal, exit.as_ref(), None));
            self.has_unsaved_changes = true;
        }
    }

    /// A run in progress always stays, so that verwalter can wait until a cancelled job has exited.
    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        let count = self.runs.len();
        self.runs
            .retain(|key, run| keep(key) || run.status.state == JobState::Running);
        self.has_unsaved_changes |= self.runs.len() != count;
    }

    /// Writes the runs to disk if they have changed. Every call retries a failed write, but only the first
    /// failure returns an error, so that a full disk does not flood the log.
    pub fn save(&mut self) -> Result<(), String> {
        if !self.has_unsaved_changes || self.read_error.is_some() {
            return Ok(());
        }
        match self.write() {
            Err(e) if !std::mem::replace(&mut self.is_write_error_reported, true) => Err(e),
            _ => Ok(()),
        }
    }

    fn write(&mut self) -> Result<(), String> {
        let write = || {
            self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
            // The descriptions contain template variables, which may be passwords.
            replace(&self.path, &serde_json::to_vec(&self.runs)?, 0o600)
        };
        write().map_err(|e| {
            format!("cannot record the state of jobs in {}: {e}; check free space and permissions in processes-dir", self.path.display())
        })?;
        self.has_unsaved_changes = false;
        self.is_write_error_reported = false;
        Ok(())
    }
}

/// Returns the state and exit code of a job whose container has exited.
fn job_result(exit: &ContainerExitDetails) -> (JobState, Option<u8>) {
    let killed_by = |signal: u8| (JobState::Failed, Some(signal.saturating_add(128)));
    match exit.cause {
        // A program that handles the stop signal often exits with code 0 without finishing its work.
        _ if exit.stop_requested => (JobState::Interrupted, None),
        InstanceExitCause::Code(code) if exit.normal => (JobState::Done, Some(code)),
        InstanceExitCause::Code(code) => (JobState::Failed, Some(code)),
        InstanceExitCause::Signal(signal) => killed_by(signal),
        // The OOM killer killed a helper process, and the main process succeeded anyway.
        // `normal` alone is not enough, because it is also set after SIGTERM.
        InstanceExitCause::Memory if exit.normal && exit.signal.is_none() => (JobState::Done, Some(0)),
        InstanceExitCause::Memory => killed_by(exit.signal.unwrap_or(libc::SIGKILL as u8)),
        InstanceExitCause::Setup => (JobState::Failed, None),
        InstanceExitCause::Unhealthy | InstanceExitCause::Unknown => (JobState::Interrupted, None),
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    const INSTANCE: &str = r#"{"instances":1,"image":"a","config":"/c","revision":"v1","kind":"Job"}"#;

    #[test]
    fn only_a_normal_exit_code_counts_as_done() {
        for (cause, normal, stop_requested, expected) in [
            (InstanceExitCause::Code(0), true, false, "done"),
            (InstanceExitCause::Code(3), false, false, "failed, exit code 3"),
            (InstanceExitCause::Code(0), true, true, "interrupted"),
            (
                InstanceExitCause::Signal(15),
                true,
                false,
                "failed, exit code 143",
            ),
            (InstanceExitCause::Memory, false, false, "failed, exit code 137"),
        ] {
            let dir = TestTempDir::new();
            let mut store = JobRunStore::open(&dir.0);
            store.record_start("app/job", INSTANCE, None).unwrap();
            let exit = ContainerExitDetails {
                cause,
                stop_requested,
                ..container_exit(normal, None, None)
            };
            store.record_event("app/job", &ContainerLifecycleEvent::Exited(exit), false);
            store.save().unwrap();
            let status = &JobRunStore::open(&dir.0).statuses()["app/job"];
            assert_eq!(
                (status.to_string().as_str(), status.revision.as_deref()),
                (expected, Some("v1"))
            );
        }
    }

    #[test]
    fn job_killed_by_sigterm_after_an_oom_kill_has_failed() {
        let outcome = ContainerExitStatus {
            signal: Some(libc::SIGTERM),
            normal: true,
            ..ContainerExitStatus::INIT_OOM_KILLED
        };
        let exit = container_exit(true, Some(&outcome), None);
        assert_eq!(job_result(&exit), (JobState::Failed, Some(143)));
    }

    #[test]
    fn failed_write_is_reported_once_and_retried() {
        let dir = TestTempDir::new();
        let mut store = JobRunStore::open(&dir.0);
        store.record_start("app/job", INSTANCE, None).unwrap();
        // A directory in place of the file makes writes fail, even for root.
        fs::remove_file(&store.path).unwrap();
        fs::create_dir(&store.path).unwrap();
        store.record_event(
            "app/job",
            &ContainerLifecycleEvent::Failed { counted: true },
            false,
        );
        assert!(store.save().is_err());
        assert_eq!(store.save(), Ok(()));
        assert!(store.record_start("app/other", INSTANCE, None).is_err());
        fs::remove_dir(&store.path).unwrap();
        store.save().unwrap();
        assert_eq!(
            JobRunStore::open(&dir.0).statuses()["app/job"].state,
            JobState::Failed
        );
    }

    #[test]
    fn run_without_container_or_exit_record_was_interrupted() {
        let dir = TestTempDir::new();
        JobRunStore::open(&dir.0)
            .record_start("app/job", INSTANCE, None)
            .unwrap();
        let (mut store, records) = (JobRunStore::open(&dir.0), ContainerRecordStore::new(&dir.0));
        store.recover(&records, |name| name == "app/job.0");
        assert_eq!(store.statuses()["app/job"].state, JobState::Running);
        store.recover(&records, |_| false);
        assert_eq!(store.statuses()["app/job"].state, JobState::Interrupted);
        assert_eq!(store.started_jobs()["app/job"], INSTANCE);
    }

    #[test]
    fn damaged_file_prevents_starts_and_is_not_overwritten() {
        let dir = TestTempDir::new();
        fs::write(dir.0.join(".jobs.json"), "{").unwrap();
        let mut store = JobRunStore::open(&dir.0);
        assert!(
            store
                .record_start("app/job", INSTANCE, None)
                .unwrap_err()
                .contains(".jobs.json")
        );
        store.save().unwrap();
        assert!(store.runs_for_handover().is_empty());
        assert_eq!(fs::read_to_string(dir.0.join(".jobs.json")).unwrap(), "{");
    }
}
