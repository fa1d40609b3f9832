//! How services fare in the cluster. Packets say with a number whether a machine has something new to tell; the leader fetches that
//! from the others, and they fetch from the leader what is wrong anywhere. While nothing changes, nothing is fetched.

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

/// Between two looks at the files of lithos at most, ms; with heartbeats it is 2 s.
const LOOK: u64 = 2300;
/// A machine that does not answer, or has something else again, is asked again after this time, ms.
const AGAIN: u64 = 500;
/// Machines that are asked at a time.
const MOST_ASKED: usize = 20;
/// For each machine that fetches it, a leader waits so long before it says something else, ms: a thousand would ask all at once.
const PAUSE: u64 = 5;
/// A new leader has heard of all others after this time, ms.
const ACQUAINTED: u64 = 5000;
/// Bytes that one machine may answer.
const LARGEST: usize = 1 << 20;
/// More that is wrong is not told one by one.
const MOST_TROUBLES: usize = 100;
/// An answer takes no longer, ms.
const TIME: u64 = 3000;

/// lithos has ended what it was told to end after this time, or says that it is at it, ms.
const LEFT_OVER: u64 = 10_000;

/// Per-role progress is published only when a schedule takes longer than this to apply. Otherwise
/// the leader would fetch two more reports from every node for every schedule.
const SLOW_APPLY_MILLIS: u64 = 1000;

/// What this machine knows.
pub struct Instances {
    hostname: String,
    lithos: Lithos,
    /// Of this machine.
    own: Services,
    look_at: u64,
    was_in_force: bool,
    /// The current progress of the roles on this node.
    role_progress: RoleProgress,
    /// The monotonic time at which this node last had its whole schedule applied.
    last_settled_at: u64,
    /// The progress at the last scan of the instances. Both are published together, because a role
    /// must not appear applied beside the instances of its previous version.
    published_progress: RoleProgress,
    /// Whether any node's published progress has changed since the scheduler was last notified.
    has_role_changes: bool,
    /// What others have said, with its number.
    heard: BTreeMap<MachineId, (u64, Said)>,
    /// Machines that have something new, and when they are asked (again).
    wanted: BTreeMap<MachineId, u64>,
    /// Whose words count: of all others if this machine leads, else of the leader.
    part: (bool, Option<MachineId>),
    /// Since when, ms.
    since: u64,
    silent: BTreeSet<MachineId>,
    /// Whether this machine has errors.
    ails: bool,
    /// Machines with errors other than those of instances, such as a role that fails; only a leader knows them.
    ailing: BTreeSet<String>,
    /// Machines with a copy, as far as their packets come here.
    twins: Vec<Trouble>,
    /// What runs here against the schedule, and since when, ms.
    unwanted: Option<(String, u64)>,
    troubles: Vec<Trouble>,
    /// What others fetch, and its number.
    told: (u64, Ready),
    told_at: u64,
    /// Something is to be told anew.
    is_news: bool,
}

impl Instances {
    /// `lithos`: its metric files, without their endings.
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

    /// When to call [`Instances::turn`] though nothing happened.
    pub fn deadline(&self) -> u64 {
        let tell = self.is_news.then_some(self.told_at);
        let all = self.wanted.values().copied().chain(tell);
        all.fold(self.look_at, u64::min)
    }

    /// Whether the schedule is in force, and its instances have been looked at since: others hear of both at the same time.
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

    /// Whether this machine has errors other than those of instances. If it leads, all hear of that.
    pub fn set_ails(&mut self, ails: bool) {
        self.ails = ails;
    }

    /// Whether this machine knows all that another one has to tell.
    pub fn is_up_to_date(&self, id: MachineId, network: &Network) -> bool {
        let heard = self.heard.get(&id).map(|(number, _)| number);
        network
            .services()
            .get(&id)
            .is_none_or(|number| heard == Some(number))
    }

    /// Looks at what there is, and returns whom to ask at `/v1/instances`.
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
            let name = &network.peers().get(&member.id).filter(|_| errors > 0)?.hostname;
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

    /// Finds out what is wrong, and writes what others fetch.
    fn tell(&mut self, network: &Network, now: Now) {
        let members = network.election().members();
        self.is_news = false;
        self.troubles = self.find(network, members);
        let said = Said {
            instances: self.own.clone(),
            troubles: self.troubles.iter().filter(|_| self.part.0).cloned().collect(),
            roles: Some(self.published_progress.clone()),
        };
        // This machine knows which errors it has.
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
                // How instances fare here is known best here, but not whether packets from here arrive.
                let others = told.into_iter().flatten().filter(|trouble| {
                    trouble.node != self.hostname || matches!(trouble.kind, Kind::Copy | Kind::Silent)
                });
                all.extend(others.cloned());
            }
            (false, None) => {}
        }
        all.sort();
        all.dedup();
        // If there are too many, those of machines are told.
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

    /// A machine has answered, or not.
    pub fn answered(&mut self, id: MachineId, answer: Result<Vec<u8>, String>, network: &Network, now: Now) {
        // The number came in a packet that is sealed with the key of the cluster, the answer did not.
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

    /// What has been running here for a while although the schedule has it elsewhere.
    pub fn unwanted(&self, now: u64) -> Option<String> {
        let (text, _) = self
            .unwanted
            .as_ref()
            .filter(|(_, since)| now >= since + LEFT_OVER)?;
        Some(text.clone())
    }

    /// Why nothing is known of the containers that run here.
    pub fn unseen(&self) -> Option<String> {
        let why =
            "the running lithos is older than 0.10 and does not report instance health, so crashes on this \
            node are not detected and do not stop a rolling update; upgrade lithos";
        self.lithos.is_old().then(|| why.into())
    }

    /// For packets: another number than before says that there is something new.
    pub fn number(&self) -> u64 {
        self.told.0
    }

    /// What others fetch.
    pub fn told(&self) -> &Ready {
        &self.told.1
    }

    /// What is wrong in the cluster, as far as this machine knows.
    pub fn troubles(&self) -> &[Trouble] {
        &self.troubles
    }

    /// Machines that do not answer the leader, or this machine while none leads.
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

    /// The instances of this machine.
    pub fn own(&self) -> &Services {
        &self.own
    }

    /// Whether [`Instances::troubles`] are those of the whole cluster: not so shortly after an election.
    pub fn is_complete(&self, now: u64) -> bool {
        match self.part {
            (true, _) => now >= self.since + ACQUAINTED,
            (false, Some(leader)) => self.heard.contains_key(&leader),
            (false, None) => false,
        }
    }

    /// How many daemons here do not fare well.
    pub fn own_troubles(&self) -> usize {
        instances::troubles(&self.hostname, &self.own).count()
    }

    /// For the scheduler: the roles of a machine, of this one without an id. `None`: nothing is known.
    pub fn counts(&self, id: Option<MachineId>) -> Option<Value> {
        let services = match id {
            None => &self.own,
            Some(id) => &self.heard.get(&id)?.1.instances,
        };
        (!services.is_empty()).then(|| instances::counts(services))
    }
}

/// What there is to say of a machine that the leader does not hear. If one of that name is `living`, it was installed anew.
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

/// The first bytes of the hash of a text; never 0, which says that there is none.
fn number(text: &[u8]) -> u64 {
    let hash = canonical::hash(&String::from_utf8_lossy(text));
    let digits = hash.get(..16).unwrap_or_default();
    u64::from_str_radix(digits, 16).unwrap_or_default().max(1)
}
