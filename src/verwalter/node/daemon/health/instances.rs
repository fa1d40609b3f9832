//! Tracks the health of service instances across the cluster.
//!
//! Election packets carry a digest of the sender's health report. When a digest changes, the leader fetches
//! the follower's report, and followers fetch the leader's list of cluster-wide problems. Nothing is fetched
//! while nothing changes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use cluster::http::{CachedHttpBody, HttpMethod, OutgoingHttpRequest};
use cluster::{ClockReading, MachineId};
use serde_json::Value;
use sys::time::MonotonicTime;
use verwalter_decisions::election::ElectionMember;
use verwalter_model::application::input::NodeApplicationReport;
use verwalter_model::application::requests::SlowPage;
use verwalter_model::instances::roles::{NodeRoleHealthFields, RoleApplyProgress};
use verwalter_model::instances::{
    self, ClusterProblem, ClusterProblemKind, InstancesByRole, NodeHealthReport,
};
use verwalter_model::schedule::canonical;

use crate::backups::monitor::DataMonitor;
use crate::daemon::TIMER_SLACK;
use crate::daemon::flags::VerwalterDaemonOptions;
use crate::daemon::health::application_report::ApplicationReportCollector;
use crate::daemon::membership::network::ClusterProtocolDriver;
use crate::host::instances::LithosInstanceStatusReader;
use crate::probes::RequestPathReport;

/// Maximum interval between scans of lithos's metric files. Scans normally coincide with a heartbeat and run
/// every 2 seconds.
const SCAN_INTERVAL: Duration = Duration::from_millis(2300);
/// Interval between scans while an application's instance or job is about to change its state. A rollout waits
/// for that change.
const TRANSITION_SCAN_INTERVAL: Duration = Duration::from_millis(600);
/// Delay before fetching a peer's report again after a failure or a digest mismatch.
const FETCH_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of report requests that are started at once.
const MAX_FETCHES_PER_TURN: usize = 20;
/// Minimum interval between two health reports of the leader, per node in the cluster. All followers fetch
/// each report at once, so a larger cluster needs a longer interval to limit the load.
const PUBLISH_DELAY_PER_NODE: Duration = Duration::from_millis(5);
/// Time that a new leader allows for collecting the reports of all followers.
const NEW_LEADER_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Maximum size of one node's health report.
const MAX_REPORT_BYTES: usize = 1 << 20;
/// Maximum number of problems in a node's health report. Further problems are omitted.
const MAX_REPORTED_PROBLEMS: usize = 100;
/// Timeout for fetching a peer's health report.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for which an instance may keep running on a node where it is no longer scheduled, before that counts
/// as an error. Within this time, lithos must stop the instance or report it as stopping.
const UNSCHEDULED_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Time that a node may take to apply a schedule before it starts publishing which roles are still unapplied.
/// Without this delay, the leader would fetch two more reports from every node for every schedule.
const SLOW_APPLY_THRESHOLD: Duration = Duration::from_secs(1);

