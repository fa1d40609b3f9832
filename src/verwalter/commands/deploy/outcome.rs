//! Turns the rollout status into progress messages and an exit code for `deploy`. This module performs no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::application::process::ReleaseProcess;
use common::cli::units;
use common::lithos_config::log_markers::PROCESS_MARKER;
use sys::time::MonotonicTime;
use verwalter_model::application::status::ApplicationReleaseOutcome;
use verwalter_model::distribution::ipc::RoleHealthLevel;
use verwalter_model::distribution::manifest::{CONFIGURATION, ReleaseManifest};
use verwalter_model::distribution::messages::{NodeRolloutStatus, ReleaseRolloutStatus};
use verwalter_model::distribution::release::ReleaseKind;
use verwalter_model::distribution::release_rules::decode_processes;

use crate::deploy::verdict;
use crate::deploy::waiting::WaitTracker;

/// Exit code for a release that failed and was rolled back.
pub const EXIT_ROLLED_BACK: i32 = 10;
/// Exit code for a rollout that timed out, was superseded, or left a service or domain unavailable.
pub const EXIT_UNFINISHED: i32 = 11;

/// Time for which all instances must stay ready before the rollout counts as successful.
const MIN_READY_TIME: Duration = Duration::from_secs(5);
/// The verdict on a regression comes earlier, and has the same output.
const FAILURE_OUTPUT_DELAY: Duration = Duration::from_secs(15);
/// Time without progress after which the client stops waiting for a rollout that has a problem.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum interval between two messages about the progress of the image transfer.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Time for which the client waits for the scheduler to select the deployed version, if that version's name
/// sorts before the name of the running version. Some schedulers always prefer the version whose name sorts
/// last.
const SELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of nodes listed in a progress message. Larger clusters get a summary.
const MAX_LISTED_NODES: usize = 5;

/// The same for an application without `--verbose`, whose transfer is usually too short for a message.
const SLOW_TRANSFER_INTERVAL: Duration = Duration::from_secs(30);

pub const LOG_LINE_PREFIX: &str = "  | ";

/// A step of a release that is drawn as a phase.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PhaseEvent {
    Begin(String),
    /// The phase that has begun is over.
    Finish,
    Complete(String),
}

/// The facts whose change shows that a rollout advances.
#[derive(Debug, PartialEq)]
struct NodeProgress {
    image_fraction: f64,
    scheduled: Option<String>,
    active: Option<String>,
    /// A node's first failure counts as progress, because the automatic rollback follows it.
    has_failed: bool,
}

/// Follows the rollout of one release and decides when `deploy` exits.
#[derive(Debug, Default)]
pub struct RolloutMonitor {
    pub application: String,
    pub version: String,
    /// Digest of the image and variables that this client deployed.
    content_digest: String,
    started_at: MonotonicTime,
    timeout: Duration,
    /// Whether every node and step is reported, which is the default for an image that is not an application.
    pub is_detailed: bool,
    /// The events that the caller has yet to draw.
    pub phase_events: Vec<PhaseEvent>,
    pub seen_events: BTreeSet<PhaseEvent>,
    pub is_backing_up: bool,
    pub public_services: BTreeSet<String>,
    pub services_with_volumes: BTreeSet<String>,
    /// The processes that others wait for. These can start before the rollout.
    pub dependencies: BTreeSet<String>,
    /// The progress messages that have already been printed and must not be repeated.
    pub printed: BTreeSet<String>,
    /// The last message about the image transfer, and the time at which it was printed.
    last_transfer_message: (String, MonotonicTime),
    /// The lines that describe the most recent failure of the release on each node, by node name.
    failures: BTreeMap<String, Vec<String>>,
    /// The time at which a node first reported a failure of the release.
    failing_since: Option<MonotonicTime>,
    has_printed_failure: bool,
    /// Whether the release has been scheduled on any node.
    was_scheduled: bool,
    /// Time since which the release has been running on all of its nodes.
    pub all_running_since: Option<MonotonicTime>,
    /// A summary of the last status and the time at which it changed. Used to detect a stalled rollout.
    last_change: (Vec<NodeProgress>, MonotonicTime),
    /// Whether the release has more than one image.
    has_several_images: bool,
    /// Whether the release only cancels another one.
    pub is_cancellation: bool,
    pub is_rollback: bool,
    /// Whether the release only restarts, stops or starts services.
    pub is_restart: bool,
    /// Whether the release was already deployed in the first status, so that its job results are old.
    pub was_deployed: Option<bool>,
    /// The name and the node of the release job that has failed, until its output is printed.
    pub failed_job: Option<(String, String)>,
    pub waits: WaitTracker,
    /// The OOM kills in the previous status, by node and then by service.
    oom_kills: BTreeMap<String, BTreeMap<String, u64>>,
}

