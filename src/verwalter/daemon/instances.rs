//! Tracks the health of service instances across the cluster.
//!
//! Election packets carry a digest of the sender's health report. When a digest changes, the leader fetches
//! the follower's report, and followers fetch the leader's list of cluster-wide problems. Nothing is fetched
//! while nothing changes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde_json::Value;

use super::network::Network;
use super::EARLY;
use crate::cluster::{MachineId, Now};
use crate::http::{Call, Method, Ready};
use crate::verwalter::election::Member;
use crate::verwalter::instances::lithos::Lithos;
use crate::verwalter::instances::roles::{RoleHealth, RoleProgress};
use crate::verwalter::instances::{self, Kind, Said, Services, Trouble};
use crate::verwalter::schedule::canonical;

/// Maximum interval between scans of lithos's metric files. Scans normally coincide with a heartbeat and run
/// every 2 seconds.
const LOOK: u64 = 2300;
/// Delay before fetching a peer's report again after a failure or a digest mismatch.
const AGAIN: u64 = 500;
/// Maximum number of report requests that are started at once.
const MOST_ASKED: usize = 20;
/// Delay per cluster member between two reports that the leader publishes. It limits the load in a large
/// cluster, where all followers fetch each report at once.
const PAUSE: u64 = 5;
/// Time that a new leader allows for collecting the reports of all followers.
const ACQUAINTED: u64 = 5000;
/// Maximum size of one node's health report.
const LARGEST: usize = 1 << 20;
/// Maximum number of problems in a report. Further problems are omitted.
const MOST_TROUBLES: usize = 100;
/// Timeout for fetching a peer's health report.
const TIME: u64 = 3000;

/// Time that lithos gets to stop an unscheduled instance, or to report it as stopping, before the instance
/// counts as an error.
const LEFT_OVER: u64 = 10_000;

/// Per-role progress is published only when a schedule takes longer than this to apply. Otherwise
/// the leader would fetch two more reports from every node for every schedule.
const SLOW_APPLY_MILLIS: u64 = 1000;

/// Tracks the health of service instances on this node and across the cluster.
pub struct Instances {
    hostname: String,
    lithos: Lithos,
    /// The service instances on this node.
    own: Services,
    look_at: u64,
    was_in_force: bool,
    /// The current progress of the roles on this node.
    role_progress: RoleProgress,
    /// The monotonic time at which this node last had its whole schedule applied.
    last_settled_at: u64,
    /// The role progress at the last scan of the instances. Progress and instances are published together, so
    /// that a role never appears as applied next to the instances of its previous version.
    published_progress: RoleProgress,
    /// Whether any node's published progress has changed since the scheduler was last notified.
    has_role_changes: bool,
    /// The latest report from each peer, with its digest.
    heard: BTreeMap<MachineId, (u64, Said)>,
    /// Peers that have a new report, with the time of the next fetch attempt.
    wanted: BTreeMap<MachineId, u64>,
    /// Whether this node is the leader, and the leader's ID. The leader uses the reports of all nodes, and a
    /// follower uses only the leader's report.
    part: (bool, Option<MachineId>),
    /// Time at which `election_role` last changed, in monotonic milliseconds.
    since: u64,
    silent: BTreeSet<MachineId>,
    /// Whether this node has errors other than instance failures.
    ails: bool,
    /// Nodes with errors other than instance failures, such as a failed role. Only the leader fills this set.
    ailing: BTreeSet<String>,
    /// Problems about nodes that share a machine ID, as detected from the packets that reach this node.
    twins: Vec<Trouble>,
    /// A description of the instances that run on this node although they are not scheduled here, and the
    /// time at which they were first seen.
    unwanted: Option<(String, u64)>,
    troubles: Vec<Trouble>,
    /// The digest and the serialized form of the report that peers fetch.
    told: (u64, Ready),
    told_at: u64,
    /// Whether the report must be rebuilt and published.
    is_news: bool,
}

impl Instances {
    /// Creates a tracker that reads the local instances from `lithos`.
    pub fn new(hostname: &str, lithos: Lithos) -> Instances {
        Instances {
            hostname: hostname.into(),
            lithos,
            own: Services::new(),
            look_at: 0,
            was_in_force: false,
            role_progress: RoleProgress::default(),
            last_settled_at: 0,
            published_progress: RoleProgress::default(),
            has_role_changes: false,
            heard: BTreeMap::new(),
            wanted: BTreeMap::new(),
            part: (false, None),
            since: 0,
            silent: BTreeSet::new(),
            ails: false,
            ailing: BTreeSet::new(),
            twins: Vec::new(),
            unwanted: None,
            troubles: Vec::new(),
            told: (0, Ready::new("application/json", Vec::new())),
            told_at: 0,
            is_news: true,
        }
    }

