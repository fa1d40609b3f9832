//! Runs the operator's scheduler while this node is the leader, and tracks the clients that wait for its
//! responses.

mod commits;
mod leader;
pub mod metrics;
mod previews;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use cluster::http::{HttpConnectionId, HttpResponse};
use cluster::{ClockReading, MachineId};
use serde_json::Value;
use sys::poller::EpollPoller;
use sys::time::MonotonicTime;
use verwalter_decisions::election::ElectionMember;
use verwalter_model::application::status;
use verwalter_model::error_subject::FailingDaemonComponent;
use verwalter_model::schedule::ClusterSchedule;

use self::commits::PendingCommits;
use self::metrics::SchedulerInputMetrics;
use self::previews::ActionPreviewQueue;
use super::deployment::distribution_supervisor::ImageDistributionSupervisor;
use super::flags::VerwalterDaemonOptions;
use super::health::instances::InstanceHealthTracker;
use super::membership::network::ClusterProtocolDriver;
use crate::scheduler::worker::unhandled_actions::UNHANDLED_KEY;
use crate::scheduler::{
    SchedulerClusterSnapshot, SchedulerEvent, SchedulerResourceLimits, SchedulerRunner, SchedulerSnapshotPeer,
};

/// A leader resigns after its scheduler has been failing for this long, so that another node can try.
const RESIGN_AFTER_FAILING: Duration = Duration::from_secs(300);

/// The daemon components that supply metrics, instance health and deployed images to the scheduler. The rest
/// of the scheduler's input comes from election packets.
type SchedulerInputSources<'a> = (
    &'a SchedulerInputMetrics,
    &'a InstanceHealthTracker,
    &'a ImageDistributionSupervisor,
);

/// Runs the scheduler and routes its responses to the waiting HTTP clients.
pub struct SchedulerDriver {
    scheduler: SchedulerRunner,
    /// The election epoch in which this node is the leader, or `None` if it is not the leader.
    epoch: Option<u64>,
    /// Whether this node was elected leader although it cannot load the scheduler code. This happens if no
    /// other node was eligible.
    is_last_resort: bool,
    /// The clients that wait for a response, by action ID.
    waiting: BTreeMap<u64, HttpConnectionId>,
    /// Whether each peer was up at the last call of `observe_members`.
    peer_liveness: Vec<(MachineId, bool)>,
    previews: ActionPreviewQueue,
    pub commits: PendingCommits,
}

/// The results of one call of `SchedulerDriver::poll`.
#[derive(Default)]
pub struct SchedulerPollResults {
    /// A newly computed schedule. It is often equal to the previous schedule.
    pub schedule: Option<Rc<ClusterSchedule>>,
    /// The responses to the actions that `schedule` has processed.
    pub acknowledgements: Vec<(HttpConnectionId, HttpResponse)>,
    /// The responses that can be sent immediately.
    pub responses: Vec<(HttpConnectionId, HttpResponse)>,
}

impl SchedulerDriver {
    /// Creates the driver without starting the scheduler.
    pub fn new(options: &VerwalterDaemonOptions, poller: &EpollPoller, token: u64) -> SchedulerDriver {
        SchedulerDriver {
            scheduler: SchedulerRunner::new(
                &options.config,
                &options.storage,
                SchedulerResourceLimits::default(),
                poller,
                token,
            ),
            epoch: None,
            is_last_resort: false,
            waiting: BTreeMap::new(),
            peer_liveness: Vec::new(),
            previews: ActionPreviewQueue::default(),
            commits: PendingCommits::default(),
        }
    }

    /// Allows the scheduler to run. Called once the new leader has collected the existing schedules from its
    /// peers.
    pub fn start_leading(&mut self, now: ClockReading) {
        self.scheduler.become_leader(now.monotonic);
    }

    /// Sets whether the built-in scheduler replaces a missing `main.lua`.
    pub fn allow_builtin(&mut self, is_allowed: bool, now: ClockReading) {
        self.scheduler.allow_builtin(is_allowed, now.monotonic);
    }

