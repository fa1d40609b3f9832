//! The distribution process: an event loop that handles HTTP requests, peer responses, messages from
//! verwalter and timers.
//!
//! | module | purpose |
//! |---|---|
//! | `routes`, `deploy_api` | handlers for requests from peers and from deployment clients |
//! | `release_requests` | creates the release for a rollback, restart, stop, start or cancellation |
//! | `inheritance` | gives a copy a release of its parent |
//! | `key_revocation` | revokes deploy keys, and refuses a configuration that would restore one |
//! | `peer_requests` | sends requests to peers and processes the responses |
//! | `configuration` | the status of a configuration deployment on all nodes |
//! | `reports` | status reports for peers, the verwalter daemon and deployment clients |

mod acknowledgements;
mod activity_api;
mod activity_metrics;
mod catalog;
mod checkout_api;
mod configuration;
mod console_api;
mod deploy_api;
mod deploy_audit;
mod inheritance;
mod job_output;
mod key_revocation;
mod peer_requests;
mod preload_api;
mod release_requests;
mod release_secrets;
mod removal;
mod report_api;
mod reports;
mod routes;
mod running_release;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use cluster::http::{self, HttpClient, HttpConnectionId, HttpLimits, HttpRequestId, HttpServer};
use cluster::{ClockReading, ClusterKeyring, WallAndMonotonicClock};
use common::image::architecture;
use sys::poller::{EpollEventBuffer, EpollInterest, EpollPoller};
use sys::time::MonotonicTime;
use sys::{descriptors, memory, random};
use verwalter_decisions::image_exchange::{ImageTransferPeerRequest, ImageTransferStateMachine};
use verwalter_model::distribution::MAX_BATCH_BYTES;
use verwalter_model::distribution::accept::DeployAcceptanceRules;
use verwalter_model::distribution::ipc::{
    DaemonToDistributionUpdate, ImageDistributionReport, ImageDistributionSettings, JsonLineChannel,
    StatefulContainerConfigPaths,
};
use verwalter_model::distribution::manifest::SignedReleaseManifest;
use verwalter_model::distribution::rate_limit::TransferRateLimiter;

use super::store::ImageStore;
use super::store::configuration::ConfigInstaller;
use super::store::file_inspector::UploadFileInspector;
use super::store::retention::ImageRetentionTracker;
use super::store::revocations::PendingDeployKeyRevocations;
use super::store::revoked_keys::{KEYS_DIR, RevokedKeyList};
use super::store::schedule_reader::ScheduledImageNameReader;
use super::volumes;
use crate::distribution::process::acknowledgements::PendingAcknowledgements;
use crate::distribution::process::catalog::LocalApplicationCatalog;
use crate::distribution::process::removal::ApplicationRemovalTracker;
use crate::host::spare_space;

/// Program name that makes the verwalter executable run as the distribution process.
pub const PROCESS_NAME: &str = "verwalter-carrier";
/// File descriptor of the inherited socket that connects to the verwalter daemon.
pub const DAEMON_SOCKET_FD: i32 = 3;

/// Poller token of the socket that connects to the verwalter daemon.
const DAEMON_TOKEN: u64 = 1;
const SERVER_POLLER_ID: u8 = 1;
const CLIENT_POLLER_ID: u8 = 2;
/// Delay before writing to the daemon socket again when it is full.
const FLUSH_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum size of a request body. Every connection may buffer this much before its request is authenticated.
const MAX_BODY_BYTES: usize = 2 * MAX_BATCH_BYTES;

/// Amount of freed memory that the allocator keeps for reuse while the process is busy.
const RETAINED_HEAP_BYTES: i32 = 16 << 20;
/// Time without image transfers after which caches are dropped and free memory is returned to the kernel.
const IDLE_TRIM_DELAY: Duration = Duration::from_secs(3);

/// Minimum interval between the ticks that status requests cause. A tick examines all applications.
const STATUS_TICK_INTERVAL: Duration = Duration::from_millis(500);

