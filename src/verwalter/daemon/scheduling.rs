//! Runs the operator's scheduler while this node is the leader, and tracks the clients that wait for its
//! responses.

use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::Value;

use super::carrier::Carrier;
use super::flags::Options;
use super::instances::Instances;
use super::metrics::Metrics;
use super::network::Network;
use super::previews::Previews;
use crate::cluster::MachineId;
use crate::cluster::Now;
use crate::http::{Id, Response};
use crate::sys::poller::Poller;
use crate::verwalter::election::Member;
use crate::verwalter::error_subject::ErrorSubject;
use crate::verwalter::schedule::Schedule;
use crate::verwalter::scheduler::worker::unhandled::UNHANDLED_KEY;
use crate::verwalter::scheduler::{Event, Limits, Peer, Scheduler, State};

/// A leader resigns after its scheduler has been failing for this long, so that another node can try.
const GIVE_UP: u64 = 300_000;

/// The sources of the scheduler's input, other than the election packets of the nodes.
type Measured<'a> = (&'a Metrics, &'a Instances, &'a Carrier);

/// Runs the scheduler and routes its responses to the waiting HTTP clients.
pub struct Scheduling {
    scheduler: Scheduler,
    /// The election epoch in which this node is the leader, or `None` if it is not the leader.
    epoch: Option<u64>,
    /// Whether this node was elected although its scheduler cannot be loaded, because no other node was
    /// eligible.
    is_last_resort: bool,
    /// The clients that wait for a response, by action ID.
    waiting: BTreeMap<u64, Id>,
    /// Whether each peer was up at the last call of `observe_members`.
    alive: Vec<(MachineId, bool)>,
    previews: Previews,
}

/// The results of one call of `SchedulerDriver::poll`.
#[derive(Default)]
pub struct Decided {
    /// A newly computed schedule. It is often equal to the previous schedule.
    pub schedule: Option<Rc<Schedule>>,
    /// The responses for waiting clients.
    pub answers: Vec<(Id, Response)>,
}

impl Scheduling {
    /// Creates the driver without starting the scheduler.
    pub fn new(options: &Options, poller: &Poller, token: u64) -> Scheduling {
        Scheduling {
            scheduler: Scheduler::new(
                &options.config,
                &options.storage,
                Limits::default(),
                poller,
                token,
            ),
            epoch: None,
            is_last_resort: false,
            waiting: BTreeMap::new(),
            alive: Vec::new(),
            previews: Previews::default(),
        }
    }

    /// Allows the scheduler to run. Called once the new leader has collected the existing schedules from its
    /// peers.
    pub fn lead(&mut self, now: Now) {
        self.scheduler.lead(now.steady);
    }

    /// Requests an early scheduler run because its input has changed.
    pub fn hurry(&mut self, now: Now) {
        self.scheduler.peers_changed(now.steady);
    }

    /// Notifies the scheduler that a node has applied its schedule or changed its error count, so that
    /// rollouts and instance moves can continue.
    pub fn progressed(&mut self, now: Now) {
        self.scheduler.machine_progressed(now.steady);
    }

    /// Sets the epoch in which this node is the leader, or `None` if it is not the leader.
    ///
    /// A change stops the scheduler until `start_leading` is called, because its result would be based on an
    /// outdated schedule. Returns the clients whose requests were cancelled.
    pub fn set_epoch(&mut self, epoch: Option<u64>) -> Vec<Id> {
        if std::mem::replace(&mut self.epoch, epoch) == epoch {
            return Vec::new();
        }
        self.is_last_resort = self.scheduler.is_refused();
        self.scheduler.stop();
        let waiting = std::mem::take(&mut self.waiting).into_values();
        waiting.chain(self.previews.stop()).collect()
    }

    /// Queues an operator's action and returns its ID, or `None` if too many actions are pending. If `client`
    /// is given, it receives the scheduler's response.
    pub fn register(&mut self, action: Value, client: Option<Id>, now: Now) -> Option<u64> {
        let id = self.scheduler.register(action, now.steady, now.wall)?;
        self.waiting.extend(client.map(|client| (id, client)));
        Some(id)
    }

    /// Queues a preview of what `action` would change, to be sent to `client`. Returns `false` if the queue
    /// is full.
    pub fn preview(&mut self, action: Value, client: Id) -> bool {
        self.previews.ask(client, action)
    }

    /// Drops the pending requests of a client that has disconnected.
    pub fn forget(&mut self, client: Id) {
        self.previews.forget(client);
        self.waiting.retain(|_, waiting| *waiting != client);
    }