impl RolloutMonitor {
    /// Starts monitoring a release whose upload finished at `now`.
    ///
    /// A `timeout` of zero means waiting only until a second node has the image.
    pub fn new(manifest: &ReleaseManifest, timeout: Duration, now: MonotonicTime) -> RolloutMonitor {
        let processes = decode_processes(manifest).ok().flatten().unwrap_or_default();
        let names = |is_selected: fn(&ReleaseProcess) -> bool| {
            BTreeSet::from_iter(
                processes
                    .iter()
                    .filter(|(_, process)| is_selected(process))
                    .map(|(name, _)| name.clone()),
            )
        };
        RolloutMonitor {
            is_detailed: true,
            public_services: names(|process| process.is_web),
            services_with_volumes: names(|process| process.has_volume),
            dependencies: processes
                .values()
                .flat_map(|process| process.after.clone())
                .collect(),
            application: manifest.application.clone(),
            version: manifest.version.clone(),
            content_digest: manifest.content_digest(),
            has_several_images: manifest.images.len() > 1,
            is_cancellation: matches!(manifest.release().kind, ReleaseKind::Cancellation(_)),
            is_rollback: matches!(manifest.release().kind, ReleaseKind::Rollback(_)),
            is_restart: matches!(manifest.release().kind, ReleaseKind::Restart(_)),
            started_at: now,
            timeout,
            ..RolloutMonitor::default()
        }
    }

    /// Returns the release's display name, such as `shop v7`.
    pub fn name(&self) -> String {
        match &*self.application {
            CONFIGURATION => "the configuration".into(),
            application => format!("{application} {}", self.version),
        }
    }

    /// Returns whether the client waits for the release's jobs, which it has seen start or end.
    pub fn follows_jobs(&self) -> bool {
        self.was_deployed == Some(false) && !self.timeout.is_zero()
    }

    /// Processes a status update. Returns the new lines to print and, if monitoring has finished, the exit
    /// code.
    pub fn step(&mut self, status: &ReleaseRolloutStatus, now: MonotonicTime) -> (Vec<String>, Option<i32>) {
        if status
            .content
            .as_ref()
            .is_some_and(|content| *content != self.content_digest)
        {
            let line = format!(
                "{} will not run: another deployment used the same version name first; deploy again with another name",
                self.name()
            );
            return (vec![line], Some(EXIT_UNFINISHED));
        }
        self.waits.update(status, &self.version, now);
        let mut lines = self.progress_messages(status, now);
        let application = status.application.as_ref();
        lines.extend(
            application
                .map(|jobs| self.application_messages(jobs))
                .unwrap_or_default(),
        );
        lines.extend(self.slow_start_messages(status, now));
        if application.is_some() {
            lines.extend(self.oom_warnings(status));
        }
        let summary = Vec::from_iter(status.nodes.iter().map(|(name, node)| NodeProgress {
            image_fraction: node.image_fraction,
            scheduled: node.scheduled.clone(),
            active: node.active_version.as_ref().map(|runs| runs.version.clone()),
            has_failed: self.failures.contains_key(name),
        }));
        if summary != self.last_change.0 || application.is_some_and(verdict::has_running_release_job) {
            self.last_change = (summary, now);
        }
        let is_stuck = now >= self.last_change.1 + STALL_TIMEOUT;
        let is_timed_out = !self.timeout.is_zero() && now >= self.started_at + self.timeout;
        let end = match &*self.application {
            CONFIGURATION => self.check_configuration_installed(status),
            _ if self.timeout.is_zero() => self.check_replicated(status),
            _ if application.is_some() => self.check_application(status, now, is_stuck || is_timed_out),
            _ => self
                .check_running(status, now, is_timed_out)
                .or_else(|| self.check_replaced(status, is_stuck || is_timed_out))
                .or_else(|| self.check_outranked(status, now)),
        };
        let end = end.or_else(|| {
            let (pending_lines, has_problem) = self.describe_pending(status);
            (is_timed_out || is_stuck && (has_problem || self.timeout.is_zero()))
                .then_some((EXIT_UNFINISHED, pending_lines))
        });
        if end.is_none() && application.is_some_and(|application| self.awaits_verdict(application)) {
            lines.extend(self.lasting_failure_lines(status, now));
        }
        let code = end.map(|(code, last)| {
            if let Some((application, rollout)) = application
                .zip(status.rollout.as_ref())
                .filter(|_| !self.timeout.is_zero())
            {
                lines.extend(application.kept_service_notes(&self.application, &rollout.to));
            }
            if application.is_some() && !self.timeout.is_zero() {
                lines.extend(self.finish_rollout(status, code));
            }
            let is_failure = code != 0 && application.is_some() && !self.timeout.is_zero();
            lines.extend(if is_failure {
                self.failure_screen(status, code, last)
            } else {
                last
            });
            code
        });
        (lines, code)
    }