    /// Requests an early scheduler run because its input has changed.
    pub fn request_run(&mut self, now: ClockReading) {
        self.scheduler.peers_changed(now.monotonic);
    }

    /// Notifies the scheduler that a node has applied its schedule or that its error count has changed. The
    /// scheduler may be waiting for this before it continues a rollout or moves more instances.
    pub fn on_node_progress(&mut self, now: ClockReading) {
        self.scheduler.node_progressed(now.monotonic);
    }

    /// Sets the epoch in which this node is the leader, or `None` if it is not the leader.
    ///
    /// If the epoch changes, the scheduler stops until `start_leading` is called, because a run would start
    /// from an outdated schedule. Returns the clients whose pending requests were cancelled.
    pub fn set_epoch(&mut self, epoch: Option<u64>) -> Vec<HttpConnectionId> {
        if std::mem::replace(&mut self.epoch, epoch) == epoch {
            return Vec::new();
        }
        self.is_last_resort = self.scheduler.has_load_failed();
        self.scheduler.step_down();
        let waiting = std::mem::take(&mut self.waiting).into_values();
        waiting.chain(self.previews.stop()).collect()
    }

    /// Queues an operator's action and returns its ID, or `None` if too many actions are pending. If `client`
    /// is given, it receives the scheduler's response.
    pub fn register(
        &mut self,
        action: Value,
        client: Option<HttpConnectionId>,
        now: ClockReading,
    ) -> Option<u64> {
        let id = self.scheduler.submit_action(action, now.monotonic, now.wall)?;
        self.waiting.extend(client.map(|client| (id, client)));
        Some(id)
    }

    /// Queues a preview of what `action` would change, to be sent to `client`. Returns `false` if the queue
    /// is full.
    pub fn preview(&mut self, action: Value, client: HttpConnectionId) -> bool {
        self.previews.enqueue(client, action)
    }

    /// Drops the pending requests of a client that has disconnected.
    pub fn remove_client(&mut self, client: HttpConnectionId) {
        self.previews.remove_client(client);
        self.commits.remove_client(client);
        self.waiting.retain(|_, waiting| *waiting != client);
    }

    /// Returns the scheduler, for status output.
    pub fn scheduler(&self) -> &SchedulerRunner {
        &self.scheduler
    }

    /// Returns whether this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.epoch.is_some()
    }

    /// Returns the output of the last scheduler run.
    pub fn log(&self) -> &str {
        self.scheduler.log()
    }

    /// Returns whether this node should step down as the leader, because its scheduler can no longer be
    /// loaded or has been failing for too long.
    pub fn should_resign(&self, now: ClockReading) -> bool {
        let failing = self.scheduler.failing_since();
        let became_unloadable = self.scheduler.has_load_failed() && !self.is_last_resort;
        self.epoch.is_some()
            && (became_unloadable
                || failing.is_some_and(|since| now.monotonic >= since + RESIGN_AFTER_FAILING))
    }

    /// Returns the scheduler's current errors, indexed by the affected component.
    pub fn errors(&self) -> BTreeMap<FailingDaemonComponent, String> {
        self.scheduler
            .errors()
            .map(|(name, text)| (name, text.to_string()))
            .collect()
    }

    /// Returns the time at which `poll` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        let deadlines = [self.scheduler.deadline(), self.previews.deadline()];
        deadlines.into_iter().flatten().min()
    }

    /// Requests a scheduler run if a peer has gone down, come up, joined or been removed.
    pub fn observe_members(&mut self, members: &[ElectionMember], now: ClockReading) {
        let same =
            |(known, member): (&(MachineId, bool), &ElectionMember)| *known == (member.id, member.is_up);
        if members.len() != self.peer_liveness.len() || !self.peer_liveness.iter().zip(members).all(same) {
            self.peer_liveness = members.iter().map(|m| (m.id, m.is_up)).collect();
            self.request_run(now);
        }
    }

    /// Drives the scheduler and the action previews, and returns their results.
    pub fn poll(
        &mut self,
        network: &mut ClusterProtocolDriver,
        options: &VerwalterDaemonOptions,
        sources: SchedulerInputSources<'_>,
        now: ClockReading,
    ) -> SchedulerPollResults {
        let mut output = SchedulerPollResults::default();
        while let Some(event) = self.scheduler.poll(now.monotonic, &mut || {
            let parents = network.parents();
            scheduler_state(parents, network, options, sources, now)
        }) {
            match event {
                SchedulerEvent::Scheduled {
                    schedule,
                    responses: answers,
                } => {
                    output.schedule = Some(schedule);
                    for (id, response) in answers {
                        let response =
                            response.map_or_else(|| HttpResponse::new(204), |value| action_response(&value));
                        output
                            .acknowledgements
                            .extend(self.waiting.remove(&id).map(|client| (client, response)));
                    }
                }
                SchedulerEvent::ActionRejected(action) => {
                    log::warn!(
                        "skipped action {} because the scheduler failed on it: {}; fix the action or \
                         the scheduler, then send the action again",
                        action.id,
                        action.error
                    );
                    let response = HttpResponse::error(500, &action.error);
                    output
                        .responses
                        .extend(self.waiting.remove(&action.id).map(|client| (client, response)));
                }
            }
        }
        let current_state = || {
            let parents = network.exchange().stable().cloned();
            scheduler_state(parents.into_iter().collect(), network, options, sources, now)
        };
        let preview = self.previews.poll(&self.scheduler, now, current_state);
        output.responses.extend(preview);
        output
    }
}