/// Tracks the health of service instances on this node and across the cluster.
pub struct InstanceHealthTracker {
    hostname: String,
    lithos: LithosInstanceStatusReader,
    /// The service instances on this node.
    local_services: InstancesByRole,
    application_collector: ApplicationReportCollector,
    /// `None` in a dry run.
    pub data_monitor: Option<DataMonitor>,
    /// Whether this node has a sandbox with the key `application`.
    has_applications: bool,
    local_applications: NodeApplicationReport,
    request_path: RequestPathReport,
    next_scan_at: MonotonicTime,
    was_applied: bool,
    /// The roles (applications) on this node that have failed to apply or are not applied yet.
    role_progress: RoleApplyProgress,
    /// The time at which this node last had its whole schedule applied.
    last_settled_at: MonotonicTime,
    /// The roles (applications) that were failed or unapplied when the local instances were last scanned.
    /// These roles and the scan result are published together in the health report. A role therefore never
    /// appears as applied while the report still lists the instances of its previous version.
    published_progress: RoleApplyProgress,
    /// Whether the failed or unapplied roles or the application report of any node have changed since the
    /// scheduler was last notified.
    has_role_changes: bool,
    /// The latest report from each peer, with its digest.
    peer_reports: BTreeMap<MachineId, (u64, NodeHealthReport)>,
    /// Peers that have a new report, with the time of the next fetch attempt.
    pending_fetches: BTreeMap<MachineId, MonotonicTime>,
    /// Whether this node is the leader, and the leader's machine ID. The leader uses the health reports of
    /// all nodes, and a follower uses only the leader's report.
    election_role: (bool, Option<MachineId>),
    /// Time at which `election_role` last changed.
    role_changed_at: MonotonicTime,
    unreachable_ids: BTreeSet<MachineId>,
    /// Whether this node has errors other than instance failures.
    has_errors: bool,
    /// The nodes that have errors other than instance failures, such as a role (application) that failed to
    /// apply. Only the leader fills this set.
    nodes_with_errors: BTreeSet<String>,
    /// One problem for each machine ID that two nodes share. This node detects duplicate IDs in the election
    /// packets that it receives.
    duplicate_ids: Vec<ClusterProblem>,
    /// A description of the instances that run on this node although they are not scheduled here, and the
    /// time at which they were first seen.
    unscheduled: Option<(String, MonotonicTime)>,
    cluster_problems: Vec<ClusterProblem>,
    /// The digest and the serialized form of this node's health report, which peers fetch.
    published_report: (u64, CachedHttpBody),
    next_publish_at: MonotonicTime,
    /// Whether this node's health report must be rebuilt and published.
    update_pending: bool,
}

impl InstanceHealthTracker {
    /// Creates a tracker that reads the local instances from the metric files of lithos.
    pub fn new(options: &VerwalterDaemonOptions) -> InstanceHealthTracker {
        InstanceHealthTracker {
            hostname: options.hostname.clone(),
            lithos: LithosInstanceStatusReader::new(options.lithos.clone()),
            application_collector: ApplicationReportCollector::new(
                &options.storage,
                &options.lithos,
                options.address.ip(),
            ),
            data_monitor: (!options.dry_run).then(|| DataMonitor::new(options.id)),
            has_applications: false,
            local_applications: NodeApplicationReport::default(),
            request_path: RequestPathReport::default(),
            local_services: InstancesByRole::new(),
            next_scan_at: MonotonicTime::ZERO,
            was_applied: false,
            role_progress: RoleApplyProgress::default(),
            last_settled_at: MonotonicTime::ZERO,
            published_progress: RoleApplyProgress::default(),
            has_role_changes: false,
            peer_reports: BTreeMap::new(),
            pending_fetches: BTreeMap::new(),
            election_role: (false, None),
            role_changed_at: MonotonicTime::ZERO,
            unreachable_ids: BTreeSet::new(),
            has_errors: false,
            nodes_with_errors: BTreeSet::new(),
            duplicate_ids: Vec::new(),
            unscheduled: None,
            cluster_problems: Vec::new(),
            published_report: (0, CachedHttpBody::new("application/json", Vec::new())),
            next_publish_at: MonotonicTime::ZERO,
            update_pending: true,
        }
    }

    /// Returns the time at which `turn` must be called even if no event occurs.
    pub fn deadline(&self) -> MonotonicTime {
        let publish_at = self.update_pending.then_some(self.next_publish_at);
        let all = self.pending_fetches.values().copied().chain(publish_at);
        all.fold(self.next_scan_at, MonotonicTime::min)
    }

    /// Returns whether this node may tell its peers that it has applied its schedule. The caller must have
    /// applied the schedule (`is_applied`), and the local instances must have been scanned since then. The
    /// scan ensures that peers never combine the new schedule with outdated instance states.
    pub fn are_settled(&mut self, is_applied: bool, now: ClockReading) -> bool {
        if is_applied && !self.was_applied {
            self.next_scan_at = now.monotonic;
        }
        self.was_applied = is_applied;
        is_applied && self.next_scan_at > now.monotonic
    }