    /// Returns the output of an instance that keeps failing, once. If the previous release was failing too, the verdict
    /// takes a minute, and the wait names only a symptom such as a proxy's status 502.
    fn lasting_failure_lines(&mut self, status: &ReleaseRolloutStatus, now: MonotonicTime) -> Vec<String> {
        let is_updated = |node: &String| {
            let active = status.nodes[node].active_version.as_ref();
            active.is_some_and(|active| active.version == self.version)
        };
        let failures = verdict::current_failures(status).filter(|(node, _)| is_updated(node));
        let lines = self.describe_failures(status, failures);
        let is_due =
            !lines.is_empty() && now >= *self.failing_since.get_or_insert(now) + FAILURE_OUTPUT_DELAY;
        match is_due && !std::mem::replace(&mut self.has_printed_failure, true) {
            true => lines,
            false => Vec::new(),
        }
    }

    /// Ends the last phase of an application's release, and returns a warning about the nodes that it has missed.
    fn finish_rollout(&mut self, status: &ReleaseRolloutStatus, code: i32) -> Option<String> {
        let updated = status
            .nodes
            .iter()
            .filter(|(_, node)| node.scheduled.as_ref() == Some(&self.version));
        let nodes = Vec::from_iter(updated.map(|(name, _)| name.as_str()));
        if code == 0 && self.was_deployed == Some(false) && !nodes.is_empty() {
            let target = match nodes.len() {
                count if count > MAX_LISTED_NODES => format!("{count} nodes"),
                _ => nodes.join(", "),
            };
            self.phase_events
                .push(PhaseEvent::Complete(format!("rolled out on {target}")));
        }
        let missed = Vec::from_iter(status.unreachable_nodes.iter().map(String::as_str)).join(", ");
        (!missed.is_empty()).then(|| {
            format!(
                "warning: cannot reach {missed}, so only the other nodes serve {}; an unreachable node is updated when it \
                 returns; see `verwalter status`",
                self.application
            )
        })
    }

    /// Returns the progress of the transfer to the other nodes, until it is complete.
    pub fn transfer_progress(&self, status: &ReleaseRolloutStatus) -> Option<String> {
        let is_pending = status.nodes.values().any(|node| node.image_fraction < 1.0);
        is_pending.then(|| {
            format!(
                "transferring: {}",
                describe_transfer(status, self.has_several_images)
            )
        })
    }