    /// Returns the time at which `turn` must be called even if no event occurs.
    pub fn deadline(&self) -> u64 {
        let tell = self.is_news.then_some(self.told_at);
        let all = self.wanted.values().copied().chain(tell);
        all.fold(self.look_at, u64::min)
    }

    /// Returns whether the schedule is applied and the instances have been scanned since then, so that peers
    /// receive both facts together.
    pub fn are_settled(&mut self, is_in_force: bool, now: Now) -> bool {
        if is_in_force && !self.was_in_force {
            self.look_at = now.steady;
        }
        self.was_in_force = is_in_force;
        is_in_force && self.look_at > now.steady
    }

    /// Records the progress of the roles on this node, and schedules a scan if it has to be published.
    pub fn set_role_progress(&mut self, mut progress: RoleProgress, now: Now) {
        if self.was_in_force {
            self.last_settled_at = now.steady;
        }
        if progress.failed.is_empty() && now.steady < self.last_settled_at + SLOW_APPLY_MILLIS {
            progress.partial = None;
        }
        if progress != self.published_progress {
            self.look_at = now.steady;
        }
        self.role_progress = progress;
    }

    /// Returns whether the scheduler should run because roles have made progress on some node.
    pub fn take_role_changes(&mut self) -> bool {
        std::mem::take(&mut self.has_role_changes)
    }

    /// Returns the health of each role on a peer, or on this node if `id` is `None`.
    pub fn role_health(&self, id: Option<MachineId>, newest_schedule: Option<&str>) -> RoleHealth {
        let Some(id) = id else {
            return RoleHealth::new(&self.published_progress, &self.own, newest_schedule);
        };
        match self.heard.get(&id) {
            Some((
                _,
                Said {
                    roles: Some(progress),
                    instances,
                    ..
                },
            )) => RoleHealth::new(progress, instances, newest_schedule),
            _ => RoleHealth::default(),
        }
    }

    /// Records whether this node has errors other than instance failures. A leader includes this in its
    /// report.
    pub fn set_ails(&mut self, ails: bool) {
        self.ails = ails;
    }

    /// Returns whether this node has the latest report of the peer `id`.
    pub fn is_up_to_date(&self, id: MachineId, network: &Network) -> bool {
        let heard = self.heard.get(&id).map(|(number, _)| number);
        network
            .services()
            .get(&id)
            .is_none_or(|number| heard == Some(number))
    }

    /// Scans the local instances and publishes the report when due. Returns the `/v1/instances` requests to
    /// send.
    pub fn turn(&mut self, network: &mut Network, now: Now) -> Vec<(MachineId, Call)> {
        let status = network.status();
        let part = (status.is_leader, status.leader);
        let news = network.take_news();
        if part != self.part {
            (self.part, self.since) = (part, now.steady);
            self.is_news = true;
            self.heard
                .retain(|id, _| status.is_leader || status.leader == Some(*id));
            self.wanted = network.services().keys().map(|id| (*id, now.steady)).collect();
        }
        self.wanted.extend(news.into_iter().map(|id| (id, now.steady)));
        if now.steady + EARLY >= self.look_at {
            self.look_at = now.steady + LOOK;
            self.look(network, now);
        }
        if self.is_news && now.steady >= self.told_at {
            self.tell(network, now);
        }
        self.calls(network, now)
    }

    fn look(&mut self, network: &Network, now: Now) {
        if self.role_progress != self.published_progress {
            self.published_progress = self.role_progress.clone();
            (self.is_news, self.has_role_changes) = (true, true);
        }
        let ailing = self.find_ailing(network);
        self.is_news |= ailing != self.ailing;
        self.ailing = ailing;
        let schedule = network.exchange().last().map(|schedule| schedule.data());
        let roles = schedule.and_then(|data| data.get("nodes")?.get(&self.hostname)?.get("roles"));
        let is_wanted = |role: &str| roles.is_some_and(|roles| roles.get(role).is_some());
        let own = self.lithos.look(is_wanted, now);
        let in_force = network.exchange().stable().filter(|_| self.was_in_force);
        let unwanted =
            in_force.and_then(|schedule| instances::unwanted(&own, schedule.data(), &self.hostname));
        let since = self.unwanted.take().map_or(now.steady, |(_, since)| since);
        self.unwanted = unwanted.map(|text| (text, since));
        let twins = network.twins(now.steady);
        let members = network.election().members().iter();
        let silent = members.filter(|member| self.part.0 && !member.answers);
        let silent: BTreeSet<MachineId> = silent.map(|member| member.id).collect();
        self.is_news |= own != self.own || silent != self.silent || twins != self.twins;
        (self.own, self.silent, self.twins) = (own, silent, twins);
        self.heard.retain(|id, _| network.peers().contains_key(id));
    }

