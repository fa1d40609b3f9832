//! The verwalter daemon: a single event loop that handles election packets, HTTP traffic and timers.
//!
//! | module | purpose |
//! |---|---|
//! | `event_loop` | waits for events and advances the other components |
//! | `membership` | the node list from cantal, leader election and schedule replication |
//! | `scheduling` | runs the scheduler while this node is the leader |
//! | `deployment` | applies the confirmed schedule on this node and supervises image distribution |
//! | `health` | instance health, daemon errors, the cluster event log and the daemon's own metrics |
//! | `api` | the HTTP and GraphQL APIs, and access control |
//! | `web_ui` | the pages and scripts of the built-in web UI |
//! | `outgoing_requests` | outgoing HTTP requests and their responses |
//! | `standby` | replaces all of these on a clone of a node |
//! | `flags`, `stderr_log` | the command line and logging |

mod api;
mod deployment;
mod event_loop;
pub mod flags;
mod health;
mod membership;
mod outgoing_requests;
mod scheduling;
mod standby;
mod stderr_log;
mod web_ui;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use cluster::graphql::GraphqlSubscriptions;
use cluster::http::{HttpClient, HttpLimits, HttpRequestId, HttpServer};
use cluster::{AuthChallengeIssuer, ClockReading, WallAndMonotonicClock};
use common::daemon::signals::SignalPipe;
use common::daemon::usage::CpuMemoryIoMonitor;
use sys::monotonic;
use sys::poller::{EpollInterest, EpollPoller};
use sys::time::{MonotonicTime, UnixTime};

use self::api::graphql;
use self::deployment::active_schedule::ActiveScheduleManager;
use self::deployment::distribution_supervisor::ImageDistributionSupervisor;
use self::flags::{DaemonFlags, TOOL, VerwalterDaemonOptions};
use self::health::daemon_metrics::VerwalterDaemonMetrics;
use self::health::history::ClusterEventRecorder;
use self::health::instance_events::InstanceEvents;
use self::health::instances::InstanceHealthTracker;
use self::health::snapshot_events::SnapshotEvents;
use self::membership::isolation::NodeIsolationProbe;
use self::membership::mesh_monitor::MeshMonitor;
use self::membership::network::ClusterProtocolDriver;
use self::outgoing_requests::OutgoingRequestKind;
use self::scheduling::SchedulerDriver;
use self::scheduling::metrics::SchedulerInputMetrics;
use crate::cluster_backup::timer::ClusterBackupTimer;
use crate::mesh;
use crate::network::service_backends::ServiceBackendUpdater;
use crate::probes::RequestPathMonitor;
use crate::schedule_store::disk;
use crate::scheduler::standalone;

const PACKETS_TOKEN: u64 = 1;
const SIGNALS_TOKEN: u64 = 2;
const SCHEDULER_TOKEN: u64 = 3;
const APPLY_TOKEN: u64 = 4;
const DISTRIBUTION_TOKEN: u64 = 5;
const INSTANCE_EVENTS_TOKEN: u64 = 6;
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
pub struct VerwalterDaemon {
    pub options: VerwalterDaemonOptions,
    clock: WallAndMonotonicClock,
    poller: EpollPoller,
    signals: SignalPipe,
    server: HttpServer,
    client: HttpClient,
    pending_requests: BTreeMap<HttpRequestId, OutgoingRequestKind>,
    pub network: ClusterProtocolDriver,
    isolation_probe: NodeIsolationProbe,
    scheduling: SchedulerDriver,
    metrics: SchedulerInputMetrics,
    active_schedule: ActiveScheduleManager,
    backends: ServiceBackendUpdater,
    request_path: RequestPathMonitor,
    mesh: MeshMonitor,
    pub distribution: ImageDistributionSupervisor,
    pub instances: InstanceHealthTracker,
    instance_events: InstanceEvents,
    snapshot_events: SnapshotEvents,
    pub history: ClusterEventRecorder,
    /// Time of the next request for cantal's node list.
    next_peer_poll_at: MonotonicTime,
    /// The time at which cantal last returned its node list, or the error of the last request.
    cantal: Result<UnixTime, String>,
    cluster_backup: ClusterBackupTimer,
    /// The error from the last attempt to reload the cluster keys.
    key_error: Option<String>,
    challenges: AuthChallengeIssuer,
    log_reads: api::logins::RecordedLogReads,
    ended_logins: api::logouts::EndedLogins,
    port_checks: api::port_checks::ActivePortChecks,
    own_metrics: VerwalterDaemonMetrics,
    error_report: api::error_report::ErrorReportState,
    started: ClockReading,
    schedule_response_cache: api::ScheduleResponseCache,
    subscriptions: GraphqlSubscriptions,
    /// Time of the last update to GraphQL subscribers.
    subscribers_notified_at: MonotonicTime,
    usage: Rc<CpuMemoryIoMonitor>,
}

