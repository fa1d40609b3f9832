//! The verwalter daemon: a single event loop that handles election packets, HTTP traffic and timers.
//!
//! | module | purpose |
//! |---|---|
//! | `network` | leader election and schedule replication |
//! | `peers` | the node list from cantal |
//! | `scheduling` | runs the scheduler while this node is the leader |
//! | `previews` | previews the changes that an action would cause |
//! | `metrics` | collects the cluster metrics that the scheduler requests |
//! | `charts` | queries cantal for the charts of a role in the web UI |
//! | `active_schedule` | applies the confirmed schedule on this node |
//! | `distribution_supervisor` | supervises the image distribution process |
//! | `activation` | checks that a newly installed configuration works |
//! | `history` | the cluster event log |
//! | `instances` | the health of service instances on this node and in the cluster |
//! | `query_module` | runs the operator's `query.wasm`, which derives roles from a schedule |
//! | `questions` | outgoing HTTP requests and their responses |
//! | `access` | access control for data that can contain secrets |
//! | `routes`, `api`, `status`, `files`, `page`, `frontend` | the HTTP API and the web UI |
//! | `graphql` | the GraphQL API |
//! | `flags`, `stderr_log`, `own_metrics` | the command line, logging, and the daemon's own metrics |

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

const PACKETS: u64 = 1;
const SIGNALS: u64 = 2;
const SCHEDULER: u64 = 3;
const APPLY: u64 = 4;
const CARRIER: u64 = 5;
const SERVER: u8 = 1;
const CLIENT: u8 = 2;
/// Interval for polling cantal's node list while cantal fails to respond or the election is unstable.
const ASK_SOON: u64 = 1000;
const ASK: u64 = 5000;
/// Periodic tasks may run this much before their deadline, so that they can share a wake-up with a heartbeat.
const EARLY: u64 = 420;
const NO_START: i32 = 3;
const NO_HTTP: i32 = 81;

/// The state of the verwalter daemon, including all of its file descriptors.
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
    /// Time of the next request for cantal's node list.
    ask_at: u64,
    /// The outcome of the last request for cantal's node list.
    cantal: Result<u64, String>,
    /// The error from the last attempt to reload the cluster keys.
    key_error: Option<String>,
    challenges: Challenges,
    own_metrics: OwnMetrics,
    started: Now,
    served: api::Served,
    subscriptions: Subscriptions,
    /// Time of the last update to GraphQL subscribers, in monotonic milliseconds.
    told: u64,
    usage: Rc<Usage>,
}

/// Entry point of the image distribution process. Returns the exit code.
pub fn carry() -> i32 {
    stderr_log::begin();
    crate::carrier::process::main()
}

/// Entry point of the `verwalter` daemon. Returns the exit code.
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

/// Returns whether `events` contains nothing but election packets. Also true if it is empty.
fn are_packets(events: &Events) -> bool {
    events.iter().all(|event| event.token == PACKETS)
}

impl Daemon {
    /// Binds the sockets and initializes the daemon. An error consists of the exit code and a message.
    fn start(options: Options) -> Result<Daemon, (i32, String)> {
        let fail = |e: String| (NO_START, e);
        // Make the monotonic clock include suspended time, because the other nodes keep running while this
        // node is suspended.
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

    /// Runs the event loop until SIGTERM, SIGINT or a system error. The error message is meant for the user.
    fn run(&mut self) -> Result<(), String> {
        let mut events = Events::new();
        loop {
            // After any other event, run a full iteration, because the previous one may have left work to
            // finish.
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

    /// Waits until a full iteration of the event loop is needed.
    ///
    /// An idle node mostly handles heartbeats that change nothing. If `may_stay_idle` is set, the network
    /// layer processes them without returning.
    fn wait(&mut self, events: &mut Events, may_rest: bool) -> std::io::Result<Now> {
        let due = self.deadline();
        loop {
            self.poller.wait(events, Some(due.min(self.network.deadline())))?;
            let now = self.clock.read();
            // Handle packets before timers. After a suspend, the new leader's packet must be processed before
            // the old leader's timeout.
            if events.iter().any(|event| event.token == PACKETS) {
                self.network.receive(now.steady);
            }
            let is_routine = may_rest && are_packets(events) && now.steady + EARLY < due;
            if !(is_routine && self.network.beat(now.steady)) {
                return Ok(now);
            }
        }
    }

    /// Returns the earliest deadline of all components except the network layer.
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
        // Process the previously adopted schedule first. A schedule that arrives below is processed in the
        // next iteration.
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

    /// Returns the daemon's current errors, indexed by subject. Failed roles are not included.
    fn errors(&self, now: Now) -> BTreeMap<ErrorSubject, String> {
        let mut errors = self.scheduling.errors();
        // Ignore cantal errors right after startup, when cantal or this daemon may not be ready yet.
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
            // A state metric holds about 50 bytes, which is enough for the first clause of the message.
            .and_then(|(subject, problem)| Some(format!("{subject}: {}", problem.split([':', ',']).next()?)));
        self.own_metrics
            .set_state(PROBLEM, problem.unwrap_or_default(), now.wall);
    }

    /// Exchanges state with the image distribution process. `is_readable` means that its socket has data.
    fn carry(&mut self, said: bool, now: Now) {
        let known = (&self.network, &self.in_force, &self.instances, &self.scheduling);
        if self.carrier.turn(known, said, now.steady) {
            self.scheduling.hurry(now);
        }
        self.in_force
            .set_images(self.carrier.known_images(now.steady), now.steady);
    }

    /// Reloads the cluster keys if they have changed on disk.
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

    /// Passes the epoch in which this node is the leader, if any, to the scheduler. Fails pending requests if
    /// leadership was lost.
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

    /// Advances the scheduler and publishes the schedule that it produces. `is_readable` means that the
    /// scheduler process has output.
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

    /// Applies a schedule from this leader locally and replicates it to all other nodes.
    fn enforce(&mut self, schedule: &Rc<Schedule>, now: Now) {
        self.network.computed(Rc::clone(schedule), now.steady);
        let printed = self.scheduling.log().to_string();
        self.in_force.adopt(schedule, Some(printed));
    }

    /// Restores an earlier schedule. The scheduler continues from it and does not retry the versions that
    /// were rolled back (see [`rollback`]).
    ///
    /// Fails if this node is not the leader, has no schedule yet, or is running the scheduler.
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
