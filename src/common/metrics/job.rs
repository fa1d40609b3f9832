//! The status of lithos jobs, which `lithos_tree` publishes as JSON in `PREFIX.jobs`, next to its metrics files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use serde_derive::{Deserialize, Serialize};
use sys::fs::replace;
use sys::path::with_suffix;

/// The progress or result of a job's latest run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    Running,
    Done,
    /// The job exited with an error, was killed or could not be started.
    Failed,
    /// lithos stopped the job, or the host went down while it was running.
    Interrupted,
}

/// The latest run of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStatus {
    pub state: JobState,
    /// The `revision` with which the run started. The processes file may already have a newer one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// The exit code, or 128 plus the signal number. `None` unless the process ran to its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<u8>,
}

/// Formats the status for users, such as `failed, exit code 3`.
impl fmt::Display for JobStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.state, self.exit_code) {
            (JobState::Running, _) => f.write_str("running"),
            (JobState::Done, _) => f.write_str("done"),
            (JobState::Failed, Some(code)) => write!(f, "failed, exit code {code}"),
            (JobState::Failed, None) => f.write_str("failed to start"),
            (JobState::Interrupted, _) => f.write_str("interrupted"),
        }
    }
}

/// The latest run of each job, keyed by `SANDBOX/PROCESS`. A job that has never started is absent.
pub type JobStatusMap = BTreeMap<String, JobStatus>;

fn path(prefix: &Path) -> PathBuf {
    with_suffix(prefix, ".jobs")
}

/// Reads the jobs of the supervisor whose metrics files are at `prefix`. The result is empty if there are no
/// jobs, or if the supervisor has shut down.
pub fn read(prefix: &Path) -> io::Result<JobStatusMap> {
    match fs::read(path(prefix)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(JobStatusMap::new()),
        text => Ok(serde_json::from_slice(&text?)?),
    }
}

/// Replaces the published jobs atomically. Removes the file if `jobs` is empty.
pub fn publish(prefix: &Path, jobs: &JobStatusMap) -> io::Result<()> {
    if !jobs.is_empty() {
        return replace(&path(prefix), &serde_json::to_vec(jobs)?, 0o644);
    }
    match fs::remove_file(path(prefix)) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn publishes_and_reads_jobs() {
        let dir = TestTempDir::new();
        let prefix = dir.0.join("metrics");
        let status = JobStatus {
            state: JobState::Failed,
            revision: Some("v2".into()),
            exit_code: Some(3),
        };
        let jobs = JobStatusMap::from([("shop/migrate".into(), status)]);
        publish(&prefix, &jobs).unwrap();
        assert_eq!(
            fs::read_to_string(dir.0.join("metrics.jobs")).unwrap(),
            r#"{"shop/migrate":{"state":"failed","revision":"v2","exit_code":3}}"#
        );
        assert_eq!(read(&prefix).unwrap(), jobs);
        publish(&prefix, &JobStatusMap::new()).unwrap();
        assert!(read(&prefix).unwrap().is_empty() && !path(&prefix).exists());
    }
}