/// The state of the distribution process.
pub struct ImageDistributionProcess {
    pub settings: ImageDistributionSettings,
    clock: WallAndMonotonicClock,
    poller: EpollPoller,
    server: HttpServer,
    client: HttpClient,
    daemon_channel: JsonLineChannel,
    keys: ClusterKeyring,
    pub rules: DeployAcceptanceRules,
    /// The error from the last attempt to reload the deployment rules (`accept.yaml`) or the cluster keys.
    pub rules_error: Option<String>,
    pub inputs: DaemonToDistributionUpdate,
    pub store: ImageStore,
    pub applications: LocalApplicationCatalog,
    acknowledgements: PendingAcknowledgements,
    removals: ApplicationRemovalTracker,
    installer: ConfigInstaller,
    retention: ImageRetentionTracker,
    revocations: PendingDeployKeyRevocations,
    revoked_keys: RevokedKeyList,
    inspector: UploadFileInspector,
    persistent_configs: StatefulContainerConfigPaths,
    /// The emulators that were registered when the process started.
    emulated_architectures: BTreeSet<String>,
    schedule_reader: ScheduledImageNameReader,
    exchange: ImageTransferStateMachine,
    pending_requests: BTreeMap<HttpRequestId, ImageTransferPeerRequest>,
    pending_activity: BTreeMap<HttpRequestId, activity_api::PendingActivityRequest>,
    /// The batches of preloaded blocks that are being passed on to peers.
    pending_preloads: BTreeSet<HttpRequestId>,
    uploads: deploy_api::PendingIndexUploads,
    /// For each application, the newest release that this node has discarded, and the reason. A release is
    /// discarded if it is rejected, or if another manifest with the same name replaces it.
    rejected_releases: BTreeMap<String, (SignedReleaseManifest, String)>,
    /// The connections on which image blocks are still being sent to peers. The boolean is `true` if the peer
    /// is in another availability zone.
    active_block_responses: Vec<(HttpConnectionId, bool)>,
    /// The connection on which a large index was sent last. Only one such response is in memory at a time.
    large_index_response: Option<HttpConnectionId>,
    send_limiter: TransferRateLimiter,
    receive_limiter: TransferRateLimiter,
    /// Whether the set of images that this node should store must be recomputed, because the data that
    /// determines it has changed.
    pub needs_reconcile: bool,
    last_report: Option<ImageDistributionReport>,
    last_tick_at: MonotonicTime,
}

/// Runs the distribution process until the verwalter daemon exits. Returns the exit code.
pub fn main() -> i32 {
    let settings = std::env::args().nth(1).unwrap_or_default();
    if let (removal::DELETE_IMAGES_ARG, Some(dir)) = (&*settings, std::env::args_os().nth(2)) {
        removal::delete_renamed_images(dir.as_ref());
        return 0;
    }
    let process = serde_json::from_str(&settings)
        .map_err(|e| format!("this internal process must be started by the verwalter daemon (invalid settings argument: {e})"))
        .and_then(ImageDistributionProcess::start);
    match process.and_then(|mut process| process.run()) {
        Ok(()) => 0,
        Err(error) => {
            log::error!("{error}");
            1
        }
    }
}