/// Converts the scheduler's response to an action into an HTTP response.
fn action_response(value: &Value) -> HttpResponse {
    match value[UNHANDLED_KEY].as_str() {
        Some(error) => HttpResponse::error(422, error),
        None => HttpResponse::json(value),
    }
}

/// Builds the cluster state that is passed to the scheduler.
fn scheduler_state(
    parents: Vec<Rc<ClusterSchedule>>,
    network: &ClusterProtocolDriver,
    options: &VerwalterDaemonOptions,
    (metrics, instances, distribution): SchedulerInputSources<'_>,
    now: ClockReading,
) -> SchedulerClusterSnapshot {
    let newest = parents.first().map(|parent| parent.stamp().hash.clone());
    let has_application_state = parents
        .iter()
        .any(|parent| status::has_application_state(parent.data()));
    let members = network.election().members();
    let peers = members.iter().filter_map(|member| {
        let peer = network.peers().get(&member.id)?;
        let report = network.exchange().report(member.id);
        Some(SchedulerSnapshotPeer {
            id: member.id,
            addr: network.address(member.id),
            name: peer.name.clone(),
            hostname: peer.hostname.clone(),
            known_since: peer.known_since,
            last_report_direct: peer.last_report_direct,
            alive: member.is_up,
            since: now.to_wall_time(member.since),
            facts: network.facts(member.id),
            schedule: report.and_then(|report| report.saved_schedule().cloned()),
            errors: report.map_or(0, |report| report.errors.into()),
            applied: report.is_some_and(|report| {
                instances.is_up_to_date(member.id, network)
                    && report.applied
                    && report.schedule.as_ref().map(|stamp| &stamp.hash) == newest.as_ref()
            }),
            instances: instances.counts(Some(member.id)),
            role_health: instances.role_health(Some(member.id), newest.as_deref()),
            application_report: instances.application_report(Some(member.id)),
        })
    });
    SchedulerClusterSnapshot {
        now: now.wall,
        current_host: options.hostname.clone(),
        current_id: options.id,
        facts: network.facts(options.id),
        peers: peers.collect(),
        unanswered: network.pending_join_count(),
        parents,
        metrics: metrics.state(now),
        images: distribution.images().clone(),
        versions: distribution.versions().clone(),
        errors: network.local_report().errors.into(),
        applied: network.local_report().applied,
        instances: instances.counts(None),
        role_health: instances.role_health(None, newest.as_deref()),
        deployments: distribution.deployments().clone(),
        application_report: instances.application_report(None),
        applications_unknown: has_application_state && !distribution.has_reported(),
    }
}
