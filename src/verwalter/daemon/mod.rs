//! The verwalter daemon: a single event loop that handles election packets, HTTP traffic and timers.
//!
//! | module | purpose |
//! |---|---|
//! | `membership` | the node list from cantal, leader election and schedule replication |
//! | `scheduling` | runs the scheduler while this node is the leader |
//! | `deployment` | applies the confirmed schedule on this node and supervises image distribution |
//! | `health` | instance health, daemon errors, the cluster event log and the daemon's own metrics |
//! | `api` | the HTTP and GraphQL APIs, and access control |
//! | `web_ui` | the pages and scripts of the built-in web UI |
//! | `outgoing_requests` | outgoing HTTP requests and their responses |
//! | `flags`, `stderr_log` | the command line and logging |

mod api;
mod deployment;
pub mod flags;
mod health;
mod membership;
mod outgoing_requests;
mod scheduling;
mod stderr_log;
mod web_ui;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use self::api::graphql;
use self::deployment::active_schedule::ActiveScheduleManager;
use self::deployment::distribution_supervisor::ImageDistributionSupervisor;
use self::flags::{VerwalterDaemonFlag, VerwalterDaemonOptions, TOOL};
use self::health::daemon_metrics::VerwalterDaemonMetrics;
use self::health::history::ClusterEventRecorder;
use self::health::instances::InstanceHealthTracker;
use self::health::missing_instances;
use self::membership::isolation::NodeIsolationProbe;
use self::membership::network::{ClusterProtocolDriver, NodeStatusReport};
use self::membership::peers;
use self::outgoing_requests::OutgoingRequestKind;
use self::scheduling::metrics::SchedulerInputMetrics;
use self::scheduling::SchedulerDriver;
use super::error_subject::DaemonErrorSubject;
use super::exchange::ScheduleExchangeAction;
use super::instances::lithos::LithosStateReader;
use super::schedule::{disk, rollback, ClusterSchedule};
use super::scheduler::standalone;
use crate::cli::output::print_stderr;
use crate::cluster::{AuthChallengeIssuer, ClockReading, MachineId, WallAndMonotonicClock};
use crate::daemon::signals::SignalPipe;
use crate::daemon::usage::ResourceUsageMonitor;
use crate::graphql::GraphqlSubscriptions;
use crate::http::{self, HttpClient, HttpLimits, HttpRequestId, HttpServer};
use crate::sys::monotonic;
use crate::sys::poller::{EpollEventBuffer, EpollInterest, EpollPoller};
use crate::sys::time::{MonotonicTime, UnixTime};

const PACKETS_TOKEN: u64 = 1;
const SIGNALS_TOKEN: u64 = 2;
const SCHEDULER_TOKEN: u64 = 3;
const APPLY_TOKEN: u64 = 4;
const DISTRIBUTION_TOKEN: u64 = 5;
const SERVER_POLLER_ID: u8 = 1;
const CLIENT_POLLER_ID: u8 = 2;
/// Interval for polling cantal's node list while cantal fails to respond or the election is unstable.
const FAST_PEER_POLL_INTERVAL: Duration = Duration::from_secs(1);
const PEER_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time by which a periodic task may run early. The task can then share a wake-up of the event loop
/// with an election heartbeat.
const TIMER_SLACK: Duration = Duration::from_millis(420);
const EXIT_STARTUP_FAILED: i32 = 3;
const EXIT_HTTP_BIND_FAILED: i32 = 81;

/// The state of the verwalter daemon, including all of its file descriptors.
struct VerwalterDaemon {
    options: VerwalterDaemonOptions,
    clock: WallAndMonotonicClock,
    poller: EpollPoller,
    signals: SignalPipe,
    server: HttpServer,
    client: HttpClient,
    pending_requests: BTreeMap<HttpRequestId, OutgoingRequestKind>,
    network: ClusterProtocolDriver,
    isolation_probe: NodeIsolationProbe,
    scheduling: SchedulerDriver,
    metrics: SchedulerInputMetrics,
    active_schedule: ActiveScheduleManager,
    distribution: ImageDistributionSupervisor,
    instances: InstanceHealthTracker,
    history: ClusterEventRecorder,
    /// Time of the next request for cantal's node list.
    next_peer_poll_at: MonotonicTime,
    /// The time at which cantal last returned its node list, or the error of the last request.
    cantal: Result<UnixTime, String>,
    /// The error from the last attempt to reload the cluster keys.
    key_error: Option<String>,
    challenges: AuthChallengeIssuer,
    own_metrics: VerwalterDaemonMetrics,
    started: ClockReading,
    schedule_response_cache: api::ScheduleResponseCache,
    subscriptions: GraphqlSubscriptions,
    /// Time of the last update to GraphQL subscribers.
    subscribers_notified_at: MonotonicTime,
    usage: Rc<ResourceUsageMonitor>,
}