    /// Records which roles (applications) on this node have failed or are not applied yet. If `progress`
    /// differs from the published health report, requests an immediate scan of the local instances. The scan
    /// publishes a new report.
    pub fn set_role_progress(&mut self, mut progress: RoleApplyProgress, now: ClockReading) {
        if self.was_applied {
            self.last_settled_at = now.monotonic;
        }
        if progress.failed.is_empty() && now.monotonic < self.last_settled_at + SLOW_APPLY_THRESHOLD {
            progress.partial = None;
        }
        if progress != self.published_progress {
            self.next_scan_at = now.monotonic;
        }
        self.role_progress = progress;
    }

    /// Returns whether the failed or unapplied roles of any node have changed since the last call. If so, the
    /// scheduler should run again.
    pub fn take_role_changes(&mut self) -> bool {
        std::mem::take(&mut self.has_role_changes)
    }

    /// Returns the health of each role (application) on the peer `id`, or on this node if `id` is `None`.
    pub fn role_health(&self, id: Option<MachineId>, newest_schedule: Option<&str>) -> NodeRoleHealthFields {
        let Some(id) = id else {
            return NodeRoleHealthFields::new(
                &self.published_progress,
                &self.local_services,
                newest_schedule,
            );
        };
        match self.peer_reports.get(&id) {
            Some((
                _,
                NodeHealthReport {
                    roles: Some(progress),
                    instances,
                    ..
                },
            )) => NodeRoleHealthFields::new(progress, instances, newest_schedule),
            _ => NodeRoleHealthFields::default(),
        }
    }

    /// Records whether this node has an application. A change requests an immediate scan.
    pub fn set_has_applications(&mut self, has_applications: bool, now: ClockReading) {
        if std::mem::replace(&mut self.has_applications, has_applications) != has_applications {
            self.next_scan_at = now.monotonic;
        }
    }

    pub fn has_applications(&self) -> bool {
        self.has_applications
    }

    pub fn set_request_path(&mut self, report: &RequestPathReport) {
        self.has_role_changes |= self.request_path.requests != report.requests;
        self.local_applications.requests.clone_from(&report.requests);
        self.request_path.clone_from(report);
        self.update_pending = true;
    }

    pub fn oom_kills(&self, role: &str) -> BTreeMap<String, u64> {
        self.lithos.oom_kills(role)
    }

    pub fn unverified_domains(&self) -> &BTreeSet<String> {
        &self.request_path.unverified_domains
    }

    /// Returns whether a release waits for a snapshot on this node.
    pub fn awaits_snapshot(&self) -> bool {
        let monitor = self.data_monitor.as_ref();
        monitor.is_some_and(DataMonitor::has_open_request)
    }

    pub fn request_scan(&mut self, now: ClockReading) {
        self.next_scan_at = now.monotonic;
    }

    /// Returns the application report of the peer `id`, or of this node if `id` is `None`.
    pub fn application_report(&self, id: Option<MachineId>) -> NodeApplicationReport {
        let report = id.map_or(Some(&self.local_applications), |id| {
            self.peer_reports.get(&id).map(|(_, report)| &report.applications)
        });
        report.cloned().unwrap_or_default()
    }

    /// Returns the slow page of each application on each node. Only the leader has the other nodes' reports.
    pub fn slow_pages(&self) -> impl Iterator<Item = (&String, &SlowPage)> {
        let peers = self.peer_reports.values().map(|(_, report)| &report.applications);
        let requests = peers
            .chain([&self.local_applications])
            .flat_map(|report| &report.requests);
        requests.filter_map(|(application, report)| Some((application, report.slow_page.as_ref()?)))
    }

    /// Returns the reason why this node has no WireGuard key although it has an application.
    pub fn wireguard_key_error(&self) -> Option<String> {
        self.application_collector.key_error()
    }

    /// Records whether this node has errors other than instance failures. If this node is the leader, its
    /// health report includes this flag.
    pub fn set_has_errors(&mut self, has_errors: bool) {
        self.has_errors = has_errors;
    }