    /// Warns once for each service and node with a new OOM kill. The release can still succeed, because the kernel
    /// may have killed the old instance.
    fn oom_warnings(&mut self, status: &ReleaseRolloutStatus) -> Vec<String> {
        let mut lines = Vec::new();
        for (name, node) in &status.nodes {
            let Some(active) = &node.active_version else {
                continue;
            };
            let Some(previous) = self.oom_kills.insert(name.clone(), active.oom_kills.clone()) else {
                continue;
            };
            for (service, count) in &active.oom_kills {
                if previous.get(service) < Some(count) {
                    lines.push(format!(
                        "warning: {service} ran out of memory (OOM) on {name}; raise its limit under `memory` in the deploy file, \
                         or free enough memory for an old and a new instance to run side by side"
                    ));
                }
            }
        }
        lines.retain(|line| self.printed.insert(line.clone()));
        lines
    }

    fn progress_messages(&mut self, status: &ReleaseRolloutStatus, now: MonotonicTime) -> Vec<String> {
        let (mut lines, version) = (Vec::new(), &self.version);
        if self.application == CONFIGURATION {
            return lines;
        }
        let transfer_message = format!(
            "{}: {}",
            self.name(),
            describe_transfer(status, self.has_several_images)
        );
        let is_everywhere = status.nodes.values().all(|node| node.image_fraction >= 1.0);
        let is_due = match self.is_detailed {
            true => is_everywhere || now >= self.last_transfer_message.1 + PROGRESS_INTERVAL,
            false => {
                !is_everywhere
                    && now >= self.last_transfer_message.1.max(self.started_at) + SLOW_TRANSFER_INTERVAL
            }
        };
        if is_due && transfer_message != self.last_transfer_message.0 {
            lines.push(transfer_message.clone());
            self.last_transfer_message = (transfer_message, now);
        }
        let mut one_time_messages: Vec<String> = status
            .no_leader_reason
            .iter()
            .map(|reason| format!("{version} is waiting: {reason}"))
            .collect();
        for (name, node) in &status.nodes {
            self.was_scheduled |= node.scheduled.as_ref() == Some(version);
            one_time_messages.extend(
                node.error
                    .as_ref()
                    .map(|reason| format!("{name}: {}", reason.split(':').next().unwrap_or(reason))),
            );
            match node
                .active_version
                .as_ref()
                .filter(|runs| runs.version == *version)
                .map(|runs| &runs.state)
            {
                Some(RoleHealthLevel::Running) if self.is_detailed => {
                    one_time_messages.push(format!("{version} is running on {name}"))
                }
                Some(RoleHealthLevel::Failing(reason)) => {
                    let known = self.failures.entry(name.clone()).or_default();
                    if !is_truncated_copy(reason, known) {
                        known.clone_from(reason);
                    }
                    // An application can still recover, or the failing instance may be one of the previous release.
                    if status.application.is_none() {
                        one_time_messages.push(format!("{version} failed on {name}"));
                    } else if self.is_detailed {
                        one_time_messages.push(format!("an instance is failing on {name}"));
                    }
                }
                _ => {}
            }
        }
        let (healthy, all) = count_running(status, version);
        if !self.timeout.is_zero()
            && status.application.is_none()
            && healthy == all
            && has_unproven_instances(status, version)
        {
            one_time_messages.push(format!(
                "{version} has started: checking that its instances stay up"
            ));
        }
        lines.extend(
            one_time_messages
                .into_iter()
                .filter(|line| self.printed.insert(line.clone())),
        );
        lines
    }

    /// Returns the exit code and the final messages of a configuration deployment, once all reachable nodes
    /// have installed the configuration. Returns `None` until then.
    fn check_configuration_installed(&self, status: &ReleaseRolloutStatus) -> Option<(i32, Vec<String>)> {
        let is_installed = |node: &&NodeRolloutStatus| {
            let runs = node
                .active_version
                .as_ref()
                .filter(|runs| runs.state == RoleHealthLevel::Running);
            runs.is_some_and(|runs| {
                runs.version == self.version || status.newer_versions.contains(&runs.version)
            })
        };
        let (done, all) = (
            status.nodes.values().filter(is_installed).count(),
            status.nodes.len(),
        );
        let skipped = status
            .unreachable_nodes
            .iter()
            .map(|name| format!("skipping {name} for now: it is unreachable or has no accept.yaml"));
        let last = format!(
            "applied on {done} of {} nodes",
            all + status.unreachable_nodes.len()
        );
        (done == all).then(|| (0, skipped.chain([last]).collect()))
    }

