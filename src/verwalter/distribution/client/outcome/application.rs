//! Follows the release of an application: its jobs, its problems and its URLs.

use std::time::Duration;

use super::{count_running, RolloutMonitor, EXIT_ROLLED_BACK, EXIT_UNFINISHED, MIN_READY_TIME};
use crate::sys::time::MonotonicTime;
use crate::verwalter::applications::status::{
    ApplicationJobState, ApplicationJobStatus, ApplicationReleaseOutcome, ApplicationStatus,
};
use crate::verwalter::distribution::messages::ReleaseRolloutStatus;

/// Time that Caddy gets to serve the domains on every node, after all instances are running.
const PROXY_TIMEOUT: Duration = Duration::from_secs(15);

/// Scheduled commands run independently of a release.
fn release_jobs(status: &ApplicationStatus) -> impl Iterator<Item = (&String, &ApplicationJobStatus)> {
    status.jobs.iter().filter(|(_, job)| job.next_run_at.is_none())
}

/// Returns whether a release job is running, which counts as progress however long it takes.
pub fn has_running_release_job(status: &ApplicationStatus) -> bool {
    release_jobs(status).any(|(_, job)| job.state == ApplicationJobState::Running)
}

impl RolloutMonitor {
    /// Returns the lines about jobs and problems that have not been printed yet.
    pub(super) fn application_messages(&mut self, status: &ApplicationStatus) -> Vec<String> {
        let jobs = release_jobs(status).filter_map(|(name, job)| {
            let (node, is_own) = (&job.node, job.version == self.version);
            Some(match (job.state, is_own) {
                (ApplicationJobState::Running, true) => format!("job {name} is running on {node}"),
                (ApplicationJobState::Running, false) => {
                    format!("waiting for job {name} of {} on {node}", job.version)
                }
                (ApplicationJobState::Done, true) => format!("job {name} succeeded on {node}"),
                _ => return None,
            })
        });
        let problems = status
            .problems
            .iter()
            .map(|problem| format!("warning: {}", problem.message));
        let lines = jobs.chain(problems);
        lines.filter(|line| self.printed.insert(line.clone())).collect()
    }

    /// Returns the exit code and the final messages once the release of an application has an outcome.
    pub(super) fn check_application(
        &mut self,
        status: &ReleaseRolloutStatus,
        now: MonotonicTime,
        is_timed_out: bool,
    ) -> Option<(i32, Vec<String>)> {
        let application = status.application.as_ref()?;
        let outcome = application.results.get(&self.version);
        let mut jobs = release_jobs(application).filter(|(_, job)| job.version == self.version);
        if let Some((name, job)) = jobs.find(|(_, job)| {
            matches!(
                job.state,
                ApplicationJobState::Failed | ApplicationJobState::Interrupted
            )
        }) {
            self.failed_job = Some((name.clone(), job.node.clone()));
            return Some((
                EXIT_ROLLED_BACK,
                vec![self.describe_job_failure(status, name, job)],
            ));
        }
        match outcome.map(|outcome| (outcome.result, outcome.reason.as_deref())) {
            Some((ApplicationReleaseOutcome::Superseded, _)) => {
                let line = format!("{} was superseded by a newer release", self.name());
                return Some((EXIT_UNFINISHED, vec![line]));
            }
            Some((ApplicationReleaseOutcome::JobFailed, reason)) => {
                let line = format!(
                    "{} was not deployed: {}",
                    self.name(),
                    reason.unwrap_or("a job failed")
                );
                return Some((EXIT_ROLLED_BACK, vec![line]));
            }
            _ => {}
        }
        let rollout = status.rollout.as_ref()?;
        if application.preparing.as_ref() == Some(&self.version) {
            return None;
        }
        if rollout.failed.as_ref() == Some(&self.version) && rollout.to.is_empty() {
            let reason = rollout.failure_reason.as_deref().unwrap_or_default();
            return Some((
                EXIT_ROLLED_BACK,
                vec![format!("{} failed: {reason}", self.name())],
            ));
        }
        let (healthy, all) = count_running(status, &self.version);
        let is_running = all > 0 && healthy == all && rollout.to == self.version;
        self.all_running_since = is_running.then(|| self.all_running_since.unwrap_or(now));
        let is_stable = self
            .all_running_since
            .is_some_and(|since| now >= since + MIN_READY_TIME);
        if !is_stable || rollout.from != rollout.to {
            return self.check_replaced(status, is_timed_out);
        }
        let problems = application.errors();
        let mut lines: Vec<String> = problems
            .map(|problem| format!("error: {}", problem.message))
            .collect();
        let proxy_errors = status.nodes.iter().filter_map(|(name, node)| {
            let error = node.proxy_error.as_ref()?;
            Some(format!("error: HTTPS is unavailable on {name}: {error}"))
        });
        if lines.is_empty() {
            lines.extend(proxy_errors);
            if !lines.is_empty() && now < self.all_running_since? + PROXY_TIMEOUT {
                return None;
            }
        }
        if !lines.is_empty() {
            lines.push(format!(
                "{} was rolled out, but is not fully available; fix the errors above",
                self.name()
            ));
            return Some((EXIT_UNFINISHED, lines));
        }
        let urls: Vec<String> = status
            .domains
            .iter()
            .map(|domain| format!("https://{domain}"))
            .collect();
        let separator = if urls.is_empty() { "" } else { ": " };
        Some((
            0,
            vec![format!(
                "{} is running{separator}{}",
                self.name(),
                urls.join(", ")
            )],
        ))
    }

    fn describe_job_failure(
        &self,
        status: &ReleaseRolloutStatus,
        name: &str,
        job: &ApplicationJobStatus,
    ) -> String {
        let problem = match (job.state, job.exit_code) {
            (ApplicationJobState::Interrupted, _) => "was interrupted".into(),
            (_, Some(code)) => format!("failed with exit code {code}"),
            (_, None) => "failed".into(),
        };
        let current = status.rollout.as_ref().map(|rollout| &rollout.to);
        let current = current.filter(|version| !version.is_empty() && **version != self.version);
        let suffix = current
            .map(|version| format!("; {version} is still running"))
            .unwrap_or_default();
        format!(
            "{} was not deployed: job {name} {problem} on {}{suffix}",
            self.name(),
            job.node
        )
    }
}
