//! The daemon: one loop that waits for packets, answers, requests and the time, and lets the machines decide.
//!
//! | file | what |
//! |---|---|
//! | `network` | election and exchange of schedules with the other machines |
//! | `peers` | the list of machines that cantal gives |
//! | `scheduling` | the scheduler, while this machine leads |
//! | `previews` | what an action would change, before it is asked for |
//! | `metrics` | what the scheduler wants to know of all machines |
//! | `charts` | what cantal knows about a role, for its page |
//! | `in_force` | what is in force here |
//! | `carrier` | the process that moves images |
//! | `activation` | whether a newly installed configuration works |
//! | `history` | what has happened in the cluster |
//! | `instances` | how services fare, here and in the cluster |
//! | `query_module` | the operators' own way from a schedule to roles |
//! | `questions` | what is asked of others, and what becomes of the answers |
//! | `access` | who may read secrets |
//! | `routes`, `api`, `status`, `files`, `page`, `frontend` | what is answered over HTTP |
//! | `graphql` | the same for clients that choose what they get |
//! | `flags`, `stderr_log`, `own_metrics` | the command line, the log, metrics about this daemon |

mod access;
mod activation;
mod api;
mod carrier;
mod charts;
mod files;
pub mod flags;
mod frontend;
mod graphql;
mod history;
mod in_force;
mod instances;
mod last_vote;
mod left_out;
mod metrics;
mod missing_instances;
mod network;
mod own_metrics;
mod page;
mod peers;
mod previews;
mod query_module;
mod questions;
mod routes;
mod scheduling;
mod status;
mod stderr_log;

use std::collections::BTreeMap;
use std::rc::Rc;

use self::carrier::Carrier;
use self::flags::{Opt, Options, TOOL};
use self::history::History;
use self::in_force::InForce;
use self::instances::Instances;
use self::left_out::LeftOut;
use self::metrics::Metrics;
use self::network::{Network, Own};
use self::own_metrics::OwnMetrics;
use self::questions::Question;
use self::scheduling::Scheduling;
use super::error_subject::ErrorSubject;
use super::exchange::Action;
use super::instances::lithos::Lithos;
use super::schedule::{disk, rollback, Schedule};
use super::scheduler::trial;
use crate::cli::output::complain;
use crate::cluster::{Challenges, Clock, MachineId, Now};
use crate::daemon::signals::Signals;
use crate::daemon::usage::Usage;
use crate::graphql::Subscriptions;
use crate::http::{self, CallId, Client, Limits, Server};
use crate::sys::monotonic;
use crate::sys::poller::{Events, Interest, Poller};

/// Tokens of the poller.
const PACKETS: u64 = 1;
const SIGNALS: u64 = 2;
const SCHEDULER: u64 = 3;
const APPLY: u64 = 4;
const CARRIER: u64 = 5;
/// Parts of the poller.
const SERVER: u8 = 1;
const CLIENT: u8 = 2;
/// How often cantal is asked for machines, ms: until there are some, and then.
const ASK_SOON: u64 = 1000;
const ASK: u64 = 5000;
/// What is done now and then may be done so much earlier, ms: a heartbeat comes within that time, and two wake-ups cost twice as much as one.
const EARLY: u64 = 420;
/// Exit codes.
const NO_START: i32 = 3;
const NO_HTTP: i32 = 81;

/// Everything with a descriptor.
struct Daemon {
    options: Options,
    clock: Clock,
    poller: Poller,
    signals: Signals,
    server: Server,
    client: Client,
    questions: BTreeMap<CallId, Question>,
    network: Network,
    left_out: LeftOut,
    scheduling: Scheduling,
    metrics: Metrics,
    in_force: InForce,
    carrier: Carrier,
    instances: Instances,
    history: History,
    /// When cantal is asked the next time, and why it did not answer the last time.
    ask_at: u64,
    cantal: Result<u64, String>,
    /// Why the keys of the cluster cannot be read again.
    key_error: Option<String>,
    challenges: Challenges,
    own_metrics: OwnMetrics,
    started: Now,
    served: api::Served,
    subscriptions: Subscriptions,
    /// When subscribers were told what is new, ms.
    told: u64,
    usage: Rc<Usage>,
}