impl ImageDistributionProcess {
    fn start(settings: ImageDistributionSettings) -> Result<ImageDistributionProcess, String> {
        let socket = descriptors::take_inherited(DAEMON_SOCKET_FD)
            .ok_or("this internal process must be started by the verwalter daemon")?;
        sys::inheritance::lower_priority();
        memory::retain_freed(RETAINED_HEAP_BYTES);
        let to_message = |e: io::Error| e.to_string();
        let daemon_channel = JsonLineChannel::new(UnixStream::from(socket)).map_err(to_message)?;
        let poller = EpollPoller::new().map_err(to_message)?;
        poller
            .add(&daemon_channel, DAEMON_TOKEN, EpollInterest::Read)
            .map_err(to_message)?;
        let rules = DeployAcceptanceRules::read(&settings)?.ok_or_else(|| {
            format!(
                "{} is missing, so this node accepts no deployments; `verwalter init` or `verwalter join` creates it",
                settings.config.join(verwalter_model::distribution::accept::ACCEPT_FILE).display()
            )
        })?;
        let keys = ClusterKeyring::load(settings.key.as_deref())?;
        if keys.all().is_empty() {
            return Err(
                "accepting images requires a cluster key; create /etc/orchestration.key or start \
                verwalter with --cluster-key"
                    .into(),
            );
        }
        let limits = HttpLimits {
            max_connections: 64,
            max_body_bytes: MAX_BODY_BYTES,
            body_timeout: Duration::from_secs(60),
            ..HttpLimits::default()
        };
        let mut server = HttpServer::new(&poller, SERVER_POLLER_ID, limits);
        let local = settings
            .binds_localhost
            .then(|| ([127, 0, 0, 1], settings.address.port()).into());
        for address in local.into_iter().chain([settings.address]) {
            server
                .listen(address)
                .map_err(|e| format!("cannot listen on {address}: {e}"))?;
        }
        server.mark_as_bulk_traffic().map_err(to_message)?;
        let dir = settings.storage.join("carry");
        Ok(ImageDistributionProcess {
            store: ImageStore::open(&dir)?,
            applications: LocalApplicationCatalog::open(&dir.join("applications.json")),
            acknowledgements: PendingAcknowledgements::default(),
            removals: ApplicationRemovalTracker::open(&dir.join("removed.json")),
            installer: ConfigInstaller::open(&dir.join("installed.json")),
            retention: ImageRetentionTracker::open(&dir.join("good.json")),
            revocations: PendingDeployKeyRevocations::open(&dir.join("revoked.json")),
            revoked_keys: RevokedKeyList::open(
                &dir.join("revoked-keys.json"),
                &settings.config.join(KEYS_DIR),
            ),
            inspector: UploadFileInspector::default(),
            persistent_configs: StatefulContainerConfigPaths::new(),
            emulated_architectures: architecture::emulated(),
            schedule_reader: ScheduledImageNameReader::new(&settings.schedule),
            settings,
            clock: WallAndMonotonicClock::default(),
            client: HttpClient::new(&poller, CLIENT_POLLER_ID),
            poller,
            server,
            daemon_channel,
            keys,
            rules,
            rules_error: None,
            inputs: DaemonToDistributionUpdate::default(),
            exchange: ImageTransferStateMachine::new(u64::from_ne_bytes(
                random::bytes().map_err(to_message)?,
            )),
            pending_requests: BTreeMap::new(),
            pending_activity: BTreeMap::new(),
            pending_preloads: BTreeSet::new(),
            uploads: deploy_api::PendingIndexUploads::default(),
            rejected_releases: BTreeMap::new(),
            active_block_responses: Vec::new(),
            large_index_response: None,
            send_limiter: TransferRateLimiter::default(),
            receive_limiter: TransferRateLimiter::default(),
            needs_reconcile: true,
            last_report: None,
            last_tick_at: MonotonicTime::ZERO,
        })
    }