/// Entry point of the image distribution process. Returns the exit code.
pub fn distribution_main() -> i32 {
    stderr_log::init();
    crate::distribution::process::main()
}

/// Entry point of the `verwalter` daemon. Returns the exit code.
pub fn main() -> i32 {
    common::daemon::service_manager::report_failed_start(run_daemon)
}

fn run_daemon() -> i32 {
    TOOL.main(|flags: DaemonFlags| {
        stderr_log::init();
        if let Some(file) = &flags.try_scheduler {
            return Ok(standalone::main(&flags.config, file));
        }
        let options = VerwalterDaemonOptions::new(flags).map_err(|e| (EXIT_STARTUP_FAILED, e));
        let started = options.and_then(|options| {
            if let Some(reason) = mesh::clones::refusal(&options.storage) {
                standby::run(&options, &reason)
                    .map_err(|e| (EXIT_STARTUP_FAILED, format!("{reason} ({e})")))?;
            }
            VerwalterDaemon::start(options)
        });
        match started {
            Ok(mut daemon) => daemon.run().map(|()| 0),
            Err((code, e)) if code == TOOL.usage_exit => Ok(TOOL.usage_error(&e)),
            Err((code, e)) => {
                common::report!("verwalter: {e}");
                Ok(code)
            }
        }
    })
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
        cluster::read_access::require_key(&options.keys, options.address.ip()).map_err(fail)?;
        if let Err(e) = disk::restrict_permissions(&options.storage) {
            log::warn!("{e}");
        }
        if options.mesh.is_some() && !mesh::has_address(options.address.ip()) {
            mesh::restore_network(&options.storage).map_err(fail)?;
        }
        let saved_schedule = disk::load(&options.storage).unwrap_or_else(|e| {
            log::error!("{e}");
            None
        });
        let saved_schedule = saved_schedule.map(Rc::new);
        let active_schedule = ActiveScheduleManager::new(&options, &poller, APPLY_TOKEN).map_err(fail)?;
        let instances = InstanceHealthTracker::new(&options);
        let network =
            ClusterProtocolDriver::new(&options, saved_schedule, &poller, PACKETS_TOKEN, now.monotonic)
                .map_err(fail)?;
        let mut server = HttpServer::new(&poller, SERVER_POLLER_ID, HttpLimits::default())
            .with_path_prefix(options.proxy_path.as_deref().unwrap_or_default());
        let local = options
            .mesh
            .is_some()
            .then(|| ([127, 0, 0, 1], options.address.port()).into());
        for address in local.into_iter().chain([options.address]) {
            server.listen(address).map_err(|e| {
                (
                    EXIT_HTTP_BIND_FAILED,
                    format!(
                    "cannot listen on {address}: {e}; stop the other verwalter if one is running, or change \
                    --host or --port"
                ),
                )
            })?;
        }
        Ok(VerwalterDaemon {
            distribution: ImageDistributionSupervisor::new(&poller, DISTRIBUTION_TOKEN),
            backends: ServiceBackendUpdater::new(&options.storage, &options.lithos, options.dry_run),
            request_path: RequestPathMonitor::default(),
            mesh: if options.dry_run {
                MeshMonitor::default()
            } else {
                MeshMonitor::new(&options.storage)
            },
            client: HttpClient::new(&poller, CLIENT_POLLER_ID),
            scheduling: SchedulerDriver::new(&options, &poller, SCHEDULER_TOKEN),
            metrics: SchedulerInputMetrics::default(),
            history: ClusterEventRecorder::new(&options.storage),
            ended_logins: api::logouts::EndedLogins::load(&options.storage),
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
            instance_events: InstanceEvents::default(),
            snapshot_events: SnapshotEvents::default(),
            next_peer_poll_at: now.monotonic,
            cantal: Err("no response yet".into()),
            cluster_backup: ClusterBackupTimer::default(),
            key_error: None,
            challenges: AuthChallengeIssuer::new().map_err(|e| {
                fail(format!(
                    "cannot generate random numbers: {e}; verwalter cannot start, so check that no \
                     seccomp filter blocks getrandom(2)"
                ))
            })?,
            log_reads: api::logins::RecordedLogReads::default(),
            port_checks: api::port_checks::ActivePortChecks::default(),
            own_metrics: VerwalterDaemonMetrics::open(),
            error_report: Default::default(),
            started: now,
            schedule_response_cache: api::ScheduleResponseCache::default(),
            subscriptions: GraphqlSubscriptions::new(&graphql::SCHEMA),
            subscribers_notified_at: MonotonicTime::ZERO,
            usage: Rc::default(),
        })
    }
}