    /// Returns whether this node has fetched the latest health report of the peer `id`.
    pub fn is_up_to_date(&self, id: MachineId, network: &ClusterProtocolDriver) -> bool {
        let fetched_digest = self.peer_reports.get(&id).map(|(digest, _)| digest);
        network
            .service_revisions()
            .get(&id)
            .is_none_or(|digest| fetched_digest == Some(digest))
    }

    /// Scans the local service instances and publishes this node's health report, if these tasks are due.
    /// Returns the `/v1/instances` requests that the caller must send to fetch the reports of peers.
    pub fn turn(
        &mut self,
        network: &mut ClusterProtocolDriver,
        now: ClockReading,
    ) -> Vec<(MachineId, OutgoingHttpRequest)> {
        let status = network.status();
        let election_role = (status.is_leader, status.leader);
        let changed_peers = network.take_changed_peers();
        if election_role != self.election_role {
            (self.election_role, self.role_changed_at) = (election_role, now.monotonic);
            self.update_pending = true;
            self.peer_reports
                .retain(|id, _| status.is_leader || status.leader == Some(*id));
            self.pending_fetches = network
                .service_revisions()
                .keys()
                .map(|id| (*id, now.monotonic))
                .collect();
        }
        self.pending_fetches
            .extend(changed_peers.into_iter().map(|id| (id, now.monotonic)));
        if now.monotonic + TIMER_SLACK >= self.next_scan_at {
            self.scan(network, now);
            self.scan_applications(network, now);
            let interval = if self.local_applications.is_in_transition() || self.awaits_snapshot() {
                TRANSITION_SCAN_INTERVAL
            } else {
                SCAN_INTERVAL
            };
            self.next_scan_at = now.monotonic + interval;
        }
        if self.update_pending && now.monotonic >= self.next_publish_at {
            self.publish_report(network, now);
        }
        self.due_fetches(network, now)
    }

    fn scan(&mut self, network: &ClusterProtocolDriver, now: ClockReading) {
        if self.role_progress != self.published_progress {
            self.published_progress = self.role_progress.clone();
            (self.update_pending, self.has_role_changes) = (true, true);
        }
        let nodes_with_errors = self.find_nodes_with_errors(network);
        self.update_pending |= nodes_with_errors != self.nodes_with_errors;
        self.nodes_with_errors = nodes_with_errors;
        let schedule = network.exchange().last().map(|schedule| schedule.data());
        let roles = schedule.and_then(|data| data.get("nodes")?.get(&self.hostname)?.get("roles"));
        let is_scheduled = |role: &str| roles.is_some_and(|roles| roles.get(role).is_some());
        let local_services = self.lithos.poll(is_scheduled, now);
        let applied_schedule = network.exchange().stable().filter(|_| self.was_applied);
        let unscheduled = applied_schedule.and_then(|schedule| {
            instances::misplaced_daemon_error(&local_services, schedule.data(), &self.hostname)
        });
        let since = self.unscheduled.take().map_or(now.monotonic, |(_, since)| since);
        self.unscheduled = unscheduled.map(|text| (text, since));
        let duplicate_ids = network.clone_problems(now.monotonic);
        let members = network.election().members().iter();
        let unreachable = members.filter(|member| self.election_role.0 && !member.is_up);
        let unreachable: BTreeSet<MachineId> = unreachable.map(|member| member.id).collect();
        self.update_pending |= local_services != self.local_services
            || unreachable != self.unreachable_ids
            || duplicate_ids != self.duplicate_ids;
        (self.local_services, self.unreachable_ids, self.duplicate_ids) =
            (local_services, unreachable, duplicate_ids);
        self.peer_reports.retain(|id, _| network.peers().contains_key(id));
    }

    fn scan_applications(&mut self, network: &ClusterProtocolDriver, now: ClockReading) {
        let mut report = if self.has_applications {
            let peer = network.peers().keys().find_map(|id| network.address(*id));
            self.application_collector
                .collect(&self.local_applications, &self.local_services, peer, now.wall)
        } else {
            NodeApplicationReport::default()
        };
        if let (Some(monitor), Some(schedule)) = (&mut self.data_monitor, network.exchange().last()) {
            report.data_directories = monitor.scan(schedule, self.was_applied, now);
        }
        report.requests.clone_from(&self.request_path.requests);
        if report != self.local_applications {
            self.local_applications = report;
            (self.update_pending, self.has_role_changes) = (true, true);
        }
    }