    fn run(&mut self) -> Result<(), String> {
        let mut events = EpollEventBuffer::new();
        // The next time at which `tick` must run even if no event occurs.
        let mut due = None;
        let mut trim_at: Option<MonotonicTime> = None;
        loop {
            let flush_at =
                (!self.daemon_channel.flush()).then(|| self.clock.read().monotonic + FLUSH_RETRY_INTERVAL);
            let deadlines = [
                due,
                trim_at,
                flush_at,
                self.server.deadline(),
                self.client.deadline(),
            ];
            let waited = self
                .poller
                .wait(&mut events, deadlines.into_iter().flatten().min());
            waited.map_err(|e| format!("epoll: {e}"))?;
            if events.iter().any(|event| event.token == DAEMON_TOKEN) {
                match self.daemon_channel.receive_latest() {
                    Ok(Some(inputs)) => self.apply_inputs(inputs),
                    Ok(None) => {}
                    // The daemon has exited. After a restart, it spawns a new distribution process.
                    Err(_) => return Ok(()),
                }
            }
            // Wait for the first message from the verwalter daemon. Until then, this process has no
            // information about which images the node needs.
            if self.inputs == DaemonToDistributionUpdate::default() {
                continue;
            }
            let now = self.clock.read();
            // Most iterations of the event loop only transfer part of an HTTP request or response. They do
            // not need to call `tick`.
            if self.handle_http_events(&events, now)
                || self.needs_reconcile
                || due.is_some_and(|at| at <= now.monotonic)
            {
                due = self.tick(now);
                // Status requests and announcements never stop, so only a transfer postpones the trim.
                let after_transfer = self.store.last_transfer_at + IDLE_TRIM_DELAY;
                trim_at = Some(
                    trim_at
                        .unwrap_or(now.monotonic + IDLE_TRIM_DELAY)
                        .max(after_transfer),
                );
            }
            if trim_at.take_if(|at| *at <= now.monotonic).is_some() {
                self.store.indexes.clear_cache();
                self.uploads.discard_abandoned(now.monotonic);
                // Ignore a failure to return memory to the kernel. The process then keeps the memory.
                let _ = memory::release_unused();
            }
        }
    }

    fn apply_inputs(&mut self, inputs: DaemonToDistributionUpdate) {
        if inputs.needed_images != self.inputs.needed_images {
            self.store.releases.clear_declined();
        }
        for node in inputs
            .unreachable_nodes
            .difference(&self.inputs.unreachable_nodes)
        {
            self.exchange.probe(node);
        }
        self.inputs = inputs;
        self.exchange.set_peers(&self.inputs.peers);
        self.reload_rules_and_keys();
        self.needs_reconcile = true;
    }

    /// Reloads the deployment rules and the cluster keys. After an error, the previous rules and keys stay
    /// active.
    fn reload_rules_and_keys(&mut self) {
        self.rules_error = self.keys.reload().err();
        let rules = DeployAcceptanceRules::read(&self.settings).unwrap_or_else(|error| {
            self.rules_error = Some(error);
            None
        });
        let rules = rules.unwrap_or_else(|| self.rules.with_current_keys(&self.settings));
        if rules != self.rules {
            self.revocations.update(self.rules.grants(), &rules.grants());
            (self.rules, self.needs_reconcile) = (rules, true);
            self.rejected_releases.clear();
            self.store.releases.clear_declined();
            self.exchange.set_peers(&self.inputs.peers);
        }
    }

    /// Processes completed responses and incoming requests. Returns whether they need a tick.
    fn handle_http_events(&mut self, events: &EpollEventBuffer, now: ClockReading) -> bool {
        let mut has_handled = false;
        self.client.process_events(events);
        while let Some((id, response)) = self.client.next_result() {
            match self.pending_activity.remove(&id) {
                Some(request) => activity_api::finish(self, request, response, now),
                None if self.pending_preloads.remove(&id) => {}
                None => peer_requests::handle_response(self, id, response, now),
            }
            has_handled = true;
        }
        self.server.process_events(events);
        while let Some((id, event)) = self.server.next_event() {
            if let http::HttpServerEvent::Request(request) = event {
                routes::handle_request(self, id, &request, now);
                let is_status = ["/v1/follow/", "/v1/job_output/"]
                    .iter()
                    .any(|route| request.path.starts_with(route));
                has_handled |= !is_status || now.monotonic >= self.last_tick_at + STATUS_TICK_INTERVAL;
            }
        }
        has_handled
    }

    /// Recomputes which images this node should store.
    fn reconcile(&mut self, now: ClockReading) {
        self.needs_reconcile = false;
        self.refresh_applications();
        self.reconcile_store(now);
    }

    fn reconcile_store(&mut self, now: ClockReading) {
        let nodes = self.exchange.announcements();
        let has_source = |image: &str| nodes.clone().any(|node| node.image_fraction(image) >= 1.0);
        let sandboxes = self.applications.image_settings.clone();
        self.store
            .reconcile(&self.rules, &self.inputs, sandboxes, has_source, now);
    }

