//! Displays the release machine's verdict on a release, with its jobs, its problems and its URLs.

use std::time::Duration;

use sys::time::MonotonicTime;
use verwalter_model::application::health::ServiceState;
use verwalter_model::application::request_log;
use verwalter_model::application::status::{
    ApplicationJobState, ApplicationJobStatus, ApplicationReleaseOutcome, ApplicationStatus, ReleasePhase,
    STABILITY_PERIOD,
};
use verwalter_model::application::summary::{describe_failing_service, has_only_failing_requests};
use verwalter_model::application::verdict::RollbackVeto;
use verwalter_model::distribution::ipc::RoleHealthLevel;
use verwalter_model::distribution::messages::ReleaseRolloutStatus;

use crate::deploy::outcome::{EXIT_ROLLED_BACK, EXIT_UNFINISHED, PhaseEvent, RolloutMonitor, count_running};

/// Time that Caddy gets to serve the domains on every node, after all instances are running.
const PROXY_TIMEOUT: Duration = Duration::from_secs(15);

/// The output of a service is shown once it has been starting for this long.
const SLOW_START_SECS: u32 = 15;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct SlowService<'a> {
    pub name: &'a String,
    pub node: &'a String,
    /// Whether the instance belongs to the release that an automatic rollback restores.
    pub is_restored: bool,
}

/// Scheduled commands run independently of a release.
pub fn release_jobs(status: &ApplicationStatus) -> impl Iterator<Item = (&String, &ApplicationJobStatus)> {
    status.jobs.iter().filter(|(_, job)| job.next_run_at.is_none())
}

/// Returns whether a release job is running, which counts as progress however long it takes.
pub fn has_running_release_job(status: &ApplicationStatus) -> bool {
    release_jobs(status).any(|(_, job)| job.state == ApplicationJobState::Running)
}

/// Returns whether the leader reports all expected instances as ready.
fn has_all_instances(status: &ApplicationStatus) -> bool {
    let mut services = status.services.values();
    services.all(|health| health.state == ServiceState::Stopped || health.ready >= health.expected)
}

/// Returns the failure and the last output that each node reports now.
pub fn current_failures(status: &ReleaseRolloutStatus) -> impl Iterator<Item = (&String, &Vec<String>)> {
    let nodes = status.nodes.iter();
    nodes.filter_map(|(name, node)| match &node.active_version.as_ref()?.state {
        RoleHealthLevel::Failing(report) => Some((name, report)),
        _ => None,
    })
}

impl RolloutMonitor {
    /// Returns `None` if this release is not the newest one in the schedule.
    fn phase(&self, status: &ApplicationStatus) -> Option<ReleasePhase> {
        let newest = status.newest.as_ref()?;
        (newest.version == self.version).then_some(newest.phase)
    }

    /// Returns whether the leader will end the release by itself, because each phase has a deadline.
    pub fn awaits_verdict(&self, status: &ApplicationStatus) -> bool {
        use ReleasePhase::{Preparing, RollingOut, Stabilizing};
        matches!(self.phase(status), Some(Preparing | RollingOut | Stabilizing))
            || self.is_rolling_back(status)
    }

    fn is_rolling_back(&self, status: &ApplicationStatus) -> bool {
        status.rolling_back.as_ref() == Some(&self.version)
    }