    /// Returns the exit code and the final messages once a second node has the image, so that the release
    /// would survive a failure of the node that received the upload. An application needs a majority.
    fn check_replicated(&self, status: &ReleaseRolloutStatus) -> Option<(i32, Vec<String>)> {
        let (done, all) = (
            status
                .nodes
                .values()
                .filter(|node| node.image_fraction >= 1.0)
                .count(),
            status.nodes.len(),
        );
        (done >= all.min(2) && !status.lacks_quorum)
            .then(|| (0, vec![format!("{} is on {done} of {all} nodes", self.name())]))
    }

    /// Returns the exit code and the final messages once the release is running and stable on all of its
    /// nodes.
    ///
    /// New instances must normally run for some time before they count as stable. If `--wait` has expired
    /// (`is_timed_out`), that requirement is dropped.
    fn check_running(
        &mut self,
        status: &ReleaseRolloutStatus,
        now: MonotonicTime,
        is_timed_out: bool,
    ) -> Option<(i32, Vec<String>)> {
        let (healthy, all) = count_running(status, &self.version);
        self.all_running_since = (all > 0 && healthy == all).then(|| self.all_running_since.unwrap_or(now));
        let is_over = status
            .rollout
            .as_ref()
            .is_none_or(|upgrade| upgrade.from == upgrade.to);
        let line = format!(
            "{} is running on {healthy} of {all} nodes after {}",
            self.name(),
            units::seconds(now.duration_since(self.started_at).as_secs())
        );
        let has_proved_stable = is_timed_out || !has_unproven_instances(status, &self.version);
        (is_over && has_proved_stable && now >= self.all_running_since? + MIN_READY_TIME)
            .then_some((0, vec![line]))
    }

    /// Returns an exit code and messages if the deployed version will not run, because the scheduler prefers
    /// another version whose name sorts later.
    ///
    /// Versions are ordered by name if they come from files in `runtime/`, or if the scheduler is a custom one.
    fn check_outranked(
        &self,
        status: &ReleaseRolloutStatus,
        now: MonotonicTime,
    ) -> Option<(i32, Vec<String>)> {
        let upgrade = status.rollout.as_ref();
        let is_idle = upgrade.is_none_or(|upgrade| {
            upgrade.from == upgrade.to && upgrade.failed.as_ref() != Some(&self.version)
        });
        let has_arrived = status.nodes.values().all(|node| node.image_fraction >= 1.0);
        let could_be_selected = is_idle && has_arrived && status.no_leader_reason.is_none();
        if self.was_scheduled || !could_be_selected || now < self.last_change.1 + SELECTION_TIMEOUT {
            return None;
        }
        let scheduled = || status.nodes.values().find_map(|node| node.scheduled.as_ref());
        let active = upgrade.map(|upgrade| &upgrade.to).or_else(scheduled)?;
        if numbers_in(active) <= numbers_in(&self.version) {
            return None;
        }
        let line = format!(
            "{} will not run: the scheduler keeps {active}, whose name sorts after it; deploy again with a greater --version",
            self.name()
        );
        Some((EXIT_UNFINISHED, vec![line]))
    }

