//! Follows the release of an application: its jobs, its problems and its URLs.

use std::time::Duration;

use sys::time::MonotonicTime;
use verwalter_model::application::status::{
    ApplicationJobState, ApplicationJobStatus, ApplicationReleaseOutcome, ApplicationStatus, ReleasePhase,
    STABILITY_PERIOD,
};
use verwalter_model::distribution::messages::ReleaseRolloutStatus;

use crate::deploy::outcome::{count_running, RolloutMonitor, EXIT_ROLLED_BACK, EXIT_UNFINISHED};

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
    /// Returns `None` if the leader runs 0.11, or if this release is not the newest one in the schedule.
    fn phase(&self, status: &ApplicationStatus) -> Option<ReleasePhase> {
        let newest = status.newest.as_ref()?;
        (newest.version == self.version).then_some(newest.phase)
    }

    /// Returns the lines about jobs and problems that have not been printed yet.
    pub fn application_messages(&mut self, status: &ApplicationStatus) -> Vec<String> {
        let is_deployed = self.phase(status) == Some(ReleasePhase::Deployed);
        let was_deployed = *self.was_deployed.get_or_insert(is_deployed);
        let is_waiting = status.preparing.as_ref() == Some(&self.version);
        let jobs = release_jobs(status).filter(|_| !was_deployed).filter_map(|(name, job)| {
            let (node, is_own) = (&job.node, job.version == self.version);
            Some(match (job.state, is_own) {
                (ApplicationJobState::Running, true) => format!("job {name} is running on {node}"),
                (ApplicationJobState::Running, false) if is_waiting => {
                    format!("waiting for job {name} of {} on {node}; if it hangs, run `vagga --on {} _cancel` and \
                         deploy again", job.version, self.application)
                }
                (ApplicationJobState::Done, true) => format!("job {name} succeeded on {node}"),
                _ => return None,
            })
        });
        let problems = status
            .problems
            .iter()
            .filter(|problem| problem.broken_domain.is_none())
            .map(|problem| format!("warning: {}", problem.message));
        let snapshot = status.data.iter().filter(|_| is_waiting).filter_map(|data| {
            Some(format!(
                "backing up the volumes on {} before job {}",
                data.node,
                data.snapshot_request.as_ref()?.job
            ))
        });
        let lines = snapshot.chain(jobs).chain(problems);
        lines.filter(|line| self.printed.insert(line.clone())).collect()
    }

    /// Returns the exit code and the final messages once the release of an application has an outcome.
    pub fn check_application(
        &mut self,
        status: &ReleaseRolloutStatus,
        now: MonotonicTime,
        is_timed_out: bool,
    ) -> Option<(i32, Vec<String>)> {
        let application = status.application.as_ref()?;
        self.check_abandoned(status, application)
            .or_else(|| self.check_deployed(status, application, now, is_timed_out))
    }

    /// Reports a release that has ended without a rollback and without reaching all nodes.
    fn check_abandoned(
        &mut self,
        status: &ReleaseRolloutStatus,
        application: &ApplicationStatus,
    ) -> Option<(i32, Vec<String>)> {
        let outcome = application.results.get(&self.version);
        if outcome.is_some_and(|outcome| outcome.result == ApplicationReleaseOutcome::Cancelled) {
            let is_first = status
                .rollout
                .as_ref()
                .is_none_or(|rollout| rollout.from.is_empty());
            return Some(if self.is_cancellation && is_first {
                (
                    0,
                    vec![format!("the first release of {} was cancelled", self.application)],
                )
            } else {
                (EXIT_UNFINISHED, vec![format!("{} was cancelled", self.name())])
            });
        }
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
                Some((EXIT_UNFINISHED, vec![line]))
            }
            Some((ApplicationReleaseOutcome::JobFailed, reason)) => {
                let line = format!(
                    "{} was not deployed: {}",
                    self.name(),
                    reason.unwrap_or("a job failed")
                );
                Some((EXIT_ROLLED_BACK, vec![line]))
            }
            _ => None,
        }
    }

    /// Reports the scheduler's verdict on the rollout, once the nodes and their proxies reflect it.
    fn check_deployed(
        &mut self,
        status: &ReleaseRolloutStatus,
        application: &ApplicationStatus,
        now: MonotonicTime,
        is_timed_out: bool,
    ) -> Option<(i32, Vec<String>)> {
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
        let is_stable = match self.phase(application) {
            // The verdict may be old, because a deployment without changes reuses the running release.
            Some(phase) => {
                phase == ReleasePhase::Deployed && (is_running || application.errors().next().is_some())
            }
            None => self
                .all_running_since
                .is_some_and(|since| now >= since + STABILITY_PERIOD),
        };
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
        } else if !is_timed_out
            && self
                .all_running_since
                .is_some_and(|since| now < since + STABILITY_PERIOD)
        {
            // The operator may just have repaired a node, whose next check then withdraws the error.
            return None;
        }
        if !lines.is_empty() {
            lines.push(format!(
                "{} was rolled out, but is not fully available; fix the errors above",
                self.name()
            ));
            return Some((EXIT_UNFINISHED, lines));
        }
        self.report_urls(status, application, now).map(|lines| (0, lines))
    }

    /// Names only the URLs that work on every node. Returns `None` while a new certificate may still arrive.
    fn report_urls(
        &self,
        status: &ReleaseRolloutStatus,
        application: &ApplicationStatus,
        now: MonotonicTime,
    ) -> Option<Vec<String>> {
        let (mut lines, mut urls) = (Vec::new(), Vec::new());
        for domain in &status.domains {
            let mut problems = application.problems.iter();
            let mut nodes = status.nodes.iter();
            if let Some(problem) = problems.find(|problem| problem.broken_domain.as_ref() == Some(domain)) {
                lines.push(format!(
                    "warning: https://{domain} does not work yet: {}",
                    problem.message
                ));
            } else if let Some((node, _)) = nodes.find(|(_, node)| node.unverified_domains.contains(domain)) {
                if self
                    .all_running_since
                    .is_some_and(|since| now < since + PROXY_TIMEOUT)
                {
                    return None;
                }
                lines.push(format!(
                    "warning: https://{domain} does not work yet: {node} has no valid certificate for it; \
                     `vagga --on {} _ps` shows whether that lasts",
                    self.application
                ));
            } else {
                urls.push(format!("https://{domain}"));
            }
        }
        let separator = if urls.is_empty() { "" } else { ": " };
        lines.push(format!(
            "{} is running{separator}{}",
            self.name(),
            urls.join(", ")
        ));
        Some(lines)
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
        // Only the scheduler's reason distinguishes a time limit from other interruptions.
        let verdict = status
            .application
            .as_ref()
            .and_then(|application| application.results.get(&self.version)?.reason.clone());
        let reason = verdict
            .filter(|_| job.state == ApplicationJobState::Interrupted)
            .unwrap_or_else(|| format!("job {name} {problem} on {}", job.node));
        format!("{} was not deployed: {reason}{suffix}", self.name())
    }
}