/// Entry point of the process that moves images; returns the exit code.
pub fn carry() -> i32 {
    stderr_log::begin();
    crate::carrier::process::main()
}

/// Entry point of `verwalter`; returns the exit code.
pub fn main() -> i32 {
    TOOL.run(|parsed| {
        stderr_log::begin();
        if let Some(file) = parsed.values(Opt::TryScheduler).last() {
            return Ok(trial::main(&flags::config(&parsed), file.as_ref()));
        }
        let started = Options::new(&parsed).and_then(Daemon::start);
        match started {
            Ok(mut daemon) => daemon.run().map(|()| 0),
            Err((code, e)) if code == TOOL.usage_exit => Ok(TOOL.wrong(&e)),
            Err((code, e)) => {
                complain(&format!("verwalter: {e}\n"));
                Ok(code)
            }
        }
    })
}

/// Whether nothing has come but packets, if anything.
fn are_packets(events: &Events) -> bool {
    events.iter().all(|event| event.token == PACKETS)
}

impl Daemon {
    /// Listens and is ready. Errors: exit code and what is wrong.
    fn start(options: Options) -> Result<Daemon, (i32, String)> {
        let fail = |e: String| (NO_START, e);
        // The others have gone on while this machine slept.
        monotonic::count_sleep();
        let mut clock = Clock::default();
        let now = clock.read();
        let poller = Poller::new().map_err(|e| fail(format!("epoll: {e}")))?;
        let signals = Signals::new(&[libc::SIGTERM, libc::SIGINT])
            .and_then(|signals| {
                poller
                    .add(signals.fd(), SIGNALS, Interest::Read)
                    .map(|()| signals)
            })
            .map_err(|e| fail(format!("signals: {e}")))?;
        if options.keys.all().is_empty() && !options.address.ip().is_loopback() {
            log::warn!(
                "no cluster key is set, so anyone who can reach {} can control the cluster; create \
                 /etc/orchestration.key or pass --cluster-key",
                options.address
            );
        }
        if let Err(e) = disk::close(&options.storage) {
            log::warn!("{e}");
        }
        let last = disk::load(&options.storage).unwrap_or_else(|e| {
            log::error!("{e}");
            None
        });
        let last = last.map(Rc::new);
        let in_force = InForce::new(&options, &poller, APPLY).map_err(fail)?;
        let instances = Instances::new(&options.hostname, Lithos::new(options.lithos.clone()));
        let network = Network::new(&options, last, &poller, PACKETS, now.steady).map_err(fail)?;
        let mut server = Server::new(&poller, SERVER, Limits::default()).below(&options.proxy_path);
        let address = options.address;
        server.listen(address).map_err(|e| {
            (
                NO_HTTP,
                format!(
                    "cannot listen on {address}: {e}; stop the other verwalter if one is running, or change \
                    --host or --port"
                ),
            )
        })?;
        Ok(Daemon {
            carrier: Carrier::new(&poller, CARRIER),
            client: Client::new(&poller, CLIENT),
            scheduling: Scheduling::new(&options, &poller, SCHEDULER),
            metrics: Metrics::default(),
            history: History::new(&options.storage),
            options,
            clock,
            poller,
            signals,
            server,
            questions: BTreeMap::new(),
            network,
            left_out: LeftOut::default(),
            in_force,
            instances,
            ask_at: now.steady,
            cantal: Err("no response yet".into()),
            key_error: None,
            challenges: Challenges::new().map_err(|e| {
                fail(format!(
                    "cannot generate random numbers: {e}; verwalter cannot start, so check that no \
                     seccomp filter blocks getrandom(2)"
                ))
            })?,
            own_metrics: OwnMetrics::open(),
            started: now,
            served: api::Served::default(),
            subscriptions: Subscriptions::new(&graphql::SCHEMA),
            told: 0,
            usage: Rc::default(),
        })
    }