/// Entry point of the image distribution process. Returns the exit code.
pub fn distribution_main() -> i32 {
    stderr_log::init();
    crate::verwalter::distribution::process::main()
}

/// Entry point of the `verwalter` daemon. Returns the exit code.
pub fn main() -> i32 {
    TOOL.run(|parsed| {
        stderr_log::init();
        if let Some(file) = parsed.values(VerwalterDaemonFlag::TryScheduler).last() {
            return Ok(standalone::main(&flags::config(&parsed), file.as_ref()));
        }
        let started = VerwalterDaemonOptions::new(&parsed).and_then(VerwalterDaemon::start);
        match started {
            Ok(mut daemon) => daemon.run().map(|()| 0),
            Err((code, e)) if code == TOOL.usage_exit => Ok(TOOL.usage_error(&e)),
            Err((code, e)) => {
                print_stderr(&format!("verwalter: {e}\n"));
                Ok(code)
            }
        }
    })
}

/// Returns whether `events` contains nothing but election packets. Also true if it is empty.
fn has_only_packets(events: &EpollEventBuffer) -> bool {
    events.iter().all(|event| event.token == PACKETS_TOKEN)
}

impl VerwalterDaemon {
    /// Binds the sockets and initializes the daemon. An error consists of the exit code and a message.
    fn start(options: VerwalterDaemonOptions) -> Result<VerwalterDaemon, (i32, String)> {
        let fail = |e: String| (EXIT_STARTUP_FAILED, e);
        // Make the monotonic clock include suspended time, because the other nodes keep running while this
        // node is suspended.
        monotonic::include_suspend_time();
        let mut clock = WallAndMonotonicClock::default();
        let now = clock.read();
        let poller = EpollPoller::new().map_err(|e| fail(format!("epoll: {e}")))?;
        let signals = SignalPipe::new(&[libc::SIGTERM, libc::SIGINT])
            .and_then(|signals| {
                poller
                    .add(signals.fd(), SIGNALS_TOKEN, EpollInterest::Read)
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
        if let Err(e) = disk::restrict_permissions(&options.storage) {
            log::warn!("{e}");
        }
        let saved_schedule = disk::load(&options.storage).unwrap_or_else(|e| {
            log::error!("{e}");
            None
        });
        let saved_schedule = saved_schedule.map(Rc::new);
        let active_schedule = ActiveScheduleManager::new(&options, &poller, APPLY_TOKEN).map_err(fail)?;
        let instances =
            InstanceHealthTracker::new(&options.hostname, LithosStateReader::new(options.lithos.clone()));
        let network =
            ClusterProtocolDriver::new(&options, saved_schedule, &poller, PACKETS_TOKEN, now.monotonic)
                .map_err(fail)?;
        let mut server = HttpServer::new(&poller, SERVER_POLLER_ID, HttpLimits::default())
            .with_path_prefix(&options.proxy_path);
        let address = options.address;
        server.listen(address).map_err(|e| {
            (
                EXIT_HTTP_BIND_FAILED,
                format!(
                    "cannot listen on {address}: {e}; stop the other verwalter if one is running, or change \
                    --host or --port"
                ),
            )
        })?;
        Ok(VerwalterDaemon {
            distribution: ImageDistributionSupervisor::new(&poller, DISTRIBUTION_TOKEN),
            client: HttpClient::new(&poller, CLIENT_POLLER_ID),
            scheduling: SchedulerDriver::new(&options, &poller, SCHEDULER_TOKEN),
            metrics: SchedulerInputMetrics::default(),
            history: ClusterEventRecorder::new(&options.storage),
            options,
            clock,
            poller,
            signals,
            server,
            pending_requests: BTreeMap::new(),
            network,
            isolation_probe: NodeIsolationProbe::default(),
            active_schedule,
            instances,
            next_peer_poll_at: now.monotonic,
            cantal: Err("no response yet".into()),
            key_error: None,
            challenges: AuthChallengeIssuer::new().map_err(|e| {
                fail(format!(
                    "cannot generate random numbers: {e}; verwalter cannot start, so check that no \
                     seccomp filter blocks getrandom(2)"
                ))
            })?,
            own_metrics: VerwalterDaemonMetrics::open(),
            started: now,
            schedule_response_cache: api::ScheduleResponseCache::default(),
            subscriptions: GraphqlSubscriptions::new(&graphql::SCHEMA),
            subscribers_notified_at: MonotonicTime::ZERO,
            usage: Rc::default(),
        })
    }

    /// Runs the event loop until SIGTERM, SIGINT or a system error. The error message is meant for the user.
    fn run(&mut self) -> Result<(), String> {
        let mut events = EpollEventBuffer::new();
        loop {
            // If the previous iteration handled any event other than election packets, it may have left work
            // to finish. The next wake-up must then run a full iteration.
            let may_stay_idle = has_only_packets(&events);
            let now = self
                .wait(&mut events, may_stay_idle)
                .map_err(|e| format!("epoll: {e}"))?;
            if events.iter().any(|event| event.token == SIGNALS_TOKEN) && !self.signals.drain().is_empty() {
                return Ok(());
            }
            self.turn(&events, now);
        }
    }

    /// Waits until a full iteration of the event loop is needed, and returns the current time.
    ///
    /// An idle node mostly receives heartbeats that change nothing. If `may_stay_idle` is set, this function
    /// handles such heartbeats itself and keeps waiting.
    fn wait(&mut self, events: &mut EpollEventBuffer, may_stay_idle: bool) -> std::io::Result<ClockReading> {
        let due = self.deadline();
        loop {
            self.poller.wait(events, Some(due.min(self.network.deadline())))?;
            let now = self.clock.read();
            // Handle packets before timers. If a new leader was elected while this node was suspended, its
            // packet must be processed before the timeout for the old leader fires.
            if events.iter().any(|event| event.token == PACKETS_TOKEN) {
                self.network.receive(now.monotonic);
            }
            let is_routine = may_stay_idle && has_only_packets(events) && now.monotonic + TIMER_SLACK < due;
            if !(is_routine && self.network.heartbeat(now.monotonic)) {
                return Ok(now);
            }
        }
    }

    /// Returns the earliest deadline of all components except the network layer.
    fn deadline(&self) -> MonotonicTime {
        let now = MonotonicTime::now();
        let all = [
            self.distribution.deadline(),
            Some(self.instances.deadline()),
            self.server.deadline(),
            self.client.deadline(),
            self.scheduling.deadline(),
            self.metrics.deadline(),
            self.active_schedule.deadline(now),
            graphql::deadline(self),
        ];
        all.into_iter()
            .flatten()
            .fold(self.next_peer_poll_at, MonotonicTime::min)
    }

    fn turn(&mut self, events: &EpollEventBuffer, now: ClockReading) {
        self.client.process_events(events);
        while let Some((id, response)) = self.client.next_result() {
            self.handle_response(id, response, now);
        }
        self.poll_peers(now);
        self.poll_metrics(now);
        for (id, call) in self.instances.turn(&mut self.network, now) {
            self.pending_requests
                .insert(self.client.send(call), OutgoingRequestKind::Instances(id));
        }
        let actions = self.network.poll(now.monotonic);
        self.sync_leader_epoch();
        // Apply the schedule that an earlier iteration has received. A schedule that arrives in this
        // iteration is applied in the next one.
        for (id, response) in self.active_schedule.turn(now.monotonic) {
            self.server.respond(id, response);
        }
        for action in actions {
            self.handle_exchange_action(action, now);
        }
        self.update_distribution(events.iter().any(|event| event.token == DISTRIBUTION_TOKEN), now);
        self.advance_scheduler(events.iter().any(|event| event.token == SCHEDULER_TOKEN), now);
        self.server.process_events(events);
        while let Some((id, event)) = self.server.next_event() {
            match event {
                http::HttpServerEvent::Request(request) => api::handle_request(self, id, &request, now),
                http::HttpServerEvent::Closed => {
                    self.scheduling.remove_client(id);
                    self.subscriptions.remove_client(id);
                }
                http::HttpServerEvent::Message(message) => graphql::handle_message(self, id, &message, now),
            }
        }
        self.history
            .turn(&self.options.hostname, &self.network, &self.instances, now);
        graphql::notify_subscribers(self, now);
        let (errors, failing) = (self.errors(now), self.active_schedule.failed().len());
        self.own_metrics
            .set_counts(errors.len(), failing, self.network.peers().len());
        self.instances.set_has_errors(errors.len() + failing > 0);
        let (failed, is_settled) = (self.active_schedule.failed(), self.active_schedule.is_settled());
        let is_broken = errors.keys().any(|subject| subject.is_scheduler_failure());
        self.own_metrics
            .set_schedule_state(&failed, is_broken, is_settled, now.wall);
        self.publish_shortfalls(now);
        let errors = errors
            .keys()
            .filter(|subject| subject.counts_against_rollout())
            .count();
        let is_applied = self.active_schedule.is_settled();
        self.network.set_local_report(NodeStatusReport {
            applied: self.instances.are_settled(is_applied, now),
            errors: (errors + failing + self.instances.local_problem_count()) as u32,
            services_revision: self.instances.report_digest(),
        });
        self.instances
            .set_role_progress(self.active_schedule.role_progress(), now);
    }

    /// Returns the daemon's current errors, indexed by subject. Failed roles are not included.
    fn errors(&self, now: ClockReading) -> BTreeMap<DaemonErrorSubject, String> {
        let mut errors = self.scheduling.errors();
        // Ignore cantal errors right after startup, when cantal or this daemon may not be ready yet.
        let is_starting = now.monotonic <= self.started.monotonic + PEER_POLL_INTERVAL;
        if let (false, Err(reason)) = (is_starting, &self.cantal) {
            errors.insert(
                DaemonErrorSubject::Cantal,
                format!(
                    "cannot query the cantal agent at {}: {reason}",
                    self.options.cantal
                ),
            );
        }
        errors.extend(
            self.metrics
                .error(now)
                .map(|e| (DaemonErrorSubject::Metrics, e.to_string())),
        );
        errors.extend(
            self.key_error
                .clone()
                .map(|e| (DaemonErrorSubject::ClusterKey, e)),
        );
        errors.extend(
            self.network
                .error()
                .map(|e| (DaemonErrorSubject::Vote, e.to_string())),
        );
        errors.extend(
            self.network
                .isolation_error()
                .map(|e| (DaemonErrorSubject::Isolated, e)),
        );
        let local_node = (&*self.options.hostname, self.options.address);
        errors.extend(
            peers::duplicate_hostname_error(self.network.peers(), local_node, now.wall)
                .map(|e| (DaemonErrorSubject::Hostname, e)),
        );
        errors.extend(
            self.instances
                .unscheduled_error(now.monotonic)
                .map(|e| (DaemonErrorSubject::MisplacedDaemon, e)),
        );
        errors.extend(
            self.active_schedule
                .log_error()
                .map(|e| (DaemonErrorSubject::Logs, e.to_string())),
        );
        errors.extend(
            self.active_schedule
                .error()
                .map(|e| (DaemonErrorSubject::Storage, e.to_string())),
        );
        errors.extend(
            self.distribution
                .error()
                .map(|e| (DaemonErrorSubject::Distribution, e)),
        );
        errors.extend(
            self.active_schedule
                .query_error()
                .map(|e| (DaemonErrorSubject::Query, e.to_string())),
        );
        errors
    }

    /// Publishes the differences between desired and running instances for cantal's alerts.
    fn publish_shortfalls(&mut self, now: ClockReading) {
        use crate::metrics::schedule::{MISSING_INSTANCES, SCHEDULING_PROBLEM};
        let schedule = self.network.exchange().last().map(|schedule| schedule.data());
        // Compare scheduled and running instances only if the comparison is meaningful. A schedule that is
        // not applied yet has its own alert, and lithos before 0.10 does not report instances.
        let is_comparable =
            self.active_schedule.is_settled() && self.instances.old_lithos_warning().is_none();
        let has_sandbox = |role: &str| {
            std::path::Path::new(crate::verwalter::distribution::sandbox::SANDBOX_DIR)
                .join(format!("{role}.yaml"))
                .exists()
        };
        let missing = schedule
            .filter(|_| is_comparable && !self.options.dry_run)
            .map(|schedule| {
                missing_instances::roles(
                    schedule,
                    &self.options.hostname,
                    self.instances.local_instances(),
                    has_sandbox,
                )
            });
        self.own_metrics.set_state(
            MISSING_INSTANCES,
            missing.unwrap_or_default().join(", "),
            now.wall,
        );
        // Only the leader raises an alert for problems that the scheduler reports, because every node has the
        // same schedule.
        let problem = schedule
            .filter(|_| self.network.status().is_leader)
            .and_then(|schedule| crate::verwalter::roles::problems(schedule).next())
            // A state metric holds about 50 bytes, which is enough for the first clause of the message.
            .and_then(|(subject, problem)| Some(format!("{subject}: {}", problem.split([':', ',']).next()?)));
        self.own_metrics
            .set_state(SCHEDULING_PROBLEM, problem.unwrap_or_default(), now.wall);
    }

    /// Exchanges state with the image distribution process. `is_readable` means that its socket has data.
    fn update_distribution(&mut self, is_readable: bool, now: ClockReading) {
        let components = (
            &self.network,
            &self.active_schedule,
            &self.instances,
            &self.scheduling,
        );
        if self.distribution.turn(components, is_readable, now.monotonic) {
            self.scheduling.request_run(now);
        }
        self.active_schedule
            .set_images(self.distribution.images_if_reported(now.monotonic), now.monotonic);
    }

    /// Reloads the cluster keys if they have changed on disk.
    fn reload_keys(&mut self) {
        let reloaded = self.options.keys.reload();
        if reloaded == Ok(true) {
            self.network.set_keys(&self.options.keys);
        }
        self.key_error = reloaded.err();
    }

    fn handle_exchange_action(&mut self, action: ScheduleExchangeAction, now: ClockReading) {
        match action {
            ScheduleExchangeAction::Fetch(from) => match self.network.address(from) {
                Some(address) => self.fetch_schedule(from, address),
                None => self.network.on_schedule_fetched(from, None, now.monotonic),
            },
            ScheduleExchangeAction::ParentsCollected => self.scheduling.start_leading(now),
            ScheduleExchangeAction::ParentAdded => self.scheduling.request_run(now),
            ScheduleExchangeAction::Confirmed(schedule) => self.active_schedule.adopt(&schedule, None),
        }
    }

    /// Informs the scheduler whether this node is the leader, and in which election epoch. If this node has
    /// lost the leadership, clients that wait for the scheduler receive an error.
    fn sync_leader_epoch(&mut self) {
        let status = self.network.status();
        for id in self
            .scheduling
            .set_epoch(status.is_leader.then_some(status.epoch))
        {
            let response = http::HttpResponse::error(
                503,
                "this node is no longer the leader; send the request to the new leader",
            );
            self.server.respond(id, response);
        }
    }

    /// Advances the scheduler and publishes the schedule that it produces. `is_readable` means that the
    /// scheduler process has output.
    fn advance_scheduler(&mut self, is_readable: bool, now: ClockReading) {
        self.scheduling
            .observe_members(self.network.election().members(), now);
        if self.network.take_progress() | self.instances.take_role_changes() {
            self.scheduling.on_node_progress(now);
        }
        self.network
            .set_eligible(!self.scheduling.scheduler().has_load_failed());
        if self.scheduling.should_resign(now) {
            self.network.resign(now.monotonic);
        }
        if !is_readable && self.scheduling.deadline().is_none_or(|at| now.monotonic < at) {
            return;
        }
        let inputs = (&self.metrics, &self.instances, &self.distribution);
        let output = self
            .scheduling
            .poll(&mut self.network, &self.options, inputs, now);
        for (id, response) in output.responses {
            self.server.respond(id, response);
        }
        if let Some(schedule) = output.schedule {
            self.publish_schedule(&schedule, now);
        }
    }

    /// Applies a schedule from this leader locally and replicates it to all other nodes.
    fn publish_schedule(&mut self, schedule: &Rc<ClusterSchedule>, now: ClockReading) {
        self.network
            .on_schedule_computed(Rc::clone(schedule), now.monotonic);
        let scheduler_log = self.scheduling.log().to_string();
        self.active_schedule.adopt(schedule, Some(scheduler_log));
    }

    /// Replaces the current schedule with the schedule `earlier`. The scheduler continues from the restored
    /// schedule, and does not retry the versions that this rollback removes (see [`rollback`]).
    ///
    /// Fails if this node is not the leader, has no schedule yet, or is in the middle of a scheduler run.
    fn roll_back(&mut self, earlier: &ClusterSchedule, now: ClockReading) -> Result<(), &'static str> {
        let current = self
            .network
            .exchange()
            .stable()
            .filter(|_| self.network.status().is_leader);
        let Some(current) = current else {
            return Err(
                "only the leader can roll back the schedule, and only after its scheduler has produced \
                 one; `verwalter status` shows the leader and any scheduler error",
            );
        };
        if self.scheduling.scheduler().is_running() {
            return Err("cannot roll back while a schedule is being computed; try again in a second");
        }
        let data = rollback::restored_data(earlier.data(), current.data());
        let schedule = ClusterSchedule::new(data, now.wall, self.options.id);
        self.publish_schedule(&Rc::new(schedule), now);
        self.scheduling.request_run(now);
        Ok(())
    }

    fn hostname_of(&self, id: MachineId) -> String {
        let peer = self.network.peers().get(&id);
        peer.map_or_else(|| id.to_string(), |peer| peer.hostname.clone())
    }
}
