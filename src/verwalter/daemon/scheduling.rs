//! The scheduler of the operators, while this machine leads, and the clients that wait for what it says.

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

/// A leader whose scheduler has failed for so long lets another machine try, ms.
const GIVE_UP: u64 = 300_000;

/// What is known of the machines beside what they say themselves.
type Measured<'a> = (&'a Metrics, &'a Instances, &'a Carrier);

/// The scheduler with those who wait for it.
pub struct Scheduling {
    scheduler: Scheduler,
    /// The epoch that this machine leads.
    epoch: Option<u64>,
    /// It came to lead though its scheduler cannot be loaded: the others could no better.
    is_last_resort: bool,
    /// Clients by the number of their action.
    waiting: BTreeMap<u64, Id>,
    /// Which peers answered when it was looked last.
    alive: Vec<(MachineId, bool)>,
    previews: Previews,
}

/// What came of a turn.
#[derive(Default)]
pub struct Decided {
    /// A new schedule, often equal to the last.
    pub schedule: Option<Rc<Schedule>>,
    /// For those who waited.
    pub answers: Vec<(Id, Response)>,
}

impl Scheduling {
    /// Nothing is started yet.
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

    /// This machine has collected what there was before it led, so the scheduler may run.
    pub fn lead(&mut self, now: Now) {
        self.scheduler.lead(now.steady);
    }

    /// Something has changed that the scheduler should see.
    pub fn hurry(&mut self, now: Now) {
        self.scheduler.peers_changed(now.steady);
    }

    /// A machine has put its schedule in force, or has other errors: upgrades and moves go on.
    pub fn progressed(&mut self, now: Now) {
        self.scheduler.machine_progressed(now.steady);
    }

    /// The epoch that this machine leads; `None`: it does not. With another one the scheduler stops until [`Scheduling::lead`]:
    /// its result would be based on an outdated schedule. Returns the clients that wait in vain.
    pub fn set_epoch(&mut self, epoch: Option<u64>) -> Vec<Id> {
        if std::mem::replace(&mut self.epoch, epoch) == epoch {
            return Vec::new();
        }
        self.is_last_resort = self.scheduler.is_refused();
        self.scheduler.stop();
        let waiting = std::mem::take(&mut self.waiting).into_values();
        waiting.chain(self.previews.stop()).collect()
    }

    /// Takes an action of an operator; its number, or `None` when too many wait. `client` waits for the
    /// answer.
    pub fn register(&mut self, action: Value, client: Option<Id>, now: Now) -> Option<u64> {
        let id = self.scheduler.register(action, now.steady, now.wall)?;
        self.waiting.extend(client.map(|client| (id, client)));
        Some(id)
    }

    /// Answers a client later with what an action would change. False: too many others wait.
    pub fn preview(&mut self, action: Value, client: Id) -> bool {
        self.previews.ask(client, action)
    }

    /// A client is gone.
    pub fn forget(&mut self, client: Id) {
        self.previews.forget(client);
        self.waiting.retain(|_, waiting| *waiting != client);
    }

    /// What the scheduler is doing, for display.
    pub fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }

    /// Whether this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.epoch.is_some()
    }

    /// What the last run has printed.
    pub fn log(&self) -> &str {
        self.scheduler.log()
    }

    /// Another machine should lead: this one has lost its scheduler, or has made no schedule for too long.
    pub fn gives_up(&self, now: Now) -> bool {
        let failing = self.scheduler.failing_since();
        let is_lost = self.scheduler.is_refused() && !self.is_last_resort;
        self.epoch.is_some() && (is_lost || failing.is_some_and(|since| now.steady >= since + GIVE_UP))
    }

    /// What is wrong, by subject.
    pub fn errors(&self) -> BTreeMap<ErrorSubject, String> {
        self.scheduler
            .errors()
            .map(|(name, text)| (name, text.to_string()))
            .collect()
    }

    /// When to call [`Scheduling::turn`] though nothing happened.
    pub fn deadline(&self) -> Option<u64> {
        let deadlines = [self.scheduler.deadline(), self.previews.deadline()];
        deadlines.into_iter().flatten().min()
    }

    /// Has the scheduler run when another machine stops or begins to answer, appears or is forgotten.
    pub fn look_at(&mut self, members: &[Member], now: Now) {
        let same = |(known, member): (&(MachineId, bool), &Member)| *known == (member.id, member.answers);
        if members.len() != self.alive.len() || !self.alive.iter().zip(members).all(same) {
            self.alive = members.iter().map(|m| (m.id, m.answers)).collect();
            self.hurry(now);
        }
    }

    /// Lets the scheduler get on.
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

/// The HTTP response for the scheduler's answer to an action.
fn response(answer: &Value) -> Response {
    match answer[UNHANDLED_KEY].as_str() {
        Some(error) => Response::error(422, error),
        None => Response::json(answer),
    }
}

/// The cluster as the scheduler sees it.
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