    /// Goes on until it is told to end, or the system does not let it. Errors are for the user.
    fn run(&mut self) -> Result<(), String> {
        let mut events = Events::new();
        loop {
            // What one turn has begun, the next may have to finish.
            let may_rest = are_packets(&events);
            let now = self
                .wait(&mut events, may_rest)
                .map_err(|e| format!("epoll: {e}"))?;
            if events.iter().any(|event| event.token == SIGNALS) && !self.signals.drain().is_empty() {
                return Ok(());
            }
            self.turn(&events, now);
        }
    }

    /// Waits until there is something for a turn. Heartbeats that say nothing new are most of what an idle machine does: with `may_rest`
    /// the network deals with them alone.
    fn wait(&mut self, events: &mut Events, may_rest: bool) -> std::io::Result<Now> {
        let due = self.deadline();
        loop {
            self.poller.wait(events, Some(due.min(self.network.deadline())))?;
            let now = self.clock.read();
            // Packets before timers: after a sleep, the new leader's packet must be seen before the old one's
            // silence.
            if events.iter().any(|event| event.token == PACKETS) {
                self.network.receive(now.steady);
            }
            let is_routine = may_rest && are_packets(events) && now.steady + EARLY < due;
            if !(is_routine && self.network.beat(now.steady)) {
                return Ok(now);
            }
        }
    }

    /// When all but the network want a turn.
    fn deadline(&self) -> u64 {
        let now = monotonic::millis();
        let all = [
            self.carrier.deadline(),
            Some(self.instances.deadline()),
            self.server.deadline(),
            self.client.deadline(),
            self.scheduling.deadline(),
            self.metrics.deadline(),
            self.in_force.deadline(now),
            graphql::deadline(self),
        ];
        all.into_iter().flatten().fold(self.ask_at, u64::min)
    }

    fn turn(&mut self, events: &Events, now: Now) {
        self.client.turn(events);
        while let Some((id, answer)) = self.client.result() {
            self.answered(id, answer, now);
        }
        self.ask(now);
        self.measure(now);
        for (id, call) in self.instances.turn(&mut self.network, now) {
            self.questions
                .insert(self.client.send(call), Question::Instances(id));
        }
        let actions = self.network.turn(now.steady);
        self.settle_epoch();
        // Before the next schedule can come: that has its own turn.
        for (id, answer) in self.in_force.turn(now.steady) {
            self.server.answer(id, answer);
        }
        for action in actions {
            self.act(action, now);
        }
        self.carry(events.iter().any(|event| event.token == CARRIER), now);
        self.decide(events.iter().any(|event| event.token == SCHEDULER), now);
        self.server.turn(events);
        while let Some((id, event)) = self.server.event() {
            match event {
                http::Event::Request(request) => api::answer(self, id, &request, now),
                http::Event::Closed => {
                    self.scheduling.forget(id);
                    self.subscriptions.forget(id);
                }
                http::Event::Message(message) => graphql::hear(self, id, &message, now),
            }
        }
        self.history
            .turn(&self.options.hostname, &self.network, &self.instances, now);
        graphql::tell(self, now);
        let (errors, failing) = (self.errors(now), self.in_force.failed().len());
        self.own_metrics
            .set(errors.len(), failing, self.network.peers().len());
        self.instances.set_ails(errors.len() + failing > 0);
        let (failed, is_settled) = (self.in_force.failed(), self.in_force.is_settled());
        let is_broken = errors.keys().any(|subject| subject.is_scheduler_failure());
        self.own_metrics
            .set_schedule(&failed, is_broken, is_settled, now.wall);
        self.publish_shortfalls(now);
        let errors = errors
            .keys()
            .filter(|subject| subject.counts_against_rollout())
            .count();
        let is_in_force = self.in_force.is_settled();
        self.network.set_own(Own {
            applied: self.instances.are_settled(is_in_force, now),
            errors: (errors + failing + self.instances.own_troubles()) as u32,
            services: self.instances.number(),
        });
        self.instances
            .set_role_progress(self.in_force.role_progress(), now);
    }