    /// Returns the scheduler, for status output.
    pub fn scheduler(&self) -> &Scheduler {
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
    pub fn gives_up(&self, now: Now) -> bool {
        let failing = self.scheduler.failing_since();
        let is_lost = self.scheduler.is_refused() && !self.is_last_resort;
        self.epoch.is_some() && (is_lost || failing.is_some_and(|since| now.steady >= since + GIVE_UP))
    }

    /// Returns the scheduler's errors by subject.
    pub fn errors(&self) -> BTreeMap<ErrorSubject, String> {
        self.scheduler
            .errors()
            .map(|(name, text)| (name, text.to_string()))
            .collect()
    }

    /// Returns the time at which `poll` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<u64> {
        let deadlines = [self.scheduler.deadline(), self.previews.deadline()];
        deadlines.into_iter().flatten().min()
    }

    /// Requests a scheduler run if a peer has gone down, come up, joined or been removed.
    pub fn look_at(&mut self, members: &[Member], now: Now) {
        let same = |(known, member): (&(MachineId, bool), &Member)| *known == (member.id, member.answers);
        if members.len() != self.alive.len() || !self.alive.iter().zip(members).all(same) {
            self.alive = members.iter().map(|m| (m.id, m.answers)).collect();
            self.hurry(now);
        }
    }

    /// Drives the scheduler and the action previews, and returns their results.
    pub fn turn(
        &mut self,
        network: &mut Network,
        options: &Options,
        measured: Measured<'_>,
        now: Now,
    ) -> Decided {
        let mut decided = Decided::default();
        while let Some(event) = self.scheduler.turn(now.steady, &mut || {
            let parents = network.parents();
            state(parents, network, options, measured, now)
        }) {
            match event {
                Event::Scheduled { schedule, answers } => {
                    decided.schedule = Some(schedule);
                    for (id, answer) in answers {
                        let answer = answer.map_or_else(|| Response::new(204), |value| response(&value));
                        decided
                            .answers
                            .extend(self.waiting.remove(&id).map(|client| (client, answer)));
                    }
                }
                Event::SetAside(action) => {
                    log::warn!(
                        "skipped action {} because the scheduler failed on it: {}; fix the action or \
                         the scheduler, then send the action again",
                        action.id,
                        action.error
                    );
                    let answer = Response::error(500, &action.error);
                    decided
                        .answers
                        .extend(self.waiting.remove(&action.id).map(|client| (client, answer)));
                }
            }
        }
        let present = || {
            let parents = network.exchange().stable().cloned();
            state(parents.into_iter().collect(), network, options, measured, now)
        };
        let preview = self.previews.turn(&self.scheduler, now, present);
        decided.answers.extend(preview);
        decided
    }
}

/// Converts the scheduler's response to an action into an HTTP response.
fn response(answer: &Value) -> Response {
    match answer[UNHANDLED_KEY].as_str() {
        Some(error) => Response::error(422, error),
        None => Response::json(answer),
    }
}

/// Builds the cluster state that is passed to the scheduler.
fn state(
    parents: Vec<Rc<Schedule>>,
    network: &Network,
    options: &Options,
    (metrics, instances, carrier): Measured<'_>,
    now: Now,
) -> State {
    let newest = parents
        .iter()
        .map(|parent| parent.stamp())
        .max_by_key(|stamp| stamp.timestamp);
    let newest = newest.map(|stamp| stamp.hash.clone());
    let members = network.election().members();
    let peers = members.iter().filter_map(|member| {
        let peer = network.peers().get(&member.id)?;
        let report = network.exchange().report(member.id);
        Some(Peer {
            id: member.id,
            addr: network.address(member.id),
            name: peer.name.clone(),
            hostname: peer.hostname.clone(),
            known_since: peer.known_since,
            last_report_direct: peer.last_report_direct,
            alive: member.answers,
            since: now.date(member.since),
            facts: network.facts(member.id),
            schedule: report.and_then(|report| report.schedule.clone()),
            errors: report.map_or(0, |report| report.errors.into()),
            applied: report.is_some_and(|report| {
                instances.is_up_to_date(member.id, network)
                    && report.applied
                    && report.schedule.as_ref().map(|stamp| &stamp.hash) == newest.as_ref()
            }),
            instances: instances.counts(Some(member.id)),
            role_health: instances.role_health(Some(member.id), newest.as_deref()),
        })
    });
    State {
        now: now.wall,
        current_host: options.hostname.clone(),
        current_id: options.id,
        facts: network.facts(options.id),
        peers: peers.collect(),
        unanswered: network.unanswered(),
        parents,
        metrics: metrics.state(now),
        images: carrier.images().clone(),
        versions: carrier.versions().clone(),
        errors: network.own().errors.into(),
        applied: network.own().applied,
        instances: instances.counts(None),
        role_health: instances.role_health(None, newest.as_deref()),
        deployments: carrier.deployments().clone(),
    }
}