    /// Returns the final result if the release was rolled back or superseded by a newer one.
    pub fn check_replaced(
        &self,
        status: &ReleaseRolloutStatus,
        is_timed_out: bool,
    ) -> Option<(i32, Vec<String>)> {
        let scheduled: BTreeSet<&String> = status
            .nodes
            .values()
            .filter_map(|node| node.scheduled.as_ref())
            .collect();
        let upgrade = status.rollout.as_ref();
        if scheduled.contains(&self.version) || upgrade.is_some_and(|upgrade| upgrade.to == self.version) {
            return None;
        }
        let rolled_back = upgrade.filter(|upgrade| upgrade.failed.as_ref() == Some(&self.version));
        if let Some(newer) = scheduled
            .iter()
            .find(|version| rolled_back.is_none() && status.newer_versions.contains(**version))
        {
            return Some((
                EXIT_UNFINISHED,
                vec![format!(
                    "{} was superseded by {newer}; to return to it, deploy it under a new version name",
                    self.name()
                )],
            ));
        }
        let previous = match rolled_back {
            Some(upgrade) => &upgrade.to,
            None if self.was_scheduled => scheduled.first()?,
            None => return None,
        };
        let (healthy, all) = count_running(status, previous);
        let restored = status
            .application
            .as_ref()
            .and_then(|application| application.results.get(previous));
        let has_failed_too =
            restored.is_some_and(|restored| restored.result == ApplicationReleaseOutcome::Unstable);
        if healthy < all && !is_timed_out && !has_failed_too {
            return None;
        }
        let mut lines = self.failure_lines(status);
        match rolled_back.and_then(|upgrade| upgrade.failure_reason.as_ref()) {
            // The failure of an instance need not be the cause, which can also be a failing page.
            Some(reason) if status.application.is_some() => lines.extend(self.verdict_lines(
                status,
                &format!("{} was rolled back: ", self.version),
                reason,
            )),
            Some(reason) if lines.is_empty() => lines.push(format!(
                "{} was rolled back: {reason}; to try it again, run `verwalter retry {}`",
                self.version, self.application
            )),
            _ => {}
        }
        let failures = self.describe_failures(status, verdict::current_failures(status));
        if has_failed_too && !failures.is_empty() {
            lines.push(format!("The previous release, {previous}, fails like this:"));
            lines.extend(failures);
        }
        // The previous version may have been copied to the nodes manually instead of being deployed. In that
        // case, no node reports a status for that version.
        // The failure screen describes the state of an application that is not fully healthy.
        let target = if has_failed_too {
            format!("to {previous}, which is failing too")
        } else if all == 0 || healthy < all && status.application.is_some() {
            format!("to {previous}")
        } else {
            format!("to {previous}, which is running on {healthy} of {all} nodes")
        };
        lines.push(format!("{} was rolled back {target}", self.name()));
        match has_failed_too {
            true => Some((EXIT_UNFINISHED, lines)),
            false => Some((EXIT_ROLLED_BACK, lines)),
        }
    }

    /// Returns the failures that the nodes have reported for the release, or else the checks that have not passed.
    pub fn failure_lines(&self, status: &ReleaseRolloutStatus) -> Vec<String> {
        match self.failures.is_empty() {
            true => self.describe_failed_checks(status),
            false => self.describe_failures(status, &self.failures),
        }
    }

    /// Returns lines that describe the unfinished parts of the rollout, and whether the rollout has a
    /// problem. The boolean is `false` if the rollout is only slow.
    fn describe_pending(&self, status: &ReleaseRolloutStatus) -> (Vec<String>, bool) {
        let (name, mut lines) = (self.name(), Vec::new());
        let mut failures = Vec::new();
        let mut has_problem = status.no_leader_reason.is_some();
        for (host, node) in &status.nodes {
            let state = node
                .active_version
                .as_ref()
                .filter(|runs| runs.version == self.version)
                .map(|runs| &runs.state);
            if let Some(RoleHealthLevel::Failing(reason)) = state {
                failures.push((host, reason));
            } else if node.image_fraction < 1.0 {
                let reason = node.error.as_deref().unwrap_or("the transfer is in progress");
                lines.push(format!("{host} has received {}: {reason}", percent(node)));
                has_problem |= node.error.is_some();
            }
        }
        let is_failing = !failures.is_empty();
        lines.extend(match is_failing {
            true => self.describe_failures(status, failures),
            false => self.describe_failed_checks(status),
        });
        let awaits_verdict = status
            .application
            .as_ref()
            .is_some_and(|application| self.awaits_verdict(application));
        let (healthy, all) = count_running(status, &self.version);
        let is_unused = all == 0 && status.rollout.is_none() && status.application.is_none();
        let has_arrived = status
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.from == self.version);
        lines.push(match (&status.no_leader_reason, &status.application) {
            _ if self.application == CONFIGURATION => format!("{name} is not yet applied on all nodes"),
            (None, _) if status.lacks_quorum => {
                format!("{name} has not reached a majority of the nodes; check `verwalter status`")
            }
            (Some(reason), _) => format!("{name} is waiting: {reason}"),
            (None, Some(application)) if is_failing && !awaits_verdict && has_arrived => {
                self.describe_failing_release(application)
            }
            (None, Some(_)) => format!(
                "the rollout of {name} is not finished and continues in the background; follow it with \
                 `vagga ps --on {0}`, or end it with `vagga cancel --on {0}`",
                self.application
            ),
            (None, None) if is_unused => format!(
                "{name} is not scheduled on any node: no role uses the image from state.runtime.{}; check \
                 the scheduler",
                self.application
            ),
            (None, None) => format!(
                "{name} is running on {healthy} of {all} nodes and the rollout is not finished; follow it \
                 with `verwalter roles`"
            ),
        });
        (lines, has_problem || is_failing && !awaits_verdict || is_unused)
    }
}