    fn find_nodes_with_errors(&self, network: &ClusterProtocolDriver) -> BTreeSet<String> {
        let name_if_failing = |member: &ElectionMember| {
            let errors = network.exchange().report(member.id)?.errors as usize;
            if errors == 0 {
                return None;
            }
            let name = &network.peers().get(&member.id)?.hostname;
            let services = self
                .peer_reports
                .get(&member.id)
                .map(|(_, services)| &services.instances);
            let has_errors = if self.is_up_to_date(member.id, network) {
                errors > services.map_or(0, |services| instances::instance_problems(name, services).count())
            } else {
                self.nodes_with_errors.contains(name)
            };
            has_errors.then(|| name.clone())
        };
        let members = network.election().members().iter();
        let others = members.filter(|member| self.election_role.0 && member.is_up);
        let local_node = (self.election_role.0 && self.has_errors).then(|| self.hostname.clone());
        others.filter_map(name_if_failing).chain(local_node).collect()
    }

    /// Collects the current problems and rebuilds this node's health report, which peers fetch.
    fn publish_report(&mut self, network: &ClusterProtocolDriver, now: ClockReading) {
        let members = network.election().members();
        self.update_pending = false;
        self.cluster_problems = self.collect_problems(network, members);
        let report = NodeHealthReport {
            instances: self.local_services.clone(),
            problems: self
                .cluster_problems
                .iter()
                .filter(|_| self.election_role.0)
                .cloned()
                .collect(),
            request_path: self.request_path.problems.clone(),
            roles: Some(self.published_progress.clone()),
            applications: self.local_applications.clone(),
        };
        // Remove the generic problem which states that this node has errors. The local status already lists
        // the specific errors.
        let local_entry = has_errors_problem(&self.hostname);
        self.cluster_problems.retain(|problem| *problem != local_entry);
        let text = canonical::to_json(&report);
        let digest = short_digest(text.as_bytes());
        if digest != self.published_report.0 {
            self.published_report = (digest, CachedHttpBody::new("application/json", text.into_bytes()));
            let follower_count = if self.election_role.0 {
                members.len() as u32
            } else {
                0
            };
            self.next_publish_at = now.monotonic + follower_count * PUBLISH_DELAY_PER_NODE;
        }
    }

    fn collect_problems(
        &self,
        network: &ClusterProtocolDriver,
        members: &[ElectionMember],
    ) -> Vec<ClusterProblem> {
        let local_problems = instances::instance_problems(&self.hostname, &self.local_services);
        let mut all: Vec<ClusterProblem> = local_problems.collect();
        all.extend(
            self.duplicate_ids
                .iter()
                .chain(&self.request_path.problems)
                .cloned(),
        );
        match self.election_role {
            (true, _) => {
                all.extend(self.nodes_with_errors.iter().map(|node| has_errors_problem(node)));
                let reachable = members.iter().filter(|member| member.is_up);
                let names = reachable.filter_map(|member| Some(&*network.peers().get(&member.id)?.hostname));
                let reachable_names: BTreeSet<&str> = names.chain([&*self.hostname]).collect();
                for (member, peer) in members
                    .iter()
                    .filter_map(|m| Some((m, network.peers().get(&m.id)?)))
                {
                    match (member.is_up, self.peer_reports.get(&member.id)) {
                        (false, _) => all.push(unreachable_problem(&peer.hostname, &reachable_names)),
                        (true, Some((_, report))) => {
                            all.extend(instances::instance_problems(&peer.hostname, &report.instances));
                            all.extend(report.request_path.iter().cloned());
                        }
                        (true, None) => {}
                    }
                }
            }
            (false, Some(leader)) => {
                let reported = self
                    .peer_reports
                    .get(&leader)
                    .map(|(_, report)| report.problems.iter());
                // From the problems that the leader has reported, drop the ones about this node's instances,
                // because the local data is more current. Keep reports that this node is unreachable or has a
                // duplicate machine ID, because this node cannot detect those problems itself.
                let others = reported.into_iter().flatten().filter(|problem| {
                    problem.node != self.hostname
                        || matches!(
                            problem.kind,
                            ClusterProblemKind::DuplicateId | ClusterProblemKind::Unreachable
                        )
                });
                all.extend(others.cloned());
            }
            (false, None) => {}
        }
        all.sort();
        all.dedup();
        // Sort the problems that concern a whole node first, so that they are kept when the list is
        // truncated.
        all.sort_by_key(|problem| !problem.role.is_empty());
        all.truncate(MAX_REPORTED_PROBLEMS);
        all
    }