    fn refresh_applications(&mut self) {
        self.applications.refresh();
        self.removals
            .clean_up(&self.applications.settings, &mut self.store, &self.inputs);
        if !self.applications.settings.is_empty() {
            spare_space::allocate(&self.settings.storage);
        }
    }

    fn acknowledge_releases(&mut self, now: MonotonicTime) {
        let has_quorum = |name: &str| {
            let nodes = self.exchange.announcements();
            nodes.filter(|node| node.versions.contains_key(name)).count() >= self.inputs.write_quorum
        };
        for (client, response) in self.acknowledgements.poll(has_quorum, now) {
            self.server.respond(client, response);
        }
    }

    /// Advances downloads, retention and configuration installation, then sends requests and reports.
    ///
    /// Returns the time at which it must be called again.
    fn tick(&mut self, now: ClockReading) -> Option<MonotonicTime> {
        self.last_tick_at = now.monotonic;
        // This precedes the installation of a configuration, which may add a revoked key again.
        if self.revoked_keys.merge(
            self.exchange
                .announcements()
                .flat_map(|node| &node.key_revocations),
        ) {
            self.reload_rules_and_keys();
        }
        let is_due = |at: Option<MonotonicTime>| at.is_some_and(|at| at <= now.monotonic);
        let must_reconcile =
            self.needs_reconcile || self.store.is_due(now.monotonic) || is_due(self.retention.deadline());
        if must_reconcile {
            self.reconcile(now);
        }
        let active_versions = reports::active_versions(self);
        if must_reconcile {
            self.retention
                .update_known_good(&self.store, &active_versions, now.monotonic);
            // Write the lists of images that the cleanup tool `lithos_clean` must keep. This must happen
            // before a downloaded image gets its final name, because an operator may run `lithos_clean` at
            // any time.
            self.needs_reconcile |= self.retention.collect_garbage(
                &self.store,
                &self.rules,
                &self.schedule_reader,
                now.monotonic,
            );
        }
        let (has_more, has_finished) = self.store.advance_assemblies(now.monotonic);
        self.needs_reconcile |= has_finished;
        if must_reconcile || has_finished {
            volumes::update(&mut self.persistent_configs, &self.store);
        }
        let may_replace_sandboxes = |incoming: &Path| {
            self.removals
                .prepare(incoming, &self.applications.settings, &self.inputs, now.monotonic)
        };
        if !self.exchange.is_fetching_manifests()
            && self.installer.install_pending(
                &self.store,
                &self.rules,
                &mut self.revoked_keys,
                now.monotonic,
                may_replace_sandboxes,
            )
        {
            self.reload_rules_and_keys();
            // The report that announces the configuration must already contain its applications.
            self.refresh_applications();
            self.needs_reconcile = true;
        }
        // Read the clock again, because the disk operations above can be slow.
        let now = self.clock.read();
        configuration::observe_restarts(self, now);
        let announcement = reports::build_announcement(self, active_versions, now);
        self.exchange.set_announcement(announcement);
        self.exchange
            .pause_downloads(now.monotonic + self.receive_limiter.delay(now.monotonic));
        for request in self.exchange.next_requests(&self.store, now.monotonic) {
            peer_requests::send_request(self, request, now);
        }
        let report = Some(reports::build_report(self));
        // Delay the first report to the verwalter daemon until every peer has been contacted. Until then, the
        // daemon keeps the last report from before this process was restarted, which is more accurate.
        let is_early = self.last_report.is_none() && self.exchange.pending_peers().next().is_some();
        if report != self.last_report && !is_early {
            self.daemon_channel.send(&report);
            self.last_report = report;
        }
        self.acknowledge_releases(now.monotonic);
        let times = [
            self.acknowledgements.deadline(),
            (has_more || self.needs_reconcile).then_some(now.monotonic),
            self.exchange.deadline(),
            self.store.deadline(),
            self.retention.deadline(),
            self.removals.deadline().filter(|at| *at > now.monotonic),
            self.installer.deadline().filter(|at| *at > now.monotonic),
        ];
        times.into_iter().flatten().min()
    }
}