/// Returns whether `new` describes the failure `known` with fewer log lines, because the output of healthy instances
/// has pushed the others out of the end of the log. Any other report replaces `known`, which may stem from an
/// instance of the previous release.
fn is_truncated_copy(new: &[String], known: &[String]) -> bool {
    let (Some((headline, lines)), Some((known_headline, known_lines))) =
        (new.split_first(), known.split_first())
    else {
        return false;
    };
    // The number of restarts follows the comma.
    headline.split(',').next() == known_headline.split(',').next()
        && lines.len() < known_lines.len()
        && (known_lines.ends_with(lines) || lines.iter().all(|line| line.starts_with(PROCESS_MARKER)))
}

/// Returns whether an instance of `version` started too recently to count as stable.
fn has_unproven_instances(status: &ReleaseRolloutStatus, version: &str) -> bool {
    let mut running = status
        .nodes
        .values()
        .filter_map(|node| node.active_version.as_ref());
    running.any(|runs| runs.version == version && runs.is_observed)
}

fn numbers_in(version: &str) -> Vec<u64> {
    let numbers = version.split(|c: char| !c.is_ascii_digit());
    numbers.filter_map(|digits| digits.parse().ok()).collect()
}

/// Returns the number of nodes that run `version` as scheduled, and the number of nodes that should run the
/// application.
pub fn count_running(status: &ReleaseRolloutStatus, version: &str) -> (usize, usize) {
    let mut all: Vec<&NodeRolloutStatus> = status
        .nodes
        .values()
        .filter(|node| node.scheduled.is_some())
        .collect();
    if all.is_empty() {
        // If the operator uses `query.wasm`, the schedule has a custom format, so the status does not show
        // which nodes should run the application. Count the nodes that report running it instead.
        all = status
            .nodes
            .values()
            .filter(|node| node.active_version.is_some())
            .collect();
    }
    let is_healthy = |node: &&&NodeRolloutStatus| {
        let runs = node
            .active_version
            .as_ref()
            .is_some_and(|runs| runs.version == version && runs.state == RoleHealthLevel::Running);
        runs && node
            .scheduled
            .as_ref()
            .is_none_or(|scheduled| scheduled == version)
    };
    (all.iter().filter(is_healthy).count(), all.len())
}

fn percent(node: &NodeRolloutStatus) -> String {
    format!("{} %", (node.image_fraction * 100.0) as u64)
}

fn describe_transfer(status: &ReleaseRolloutStatus, has_several_images: bool) -> String {
    let subject = if has_several_images {
        "the images are"
    } else {
        "the image is"
    };
    let (done, rest): (Vec<_>, Vec<_>) = status
        .nodes
        .iter()
        .partition(|(_, node)| node.image_fraction >= 1.0);
    let slowest = rest
        .iter()
        .min_by(|a, b| a.1.image_fraction.total_cmp(&b.1.image_fraction));
    match slowest {
        None => format!("{subject} on {} of {0} nodes", done.len()),
        Some((_, slowest)) if status.nodes.len() > MAX_LISTED_NODES => {
            format!(
                "{subject} on {} of {} nodes; the slowest node has received {}",
                done.len(),
                status.nodes.len(),
                percent(slowest)
            )
        }
        Some(_) => {
            let parts: Vec<String> = status
                .nodes
                .iter()
                .map(|(name, node)| format!("{name} {}", percent(node)))
                .collect();
            parts.join(", ")
        }
    }
}

#[cfg(test)]
mod tests;