    fn due_fetches(
        &mut self,
        network: &ClusterProtocolDriver,
        now: ClockReading,
    ) -> Vec<(MachineId, OutgoingHttpRequest)> {
        if self.pending_fetches.is_empty() {
            return Vec::new();
        }
        let (is_leader, leader) = self.election_role;
        let peer_reports = &self.peer_reports;
        self.pending_fetches.retain(|id, _| {
            let is_new =
                network.service_revisions().get(id) != peer_reports.get(id).map(|(digest, _)| digest);
            is_new && network.service_revisions().contains_key(id) && (is_leader || leader == Some(*id))
        });
        let due = self
            .pending_fetches
            .iter_mut()
            .filter(|(_, at)| **at <= now.monotonic);
        let start_fetch = |(id, at): (&MachineId, &mut MonotonicTime)| {
            let call = report_request(network.address(*id)?);
            *at = now.monotonic + FETCH_TIMEOUT + FETCH_RETRY_INTERVAL;
            Some((*id, call))
        };
        due.filter_map(start_fetch).take(MAX_FETCHES_PER_TURN).collect()
    }

    /// Handles the result of fetching the health report of the peer `id`.
    pub fn handle_response(
        &mut self,
        id: MachineId,
        response: Result<Vec<u8>, String>,
        network: &ClusterProtocolDriver,
        now: ClockReading,
    ) {
        // The HTTP response is not authenticated. Verify it against the digest in the peer's election packet,
        // which is protected by a MAC.
        let expected = network.service_revisions().get(&id).copied();
        let verified = response.ok().filter(|body| Some(short_digest(body)) == expected);
        match verified.and_then(|body| serde_json::from_slice::<NodeHealthReport>(&body).ok()) {
            Some(report) => {
                let previous = self
                    .peer_reports
                    .get(&id)
                    .map(|(_, previous_report)| (&previous_report.roles, &previous_report.applications));
                // A node counts as applied only with its latest report, for which a release may be waiting.
                self.has_role_changes |=
                    self.has_applications || previous != Some((&report.roles, &report.applications));
                self.peer_reports
                    .insert(id, (expected.unwrap_or_default(), report));
                self.pending_fetches.remove(&id);
                self.update_pending = true;
            }
            None => drop(
                self.pending_fetches
                    .insert(id, now.monotonic + FETCH_RETRY_INTERVAL),
            ),
        }
    }

    /// Returns an error message if instances are still running on this node although they are no longer
    /// scheduled here, and their grace period for stopping has expired.
    pub fn unscheduled_error(&self, now: MonotonicTime) -> Option<String> {
        let (text, _) = self
            .unscheduled
            .as_ref()
            .filter(|(_, since)| now >= *since + UNSCHEDULED_GRACE_PERIOD)?;
        Some(text.clone())
    }

    /// Returns the digest of this node's current health report. Election packets carry the digest, so that
    /// peers can detect a new report.
    pub fn report_digest(&self) -> u64 {
        self.published_report.0
    }

    /// Returns this node's serialized health report, which peers fetch.
    pub fn report_response(&self) -> &CachedHttpBody {
        &self.published_report.1
    }