    /// Everything that is wrong with this daemon, by subject; failed roles are not among it.
    fn errors(&self, now: Now) -> BTreeMap<ErrorSubject, String> {
        let mut errors = self.scheduling.errors();
        // At first neither may be ready.
        let begins = now.steady <= self.started.steady + ASK;
        if let (false, Err(why)) = (begins, &self.cantal) {
            errors.insert(
                ErrorSubject::Cantal,
                format!("cannot query the cantal agent at {}: {why}", self.options.cantal),
            );
        }
        errors.extend(
            self.metrics
                .error(now)
                .map(|e| (ErrorSubject::Metrics, e.to_string())),
        );
        errors.extend(self.key_error.clone().map(|e| (ErrorSubject::ClusterKey, e)));
        errors.extend(self.network.error().map(|e| (ErrorSubject::Vote, e.to_string())));
        errors.extend(self.network.alone().map(|e| (ErrorSubject::Alone, e)));
        let own = (&*self.options.hostname, self.options.address);
        errors.extend(
            peers::one_name(self.network.peers(), own, now.wall).map(|e| (ErrorSubject::Hostname, e)),
        );
        errors.extend(
            self.instances
                .unwanted(now.steady)
                .map(|e| (ErrorSubject::Unwanted, e)),
        );
        errors.extend(
            self.in_force
                .log_error()
                .map(|e| (ErrorSubject::Logs, e.to_string())),
        );
        errors.extend(
            self.in_force
                .error()
                .map(|e| (ErrorSubject::Storage, e.to_string())),
        );
        errors.extend(self.carrier.error().map(|e| (ErrorSubject::Distribution, e)));
        errors.extend(
            self.in_force
                .query_error()
                .map(|e| (ErrorSubject::Query, e.to_string())),
        );
        errors
    }

    /// Publishes the differences between desired and running instances for cantal's alerts.
    fn publish_shortfalls(&mut self, now: Now) {
        use crate::metrics::schedule::{MISSING_INSTANCES, PROBLEM};
        let schedule = self.network.exchange().last().map(|schedule| schedule.data());
        // A schedule that is not applied yet has its own alert, and lithos before 0.10 does not report instances.
        let is_comparable = self.in_force.is_settled() && self.instances.unseen().is_none();
        let has_sandbox = |role: &str| {
            std::path::Path::new(crate::carrier::sandbox::DIR)
                .join(format!("{role}.yaml"))
                .exists()
        };
        let missing = schedule
            .filter(|_| is_comparable && !self.options.dry_run)
            .map(|schedule| {
                missing_instances::roles(
                    schedule,
                    &self.options.hostname,
                    self.instances.own(),
                    has_sandbox,
                )
            });
        self.own_metrics.set_state(
            MISSING_INSTANCES,
            missing.unwrap_or_default().join(", "),
            now.wall,
        );
        // Every node has the same schedule, so only the leader raises this alert.
        let problem = schedule
            .filter(|_| self.network.status().is_leader)
            .and_then(|schedule| crate::verwalter::roles::problems(schedule).next())
            // A state holds about 50 bytes, which is enough for the first clause.
            .and_then(|(subject, problem)| Some(format!("{subject}: {}", problem.split([':', ',']).next()?)));
        self.own_metrics
            .set_state(PROBLEM, problem.unwrap_or_default(), now.wall);
    }