    fn find_ailing(&self, network: &Network) -> BTreeSet<String> {
        let ails = |member: &Member| {
            let errors = network.exchange().report(member.id)?.errors as usize;
            if errors == 0 {
                return None;
            }
            let name = &network.peers().get(&member.id)?.hostname;
            let said = self.heard.get(&member.id).map(|(_, said)| &said.instances);
            let ails = match self.is_up_to_date(member.id, network) {
                true => errors > said.map_or(0, |said| instances::troubles(name, said).count()),
                false => self.ailing.contains(name),
            };
            ails.then(|| name.clone())
        };
        let members = network.election().members().iter();
        let others = members.filter(|member| self.part.0 && member.answers);
        let own = (self.part.0 && self.ails).then(|| self.hostname.clone());
        others.filter_map(ails).chain(own).collect()
    }

    /// Collects the current problems and rebuilds the report that peers fetch.
    fn tell(&mut self, network: &Network, now: Now) {
        let members = network.election().members();
        self.is_news = false;
        self.troubles = self.find(network, members);
        let said = Said {
            instances: self.own.clone(),
            troubles: self.troubles.iter().filter(|_| self.part.0).cloned().collect(),
            roles: Some(self.published_progress.clone()),
        };
        // Drop the generic error entry for this node, because the local status already lists the specific
        // errors.
        let own = ailing(&self.hostname);
        self.troubles.retain(|trouble| *trouble != own);
        let text = canonical::text(&said);
        let number = number(text.as_bytes());
        if number != self.told.0 {
            self.told = (number, Ready::new("application/json", text.into_bytes()));
            let fetch = if self.part.0 { members.len() as u64 } else { 0 };
            self.told_at = now.steady + fetch * PAUSE;
        }
    }

    fn find(&self, network: &Network, members: &[Member]) -> Vec<Trouble> {
        let own = instances::troubles(&self.hostname, &self.own);
        let mut all: Vec<Trouble> = own.collect();
        all.extend(self.twins.iter().cloned());
        match self.part {
            (true, _) => {
                all.extend(self.ailing.iter().map(|node| ailing(node)));
                let answering = members.iter().filter(|member| member.answers);
                let names = answering.filter_map(|member| Some(&*network.peers().get(&member.id)?.hostname));
                let living: BTreeSet<&str> = names.chain([&*self.hostname]).collect();
                for (member, peer) in members
                    .iter()
                    .filter_map(|m| Some((m, network.peers().get(&m.id)?)))
                {
                    match (member.answers, self.heard.get(&member.id)) {
                        (false, _) => all.push(silent(&peer.hostname, &living)),
                        (true, Some((_, said))) => {
                            all.extend(instances::troubles(&peer.hostname, &said.instances));
                        }
                        (true, None) => {}
                    }
                }
            }
            (false, Some(leader)) => {
                let told = self.heard.get(&leader).map(|(_, said)| said.troubles.iter());
                // Prefer local data about this node's instances. Keep the leader's entries about a duplicate
                // ID or an unreachable node, which cannot be detected locally.
                let others = told.into_iter().flatten().filter(|trouble| {
                    trouble.node != self.hostname || matches!(trouble.kind, Kind::Copy | Kind::Silent)
                });
                all.extend(others.cloned());
            }
            (false, None) => {}
        }
        all.sort();
        all.dedup();
        // Sort node-level problems first, so that they survive the truncation.
        all.sort_by_key(|trouble| !trouble.role.is_empty());
        all.truncate(MOST_TROUBLES);
        all
    }

    fn calls(&mut self, network: &Network, now: Now) -> Vec<(MachineId, Call)> {
        if self.wanted.is_empty() {
            return Vec::new();
        }
        let (leads, leader) = self.part;
        let heard = &self.heard;
        self.wanted.retain(|id, _| {
            let is_new = network.services().get(id) != heard.get(id).map(|(number, _)| number);
            is_new && network.services().contains_key(id) && (leads || leader == Some(*id))
        });
        let due = self.wanted.iter_mut().filter(|(_, at)| **at <= now.steady);
        let ask = |(id, at): (&MachineId, &mut u64)| {
            let call = call(network.address(*id)?);
            *at = now.steady + TIME + AGAIN;
            Some((*id, call))
        };
        due.filter_map(ask).take(MOST_ASKED).collect()
    }