    /// Returns the problems in the cluster that are known to this node.
    pub fn problems(&self) -> &[ClusterProblem] {
        &self.cluster_problems
    }

    /// Returns the nodes that the leader cannot reach. Without a leader, returns the nodes that this node
    /// cannot reach.
    pub fn unreachable_nodes<'a>(
        &'a self,
        network: &'a ClusterProtocolDriver,
        now: MonotonicTime,
    ) -> BTreeSet<&'a str> {
        let reported = self
            .cluster_problems
            .iter()
            .filter(|problem| problem.kind == ClusterProblemKind::Unreachable);
        network
            .unreachable_while_leaderless(now)
            .into_iter()
            .flatten()
            .chain(reported.map(|problem| &*problem.node))
            .collect()
    }

    /// Returns the service instances on this node.
    pub fn local_instances(&self) -> &InstancesByRole {
        &self.local_services
    }

    pub fn local_applications(&self) -> &NodeApplicationReport {
        &self.local_applications
    }

    /// Returns the service instances that the peer `id` has reported. Only the leader has every report.
    pub fn peer_instances(&self, id: MachineId) -> Option<&InstancesByRole> {
        self.peer_reports.get(&id).map(|(_, report)| &report.instances)
    }

    /// Returns whether the list of known problems covers the whole cluster. Shortly after an election, the
    /// list is incomplete.
    pub fn is_complete(&self, now: MonotonicTime) -> bool {
        match self.election_role {
            (true, _) => now >= self.role_changed_at + NEW_LEADER_GRACE_PERIOD,
            (false, Some(leader)) => self.peer_reports.contains_key(&leader),
            (false, None) => false,
        }
    }

    /// Returns the number of services (daemons) on this node that have unhealthy instances.
    pub fn local_problem_count(&self) -> usize {
        instances::instance_problems(&self.hostname, &self.local_services).count()
    }

    /// Returns the numbers of total, ready and crashing instances on a node, for the scheduler's input. The
    /// node is the peer `id`, or this node if `id` is `None`. Returns `None` if no instances are known.
    pub fn counts(&self, id: Option<MachineId>) -> Option<Value> {
        let services = match id {
            None => &self.local_services,
            Some(id) => &self.peer_reports.get(&id)?.1.instances,
        };
        (!services.is_empty()).then(|| instances::counts(services))
    }
}

/// Builds the problem report for `node`, which the leader cannot reach. If `reachable_names` contains the
/// same name, the report states that the node has a new machine ID, as happens after a reinstallation.
fn unreachable_problem(node: &str, reachable_names: &BTreeSet<&str>) -> ClusterProblem {
    let (kind, text) = if reachable_names.contains(node) {
        (
            ClusterProblemKind::Other,
            format!(
                "has a new machine ID, and its old ID still counts towards the quorum; run \"cantal remove-host \
            {node}\" on another node"
            ),
        )
    } else {
        (
            ClusterProblemKind::Unreachable,
            instances::UNREACHABLE_WIRE_TEXT.into(),
        )
    };
    ClusterProblem {
        node: node.into(),
        text,
        kind,
        ..ClusterProblem::default()
    }
}

fn has_errors_problem(node: &str) -> ClusterProblem {
    ClusterProblem {
        node: node.into(),
        text: format!("has errors, see `verwalter status --node {node}`"),
        kind: ClusterProblemKind::Errors,
        ..ClusterProblem::default()
    }
}

fn report_request(address: SocketAddr) -> OutgoingHttpRequest {
    OutgoingHttpRequest::new(HttpMethod::Get, address, "/v1/instances")
        .max_response_bytes(MAX_REPORT_BYTES)
        .timeout(FETCH_TIMEOUT)
}

/// Returns the first 64 bits of the hash of `text`. Never returns 0, because election packets use 0 to
/// indicate that a node has no health report.
fn short_digest(text: &[u8]) -> u64 {
    let hash = canonical::hash(&String::from_utf8_lossy(text));
    let digits = hash.get(..16).unwrap_or_default();
    u64::from_str_radix(digits, 16).unwrap_or_default().max(1)
}