    /// Lets the process that moves images know what is needed here. `said`: it has news.
    fn carry(&mut self, said: bool, now: Now) {
        let known = (&self.network, &self.in_force, &self.instances, &self.scheduling);
        if self.carrier.turn(known, said, now.steady) {
            self.scheduling.hurry(now);
        }
        self.in_force
            .set_images(self.carrier.known_images(now.steady), now.steady);
    }

    /// Takes over keys that have changed on the disk.
    fn renew_keys(&mut self) {
        let renewed = self.options.keys.renew();
        if renewed == Ok(true) {
            self.network.set_keys(&self.options.keys);
        }
        self.key_error = renewed.err();
    }

    fn act(&mut self, action: Action, now: Now) {
        match action {
            Action::Fetch(from) => match self.network.address(from) {
                Some(address) => self.fetch(from, address),
                None => self.network.fetched(from, None, now.steady),
            },
            Action::Collected => self.scheduling.lead(now),
            Action::Joined => self.scheduling.hurry(now),
            Action::Confirmed(schedule) => self.in_force.adopt(&schedule, None),
        }
    }

    /// Tells the scheduler's side which epoch this machine leads, if any.
    fn settle_epoch(&mut self) {
        let status = self.network.status();
        for id in self
            .scheduling
            .set_epoch(status.is_leader.then_some(status.epoch))
        {
            let answer = http::Response::error(
                503,
                "this node is no longer the leader; send the request to the new leader",
            );
            self.server.answer(id, answer);
        }
    }

    /// Lets the scheduler get on, if it may, and takes over what it has decided. `said`: its process has
    /// something to say.
    fn decide(&mut self, said: bool, now: Now) {
        self.scheduling.look_at(self.network.election().members(), now);
        if self.network.has_progressed() | self.instances.take_role_changes() {
            self.scheduling.progressed(now);
        }
        self.network.set_able(!self.scheduling.scheduler().is_refused());
        if self.scheduling.gives_up(now) {
            self.network.resign(now.steady);
        }
        if !said && self.scheduling.deadline().is_none_or(|at| now.steady < at) {
            return;
        }
        let measured = (&self.metrics, &self.instances, &self.carrier);
        let decided = self
            .scheduling
            .turn(&mut self.network, &self.options, measured, now);
        for (id, answer) in decided.answers {
            self.server.answer(id, answer);
        }
        if let Some(schedule) = decided.schedule {
            self.enforce(&schedule, now);
        }
    }

    /// Brings a schedule of this leader into force, here and on all other machines.
    fn enforce(&mut self, schedule: &Rc<Schedule>, now: Now) {
        self.network.computed(Rc::clone(schedule), now.steady);
        let printed = self.scheduling.log().to_string();
        self.in_force.adopt(schedule, Some(printed));
    }

    /// Brings an earlier schedule into force again; the scheduler goes on from it and does not try again what it is brought back from
    /// ([`rollback`]). Errors: why it cannot be done now.
    fn roll_back(&mut self, earlier: &Schedule, now: Now) -> Result<(), &'static str> {
        let present = self
            .network
            .exchange()
            .stable()
            .filter(|_| self.network.status().is_leader);
        let Some(present) = present else {
            return Err(
                "only the leader can roll back the schedule, and only after its scheduler has produced \
                 one; `verwalter status` shows the leader and any scheduler error",
            );
        };
        if self.scheduling.scheduler().is_running() {
            return Err("cannot roll back while a schedule is being computed; try again in a second");
        }
        let data = rollback::data(earlier.data(), present.data());
        let schedule = Schedule::new(data, now.wall, self.options.id);
        self.enforce(&Rc::new(schedule), now);
        self.scheduling.hurry(now);
        Ok(())
    }

    fn name_of(&self, id: MachineId) -> String {
        let peer = self.network.peers().get(&id);
        peer.map_or_else(|| id.to_string(), |peer| peer.hostname.clone())
    }
}