    /// Handles the result of fetching the report of the peer `id`.
    pub fn answered(&mut self, id: MachineId, answer: Result<Vec<u8>, String>, network: &Network, now: Now) {
        // The HTTP response is not authenticated, so verify it against the digest from the election packet,
        // which has a MAC.
        let expected = network.services().get(&id).copied();
        let right = answer.ok().filter(|body| Some(number(body)) == expected);
        match right.and_then(|body| serde_json::from_slice::<Said>(&body).ok()) {
            Some(said) => {
                let previous = self.heard.get(&id).map(|(_, report)| &report.roles);
                self.has_role_changes |= previous != Some(&said.roles);
                self.heard.insert(id, (expected.unwrap_or_default(), said));
                self.wanted.remove(&id);
                self.is_news = true;
            }
            None => drop(self.wanted.insert(id, now.steady + AGAIN)),
        }
    }

    /// Returns an error message if instances that are not scheduled on this node are still running after the
    /// grace period.
    pub fn unwanted(&self, now: u64) -> Option<String> {
        let (text, _) = self
            .unwanted
            .as_ref()
            .filter(|(_, since)| now >= since + LEFT_OVER)?;
        Some(text.clone())
    }

    /// Returns a warning if the running lithos is too old to report the health of instances.
    pub fn unseen(&self) -> Option<String> {
        let why =
            "the running lithos is older than 0.10 and does not report instance health, so crashes on this \
            node are not detected and do not stop a rolling update; upgrade lithos";
        self.lithos.is_old().then(|| why.into())
    }

    /// Returns the digest of the current report. Election packets carry it, so that peers can detect a new
    /// report.
    pub fn number(&self) -> u64 {
        self.told.0
    }

    /// Returns the serialized report that peers fetch.
    pub fn told(&self) -> &Ready {
        &self.told.1
    }

    /// Returns the problems in the cluster that are known to this node.
    pub fn troubles(&self) -> &[Trouble] {
        &self.troubles
    }

    /// Returns the nodes that the leader cannot reach. Without a leader, returns the nodes that this node
    /// cannot reach.
    pub fn silent<'a>(&'a self, network: &'a Network, now: u64) -> BTreeSet<&'a str> {
        let told = self
            .troubles
            .iter()
            .filter(|trouble| trouble.kind == Kind::Silent);
        network
            .unheard(now)
            .into_iter()
            .flatten()
            .chain(told.map(|trouble| &*trouble.node))
            .collect()
    }

    /// Returns the service instances on this node.
    pub fn own(&self) -> &Services {
        &self.own
    }

    /// Returns whether `problems` covers the whole cluster, which is not the case shortly after an election.
    pub fn is_complete(&self, now: u64) -> bool {
        match self.part {
            (true, _) => now >= self.since + ACQUAINTED,
            (false, Some(leader)) => self.heard.contains_key(&leader),
            (false, None) => false,
        }
    }

    /// Returns the number of unhealthy daemons on this node.
    pub fn own_troubles(&self) -> usize {
        instances::troubles(&self.hostname, &self.own).count()
    }

    /// Returns the scheduler's instance counts for the peer `id`, or for this node if `id` is `None`. Returns
    /// `None` if no instances are known.
    pub fn counts(&self, id: Option<MachineId>) -> Option<Value> {
        let services = match id {
            None => &self.own,
            Some(id) => &self.heard.get(&id)?.1.instances,
        };
        (!services.is_empty()).then(|| instances::counts(services))
    }
}

/// Describes a node that the leader cannot reach. If a reachable node has the same name, the node was
/// reinstalled with a new machine ID.
fn silent(node: &str, living: &BTreeSet<&str>) -> Trouble {
    let (kind, text) = match living.contains(node) {
        true => (Kind::Other, format!("has a new machine ID, and its old ID still counts towards the quorum; run \"cantal remove-host \
            {node}\" on another node")),
        false => (Kind::Silent, instances::SILENT.into()),
    };
    Trouble {
        node: node.into(),
        text,
        kind,
        ..Trouble::default()
    }
}

fn ailing(node: &str) -> Trouble {
    Trouble {
        node: node.into(),
        text: format!("has errors, see `verwalter status --node {node}`"),
        kind: Kind::Errors,
        ..Trouble::default()
    }
}

fn call(address: SocketAddr) -> Call {
    Call::new(Method::Get, address, "/v1/instances")
        .limit(LARGEST)
        .time(TIME)
}

/// Returns the first 64 bits of the hash of `text`. Never returns 0, which means that there is no report.
fn number(text: &[u8]) -> u64 {
    let hash = canonical::hash(&String::from_utf8_lossy(text));
    let digits = hash.get(..16).unwrap_or_default();
    u64::from_str_radix(digits, 16).unwrap_or_default().max(1)
}
