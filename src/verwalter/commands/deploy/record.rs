//! The facts about a deployment for a caller that prints the verdict itself.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use verwalter_model::application::status::{ApplicationJobState, ApplicationStatus};

use super::verdict::release_jobs;

#[derive(Debug, Default)]
pub struct DeploymentRecord {
    pub version: String,
    /// The last line about the release. `None` if the deployment has ended without an outcome.
    pub verdict: Option<String>,
    /// The failure of the release, without any advice.
    pub cause: Option<String>,
    /// The duration of each job that has ended, as precise as the polling of the status.
    pub job_durations: BTreeMap<String, Duration>,
    job_starts: BTreeMap<String, Instant>,
}

impl DeploymentRecord {
    pub(super) fn observe_jobs(&mut self, status: &ApplicationStatus, version: &str) {
        for (name, job) in release_jobs(status).filter(|(_, job)| job.version == version) {
            match job.state {
                ApplicationJobState::Running => {
                    self.job_starts.entry(name.clone()).or_insert_with(Instant::now);
                }
                ApplicationJobState::Done | ApplicationJobState::Failed => {
                    let duration = self
                        .job_starts
                        .get(name)
                        .map(Instant::elapsed)
                        .unwrap_or_default();
                    self.job_durations.entry(name.clone()).or_insert(duration);
                }
                _ => {}
            }
        }
    }
}
