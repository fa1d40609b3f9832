//! Describes what the release of an application is waiting for, and for how long. This module performs no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use common::cli::units;
use sys::time::MonotonicTime;
use verwalter_model::application::status::{ApplicationJobState, ApplicationStatus, ReleasePhase};
use verwalter_model::distribution::ipc::RoleHealthLevel;
use verwalter_model::distribution::messages::ReleaseRolloutStatus;

use super::verdict::release_jobs;

/// A shorter wait would only make the live line flicker.
const LIVE_LINE_DELAY: Duration = Duration::from_secs(1);
/// Without a terminal, a shorter wait prints nothing.
const FIRST_REMINDER_DELAY: Duration = Duration::from_secs(10);
/// The interval grows with the wait, up to a time after which no CI service ends a silent job.
const MIN_REMINDER_INTERVAL: Duration = Duration::from_secs(30);
const MAX_REMINDER_INTERVAL: Duration = Duration::from_secs(240);

#[derive(Debug)]
struct Wait {
    /// Completes the sentence "The release is waiting for".
    subject: String,
    /// The failing check of a service. It can change during one wait.
    reason: Option<String>,
    since: MonotonicTime,
    next_reminder_at: MonotonicTime,
}

#[derive(Debug, Default)]
pub struct WaitTracker {
    current: Option<Wait>,
    /// The checks that failed when each node last ran the release, by node and then by service.
    last_checks: BTreeMap<String, BTreeMap<String, String>>,
}

impl WaitTracker {
    pub fn update(&mut self, status: &ReleaseRolloutStatus, version: &str, now: MonotonicTime) {
        let Some(application) = &status.application else {
            return;
        };
        // The dependencies of a job start while the nodes still run the previous release.
        let is_preparing = application.preparing.as_deref() == Some(version);
        let mut check = None;
        for (name, node) in &status.nodes {
            let active = node.active_version.as_ref();
            if let Some(active) = active.filter(|active| is_preparing || active.version == version) {
                self.last_checks
                    .insert(name.clone(), active.pending_checks.clone());
                let first = active.pending_checks.first_key_value();
                check =
                    check.or(first.map(|(service, reason)| (format!("{service} on {name}"), reason.clone())));
            }
        }
        let (subject, reason) = check.unzip();
        let previous = self.current.take();
        self.current = subject
            .or_else(|| other_subject(status, application, version))
            .map(|subject| match previous.filter(|wait| wait.subject == subject) {
                Some(wait) => Wait { reason, ..wait },
                None => Wait {
                    subject,
                    reason,
                    since: now,
                    next_reminder_at: now + FIRST_REMINDER_DELAY,
                },
            });
    }

    pub fn elapsed(&self, now: MonotonicTime) -> Duration {
        self.current
            .as_ref()
            .map_or(Duration::ZERO, |wait| now.duration_since(wait.since))
    }

    /// Returns the text of the line that a terminal keeps up to date.
    pub fn live_line(&self, now: MonotonicTime) -> Option<String> {
        let wait = self
            .current
            .as_ref()
            .filter(|wait| now >= wait.since + LIVE_LINE_DELAY)?;
        let elapsed = units::seconds(now.duration_since(wait.since).as_secs());
        let reason = wait.reason.as_ref().map(|reason| format!(": {reason}"));
        Some(format!(
            "waiting for {} ({elapsed}){}",
            wait.subject,
            reason.unwrap_or_default()
        ))
    }

    /// Returns the same text at long intervals, for a file or a pipe.
    pub fn take_reminder(&mut self, now: MonotonicTime) -> Option<String> {
        let wait = self
            .current
            .as_mut()
            .filter(|wait| now >= wait.next_reminder_at)?;
        wait.next_reminder_at = now
            + now
                .duration_since(wait.since)
                .clamp(MIN_REMINDER_INTERVAL, MAX_REMINDER_INTERVAL);
        self.live_line(now)
    }

    /// Returns the node, the service and the check that it has failed last.
    pub fn failed_checks(&self) -> impl Iterator<Item = (&String, &String, &String)> {
        let nodes = self.last_checks.iter();
        nodes.flat_map(|(node, checks)| checks.iter().map(move |(service, check)| (node, service, check)))
    }
}

/// Returns the subject of a wait that no failing check explains.
fn other_subject(
    status: &ReleaseRolloutStatus,
    application: &ApplicationStatus,
    version: &str,
) -> Option<String> {
    if status.no_leader_reason.is_some() {
        return Some("a leader".into());
    }
    if application.rolling_back.as_deref() == Some(version) {
        return Some("the previous release to work, because this one has failed".into());
    }
    let mut jobs = release_jobs(application);
    if let Some((name, job)) = jobs.find(|(_, job)| job.state == ApplicationJobState::Running) {
        return Some(format!("job {name} on {}", job.node));
    }
    let newest = application
        .newest
        .as_ref()
        .filter(|newest| newest.version == version)?;
    let starting_node = status.nodes.iter().find(|(_, node)| {
        let active = node.active_version.as_ref();
        let is_running = active.is_some_and(|active| {
            Some(&active.version) == node.scheduled.as_ref() && active.state == RoleHealthLevel::Running
        });
        node.scheduled.is_some() && !is_running
    });
    newest
        .waiting_for
        .clone()
        .or(match (newest.phase, starting_node) {
            (ReleasePhase::RollingOut, Some((node, _))) => {
                Some(format!("the instances on {node} to become ready"))
            }
            (ReleasePhase::Stabilizing, Some((node, _))) => {
                Some(format!("the instances on {node} to stay ready"))
            }
            (ReleasePhase::Stabilizing, None) => Some("the new instances to stay ready".into()),
            (ReleasePhase::Failed, Some((node, _))) => Some(format!("the rollback on {node}")),
            _ => None,
        })
}