    /// Returns each service that is slow to start, with a node on which it does. During an automatic rollback, these
    /// are the services of the previous release.
    pub fn slow_services<'a>(
        &self,
        status: &'a ReleaseRolloutStatus,
        now: MonotonicTime,
    ) -> Vec<SlowService<'a>> {
        let Some(application) = status
            .application
            .as_ref()
            .filter(|application| self.awaits_verdict(application))
        else {
            return Vec::new();
        };
        let is_preparing = application.preparing.as_ref() == Some(&self.version);
        let is_restored = self.is_rolling_back(application);
        let is_slow = |name: &String| match application.services.get(name) {
            Some(health) if !is_restored && !self.is_cancellation => health.starting_secs >= SLOW_START_SECS,
            // The leader lists no new service before the rollout, and may still count an abandoned instance.
            _ => self.waits.elapsed(now).as_secs() >= SLOW_START_SECS.into(),
        };
        let mut slow = Vec::new();
        for (node, state) in &status.nodes {
            let Some(active) = &state.active_version else {
                continue;
            };
            // The slow instances of a node that has not been updated belong to another release.
            let is_updated = (active.version == self.version) != is_restored;
            for name in active.pending_checks.keys() {
                if (is_updated || is_preparing && self.dependencies.contains(name)) && is_slow(name) {
                    slow.push(SlowService {
                        name,
                        node,
                        is_restored,
                    });
                }
            }
        }
        slow.sort();
        slow.dedup_by_key(|service| service.name);
        slow
    }

    /// Returns the line that announces the output of each slow service, once.
    pub fn slow_start_messages(&mut self, status: &ReleaseRolloutStatus, now: MonotonicTime) -> Vec<String> {
        let next_step = match self.can_be_cancelled(status) && !self.is_cancellation {
            true => format!("to give up, run `vagga cancel --on {}`", self.application),
            false => "if it hangs, deploy a fix".into(),
        };
        let lines = self
            .slow_services(status, now)
            .into_iter()
            .map(|service| match service.name {
                name if service.is_restored => format!("{name} of the previous release is still starting"),
                name if self.services_with_volumes.contains(name) => {
                    format!("{name} is still starting, and may be migrating its data; {next_step}")
                }
                name => format!("{name} is still starting; {next_step}"),
            });
        Vec::from_iter(lines)
            .into_iter()
            .filter(|line| self.printed.insert(line.clone()))
            .collect()
    }

    fn can_be_cancelled(&self, status: &ReleaseRolloutStatus) -> bool {
        let mut preparing = status
            .application
            .iter()
            .filter_map(|application| application.preparing.as_ref());
        preparing.any(|version| *version == self.version)
            || status
                .rollout
                .as_ref()
                .is_some_and(|rollout| rollout.to == self.version && rollout.from != rollout.to)
    }

    /// Records the start and the end of the release's backup and jobs.
    fn follow_phases(&mut self, status: &ApplicationStatus, was_deployed: bool) {
        let is_waiting = status.preparing.as_ref() == Some(&self.version);
        let backup = status.data.as_ref().filter(|_| is_waiting).and_then(|data| {
            let step = match &*data.snapshot_request.as_ref()?.job {
                verwalter_model::application::data::WHOLE_RELEASE => "the release".into(),
                job => format!("job {job}"),
            };
            Some(PhaseEvent::Begin(format!(
                "backing up the volumes on {} before {step}",
                data.node
            )))
        });
        let has_failed = self
            .phase(status)
            .is_none_or(|phase| phase == ReleasePhase::Failed);
        let has_backup_ended = backup.is_none() && !has_failed;
        let jobs = release_jobs(status).filter(|(_, job)| !was_deployed && job.version == self.version);
        let jobs = jobs.filter_map(|(name, job)| match job.state {
            ApplicationJobState::Running => Some(PhaseEvent::Begin(format!(
                "job {name} is running on {}",
                job.node
            ))),
            ApplicationJobState::Done => Some(PhaseEvent::Complete(format!(
                "job {name} succeeded on {}",
                job.node
            ))),
            _ => None,
        });
        let events = backup.clone().into_iter().chain(jobs);
        let new_events = Vec::from_iter(events.filter(|event| self.seen_events.insert(event.clone())));
        if has_backup_ended && std::mem::take(&mut self.is_backing_up) {
            self.phase_events.push(PhaseEvent::Finish);
        }
        for event in new_events {
            // The request for the backup lasts until its job has ended.
            if std::mem::replace(&mut self.is_backing_up, Some(&event) == backup.as_ref()) {
                self.phase_events.push(PhaseEvent::Finish);
            }
            self.phase_events.push(event);
        }
    }

    /// Returns the lines about waits and problems that have not been printed yet.
    pub fn application_messages(&mut self, status: &ApplicationStatus) -> Vec<String> {
        let is_deployed = self.phase(status) == Some(ReleasePhase::Deployed);
        let was_deployed = *self.was_deployed.get_or_insert(is_deployed);
        let is_waiting = status.preparing.as_ref() == Some(&self.version);
        self.follow_phases(status, was_deployed);
        let earlier_jobs = release_jobs(status).filter(|(_, job)| {
            is_waiting
                && !was_deployed
                && job.state == ApplicationJobState::Running
                && job.version != self.version
        });
        let jobs = Vec::from_iter(earlier_jobs.map(|(name, job)| {
            format!(
                "waiting for job {name} of {} on {}; if it hangs, run `vagga cancel --on {}` and deploy again",
                job.version, job.node, self.application
            )
        }));
        // The release's own verdict is printed at the end. An earlier verdict recommends the rollback that has begun.
        let results = status
            .results
            .iter()
            .filter(|(version, _)| self.is_rollback || **version == self.version);
        let verdicts = Vec::from_iter(results.filter_map(|(_, result)| result.reason.as_ref()));
        let problems = status
            .problems
            .iter()
            .filter(|problem| problem.broken_domain.is_none())
            .filter(|problem| !verdicts.iter().any(|reason| problem.message.ends_with(*reason)))
            .map(|problem| format!("warning: {}", problem.message));
        let volumes = Vec::from_iter(status.existing_volumes.iter().map(String::as_str)).join(", ");
        let existing = (!volumes.is_empty())
            .then(|| format!("using the existing data in {volumes}; no setup step runs"));
        let rollback = (self.is_detailed && self.is_rolling_back(status))
            .then(|| format!("{} has failed; checking the previous release", self.version));
        let finished = status.services.iter().filter(|(_, health)| health.finished > 0);
        let finished =
            finished.map(|(name, _)| format!("{name} has exited with code 0, and is not restarted"));
        let lines = existing.into_iter().chain(jobs).chain(rollback).chain(problems);
        let lines = lines.chain(finished.filter(|_| is_deployed));
        lines.filter(|line| self.printed.insert(line.clone())).collect()
    }

    /// Returns the exit code and the final messages once the release of an application has an outcome.
    pub fn check_application(
        &mut self,
        status: &ReleaseRolloutStatus,
        now: MonotonicTime,
        is_timed_out: bool,
    ) -> Option<(i32, Vec<String>)> {
        let application = status
            .application
            .as_ref()
            .filter(|application| !self.is_rolling_back(application))?;
        self.check_abandoned(status, application)
            .or_else(|| self.check_unstable(status, application))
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
        match outcome.map(|outcome| (outcome.result, outcome.reason.as_deref())) {
            Some((ApplicationReleaseOutcome::Superseded, _)) => {
                let line = format!("{} was superseded by a newer release", self.name());
                Some((EXIT_UNFINISHED, vec![line]))
            }
            Some((ApplicationReleaseOutcome::JobFailed, reason)) => {
                let failed = release_jobs(application).find(|(_, job)| {
                    job.version == self.version
                        && matches!(
                            job.state,
                            ApplicationJobState::Failed | ApplicationJobState::Interrupted
                        )
                });
                let headline = format!("{} was not deployed: ", self.name());
                let mut lines = self.verdict_lines(status, &headline, reason.unwrap_or("a job failed"));
                lines.rotate_left(1);
                if let Some((name, job)) = failed {
                    self.failed_job = Some((name.clone(), job.node.clone()));
                    let mut last = lines.pop().unwrap_or_default();
                    // Only the scheduler's reason distinguishes a time limit from other interruptions.
                    if job.state == ApplicationJobState::Failed {
                        let code = job.exit_code.map(|code| format!(" with exit code {code}"));
                        last = format!(
                            "{headline}job {name} failed{} on {}",
                            code.unwrap_or_default(),
                            job.node
                        );
                    }
                    let current = status.rollout.as_ref().map(|rollout| &rollout.to);
                    let current = current.filter(|version| !version.is_empty() && **version != self.version);
                    last.extend(current.map(|version| format!("; {version} is still running")));
                    return Some((EXIT_ROLLED_BACK, [lines, vec![last]].concat()));
                }
                // A job's dependency fails before any node reports the new version.
                let mut failures = self.failure_lines(status);
                if failures.is_empty() {
                    failures = self.describe_failures(status, current_failures(status));
                }
                Some((EXIT_ROLLED_BACK, [failures, lines].concat()))
            }
            _ => None,
        }
    }

    /// Reports a release that has failed and keeps running.
    fn check_unstable(
        &self,
        status: &ReleaseRolloutStatus,
        application: &ApplicationStatus,
    ) -> Option<(i32, Vec<String>)> {
        let can_be_cancelled = self.can_be_cancelled(status);
        let rollout = status.rollout.clone().unwrap_or_default();
        if rollout.to != self.version && !can_be_cancelled {
            return None;
        }
        let outcome = application.results.get(&self.version);
        let reason = &outcome
            .filter(|outcome| outcome.result == ApplicationReleaseOutcome::Unstable)?
            .reason;
        let mut lines = self.failure_lines(status);
        let headline = format!("{} is unstable: ", self.version);
        lines.extend(self.verdict_lines(status, &headline, reason.as_deref().unwrap_or_default()));
        lines.push(match can_be_cancelled {
            true => format!(
                "{} is not finished, and continues if it recovers; follow it with `vagga ps --on {1}`, deploy a fix, or \
                 end it with `vagga cancel --on {1}`",
                self.name(),
                self.application
            ),
            false => self.describe_failing_release(application),
        });
        Some((EXIT_UNFINISHED, lines))
    }

    /// Returns the last line about a failing release that has reached all nodes.
    pub fn describe_failing_release(&self, application: &ApplicationStatus) -> String {
        let state = match application.may_roll_back {
            true => "is failing, and may still be rolled back automatically",
            false => "is failing and was not rolled back",
        };
        let verdict = application
            .results
            .get(&self.version)
            .and_then(|result| result.verdict.as_ref());
        let next_step = match verdict.and_then(|verdict| verdict.veto.as_ref()) {
            Some(RollbackVeto::EarlierFailure) => {
                "if another service's outage causes the error, it needs no new deployment"
            }
            _ => "fix the error above and deploy again",
        };
        format!("{} {state}; {next_step}", self.name())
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
            let line = format!("{} failed: {reason}", self.name());
            return Some((
                EXIT_ROLLED_BACK,
                [self.failure_lines(status), vec![line]].concat(),
            ));
        }
        let (healthy, all) = count_running(status, &self.version);
        let is_deployed = match self.phase(application) {
            Some(phase) => phase == ReleasePhase::Deployed,
            None => application
                .results
                .get(&self.version)
                .is_some_and(|outcome| outcome.result == ApplicationReleaseOutcome::Deployed),
        };
        let services = application.services.iter();
        let failing =
            services.filter(|(_, health)| application.has_new_errors || !has_only_failing_requests(health));
        let failing =
            Vec::from_iter(failing.filter_map(|(name, health)| describe_failing_service(name, health)));
        let is_running = rollout.to == self.version
            && (all > 0 && healthy == all || is_deployed && has_all_instances(application));
        self.all_running_since = is_running.then(|| self.all_running_since.unwrap_or(now));
        // The verdict may be old, because a deployment without changes reuses the running release.
        let is_stable =
            is_deployed && (is_running || !failing.is_empty() || application.errors().next().is_some());
        if !is_stable || rollout.from != rollout.to || rollout.to != self.version {
            return self.check_replaced(status, is_timed_out);
        }
        let mut lines = if failing.is_empty() {
            Vec::new()
        } else {
            self.describe_failures(status, current_failures(status))
        };
        let problems = application.errors().map(|problem| &problem.message);
        lines.extend(
            failing
                .iter()
                .chain(problems)
                .map(|message| format!("error: {message}")),
        );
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
            && failing.is_empty()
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
        lines.extend(
            application
                .root_warnings
                .iter()
                .map(|warning| format!("warning: {warning}")),
        );
        // These failures predate the release.
        for (name, _) in application
            .services
            .iter()
            .filter(|(_, health)| health.has_failing_requests)
        {
            lines.push(format!(
                "warning: requests to {name} were failing before this release; `vagga logs --on {} {}` shows whether they still do",
                self.application,
                request_log::PROCESS_NAME
            ));
        }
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
                     `vagga ps --on {}` shows whether that lasts",
                    self.application
                ));
            } else {
                urls.push(application.url(domain));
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
}
