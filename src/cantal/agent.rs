//! The event loop of `cantal-agent`. It waits for HTTP requests, gossip packets and timers, and drives the
//! agent's state machines.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use cluster::graphql::{GraphqlSubscriptions, SubscriptionUpdatePolicy};
use cluster::http::{self, HttpLimits, HttpServer};
use cluster::{
    AuthChallengeIssuer, ClockReading, ClusterKeyring, MAC_LEN, MACHINE_ID, MachineId, NodeIdentity,
    PORT_CHECK_PAYLOAD, WallAndMonotonicClock, read_access,
};
use common::cli::units;
use common::daemon::journal::DaemonLogger;
use common::daemon::service_manager;
use common::daemon::signals::SignalPipe;
use sys::poller::{EpollEventBuffer, EpollInterest, EpollPoller};
use sys::time::MonotonicTime;
use sys::{hostnames, memory, monotonic, random};

use crate::access::{ProcessListAccessLevel, check_read_access};
use crate::alerts::AlertManager;
use crate::api::AgentApiReply;
use crate::carbon::CarbonExporter;
use crate::events::{MonitoringEvent, MonitoringEventLog};
use crate::fan_out::QueryFanOut;
use crate::flags::CantalAgentOptions;
use crate::gossip::{GossipNodeIdentity, GossipStateMachine, MAX_PACKET_BYTES};
use crate::graphql::{CantalGraphqlResolver, SCHEMA};
use crate::history::{self, MetricHistory};
use crate::host::{advertised_addresses, raise_fd_limit};
use crate::rate_limited_log::LogRateLimiter;
use crate::scan::MetricScanner;
use crate::state::MonitoringAgentState;
use crate::storage::MonitoringAgentStorage;

/// Poller token of the gossip UDP socket.
const GOSSIP_TOKEN: u64 = 1;
const SIGNAL_TOKEN: u64 = 2;
/// Poller token of the child process that writes the history to disk.
const STORAGE_TOKEN: u64 = 3;
/// The first of the poller tokens that are reserved for connections to carbon (Graphite) servers.
const FIRST_CARBON_TOKEN: u64 = 100;
/// The domain separation string that is included in the MAC of gossip packets. Other daemons use the same
/// cluster key with different strings, so their messages are not valid as gossip packets.
const MAC_PURPOSE: &str = "cantal";
/// Maximum number of packets to read per loop iteration, so that other work is not starved.
const MAX_PACKETS_PER_ITERATION: usize = 100;
/// Maximum number of time series in the history.
const MAX_SERIES: usize = 100_000;
const MAX_HISTORY_BYTES: usize = 256 << 20;
/// Memory limit for the samples that are retained for one day.
const MAX_DAY_HISTORY_BYTES: usize = 24 << 20;
/// Minimum deviation of the wall clock from its expected value that is logged as a clock jump.
const CLOCK_JUMP_THRESHOLD: Duration = Duration::from_secs(5);
/// Interval between checks for changes to this node's IP addresses and cluster keys.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Number of metric scans after which the agent has finished starting up. At that point, the agent releases
/// the code pages and memory that were only needed during startup.
const WARMUP_SCANS: u64 = 5;

/// The monitoring daemon, which owns the sockets, the poller and the agent's state.
pub struct MonitoringAgent {
    options: CantalAgentOptions,
    clock: WallAndMonotonicClock,
    poller: EpollPoller,
    server: HttpServer,
    fan_out: QueryFanOut,
    /// GraphQL subscriptions, in two sets: clients that may read the command lines of processes, and clients
    /// that may not. A client's access level is determined when it connects.
    subscriptions: [(ProcessListAccessLevel, GraphqlSubscriptions); 2],
    /// POST requests that are waiting to be handled, one per loop iteration.
    queued_requests: VecDeque<(http::HttpConnectionId, http::HttpRequest)>,
    socket: Option<UdpSocket>,
    state: MonitoringAgentState,
    journal: DaemonLogger,
    log: LogRateLimiter,
    /// Start time of the most recent scan.
    last_scan: ClockReading,
    next_scan: MonotonicTime,
    next_refresh: MonotonicTime,
}

/// Loads the cluster keys, and fails if the agent needs one but has none.
fn load_keys(options: &CantalAgentOptions) -> Result<ClusterKeyring, String> {
    let keys = ClusterKeyring::load(options.key_file.as_deref())?;
    read_access::require_key(&keys, options.host)?;
    Ok(keys)
}

impl MonitoringAgent {
    /// Binds the listening sockets, loads the configuration and restores saved state. The error is a message
    /// for the user.
    pub fn start(options: CantalAgentOptions) -> Result<MonitoringAgent, String> {
        monotonic::include_suspend_time();
        let poller = EpollPoller::new().map_err(|e| {
            format!(
                "the agent cannot start: cannot create an epoll instance: {e}; check the limits on open \
             files and memory"
            )
        })?;
        let keys = load_keys(&options)?;
        let mut server = HttpServer::new(&poller, 1, HttpLimits::default())
            .with_path_prefix(options.proxy_path.as_deref().unwrap_or_default());
        let listen_error = |address: SocketAddr| {
            move |e: io::Error| {
                format!("cannot listen on {address}: {e}; choose another address with --host and --port")
            }
        };
        server
            .listen(options.address())
            .map_err(listen_error(options.address()))?;
        let host = options.host;
        let local = SocketAddr::new([127, 0, 0, 1].into(), options.port);
        if options.bind_localhost && host != local.ip() && !host.is_unspecified() {
            server.listen(local).map_err(listen_error(local))?;
        }
        let mut clock = WallAndMonotonicClock::default();
        let now = clock.read();
        let mut all_names = hostnames::host_aliases(&hostnames::own_name());
        let host = NodeIdentity::published().map_or_else(hostnames::own_name, |identity| identity.name);
        if !all_names.contains(&host) {
            all_names.push(host.clone());
        }
        let name = options.names.last().unwrap_or(&host).clone();
        all_names.extend(options.names.iter().cloned());
        let carbon = CarbonExporter::new(options.cluster.as_deref(), &host, &poller, FIRST_CARBON_TOKEN);
        let mut agent = MonitoringAgent {
            state: MonitoringAgentState {
                carbon,
                alerts: AlertManager::new([host.clone(), name.clone()]),
                names: [host, name],
                allowed_host_names: all_names,
                started: now.monotonic,
                gossip: None,
                keys,
                challenges: AuthChallengeIssuer::new().map_err(|e| {
                    format!(
                        "the agent cannot start: cannot get random numbers from the kernel: {e}; \
                         check that no seccomp filter blocks getrandom(2)"
                    )
                })?,
                scan: MetricScanner::new(Path::new("/"), raise_fd_limit() / 3)
                    .map_err(|e| format!("cannot read /proc: {e}; check that /proc is mounted"))?,
                history: MetricHistory::new(history::MetricHistoryLimits {
                    max_age: options.history,
                    max_series: MAX_SERIES,
                    max_bytes: MAX_HISTORY_BYTES,
                    max_day_bytes: MAX_DAY_HISTORY_BYTES,
                }),
                scan_duration: Duration::ZERO,
                storage: None,
                config: Default::default(),
                events: Default::default(),
                usage: Default::default(),
            },
            clock,
            fan_out: QueryFanOut::new(&poller, 2),
            subscriptions: [ProcessListAccessLevel::Full, ProcessListAccessLevel::Restricted]
                .map(|access| (access, GraphqlSubscriptions::new(&SCHEMA))),
            queued_requests: VecDeque::new(),
            poller,
            server,
            socket: None,
            journal: DaemonLogger::stderr("info", true),
            log: LogRateLimiter::default(),
            last_scan: now,
            next_scan: now.monotonic,
            next_refresh: now.monotonic + REFRESH_INTERVAL,
            options,
        };
        agent.reload();
        agent.start_gossip(now).map_err(|e| match e.kind() {
            io::ErrorKind::AddrInUse => listen_error(agent.options.address())(e),
            _ => e.to_string(),
        })?;
        agent.restore(now);
        Ok(agent)
    }

    /// Restores the metric history, alerts and peer addresses that the agent saved to the storage directory
    /// before its restart.
    fn restore(&mut self, now: ClockReading) {
        let Some(dir) = &self.options.storage else {
            return;
        };
        let (storage, warnings) =
            MonitoringAgentStorage::open(dir, STORAGE_TOKEN, &mut self.state.history, now);
        if let Some(gossip) = &mut self.state.gossip {
            gossip.restore(storage.loaded_peers(), now);
        }
        self.state.alerts.restore(&storage.load_alerts(), now);
        self.state.alerts.restore_silences(&storage.load_silences(), now);
        self.state.events = MonitoringEventLog::restore(&storage.load_events());
        self.state.storage = Some(storage);
        warnings.iter().for_each(|line| self.journal.warn(line));
    }

    /// Opens the gossip socket and starts peer discovery, if a cluster name is configured.
    fn start_gossip(&mut self, now: ClockReading) -> io::Result<()> {
        let Some(cluster) = self.options.cluster.clone() else {
            return Ok(());
        };
        let published = || Some(NodeIdentity::published()?.machine_id);
        let id = match self.options.machine_id.or_else(published) {
            Some(id) => id,
            None => match MachineId::read(Path::new(MACHINE_ID)) {
                Ok(id) => id,
                Err(e) => {
                    self.warn_rate_limited(
                        "the machine ID",
                        &format!("{e}; until then, the agent uses a new random machine ID at each start"),
                    );
                    MachineId::from_bytes(&random::bytes::<16>()?).ok_or(io::ErrorKind::Other)?
                }
            },
        };
        let socket = UdpSocket::bind(self.options.address())?;
        socket.set_nonblocking(true)?;
        self.poller.add(&socket, GOSSIP_TOKEN, EpollInterest::Read)?;
        self.socket = Some(socket);
        let [host, name] = self.state.names.clone();
        let addresses = advertised_addresses(self.options.address());
        let identity = GossipNodeIdentity {
            id,
            cluster,
            host,
            name,
            addresses,
        };
        let mut gossip = GossipStateMachine::new(identity, u64::from_ne_bytes(random::bytes()?), now)
            .with_networks(self.options.networks.clone());
        self.options
            .join
            .iter()
            .for_each(|address| gossip.join(*address, now));
        self.state.gossip = Some(gossip);
        Ok(())
    }

    /// Runs the event loop until SIGTERM or SIGINT arrives or polling fails. The error is a message for the
    /// user.
    pub fn run(&mut self) -> Result<(), String> {
        let mut events = EpollEventBuffer::new();
        let signals = SignalPipe::new(&[libc::SIGTERM, libc::SIGINT, libc::SIGHUP]).map_err(|e| {
            format!(
                "the agent cannot start: cannot set up signal handling: {e}; check the limits on open \
                 files and memory"
            )
        })?;
        let added = self.poller.add(signals.fd(), SIGNAL_TOKEN, EpollInterest::Read);
        added.map_err(|e| {
            format!(
                "the agent cannot start: cannot watch for signals: {e}; check free memory and the sysctl \
             fs.epoll.max_user_watches"
            )
        })?;
        service_manager::notify_ready();
        let mut watchdog = service_manager::ServiceWatchdog::from_environment();
        loop {
            let deadlines = [
                watchdog.deadline(),
                Some(self.next_scan),
                Some(self.next_refresh),
                self.state.gossip.as_ref().map(GossipStateMachine::deadline),
                self.server.deadline(),
                (!self.queued_requests.is_empty()).then_some(MonotonicTime::ZERO),
                self.state.carbon.deadline(),
                self.fan_out.deadline(),
                self.state
                    .storage
                    .as_ref()
                    .and_then(MonitoringAgentStorage::deadline),
            ];
            let deadline = deadlines.into_iter().flatten().min();
            self.poller.wait(&mut events, deadline).map_err(|e| {
                format!(
                    "the agent is exiting because it cannot wait for network events (epoll): {e}; \
                     restart it, and report a bug if this happens again"
                )
            })?;
            if events.iter().any(|event| event.token == SIGNAL_TOKEN) {
                match signals.drain()[..] {
                    [] => {}
                    [libc::SIGHUP] => self.reload(),
                    _ => {
                        self.shut_down();
                        return Ok(());
                    }
                }
            }
            let now = self.clock.read();
            watchdog.ping_if_due(now.monotonic);
            self.server.process_events(&events);
            self.serve(now);
            for (id, response) in self.fan_out.tick(&events) {
                self.server.respond(id, response);
            }
            if events.iter().any(|event| event.token == GOSSIP_TOKEN) {
                self.receive_packets(now);
            }
            if now.monotonic >= self.next_refresh {
                self.next_refresh = now.monotonic + REFRESH_INTERVAL;
                self.refresh_addresses_and_keys();
            }
            self.tick_gossip(now);
            if now.monotonic >= self.next_scan {
                self.scan();
            }
            for line in self.state.carbon.tick(&events, &self.state.history, now) {
                self.warn_rate_limited("carbon servers", &line);
            }
            let history = &self.state.history;
            let gossip = self.state.gossip.as_ref();
            let peers = || gossip.map(GossipStateMachine::saved_peers).unwrap_or_default();
            let storage = self.state.storage.as_mut();
            if let Some(line) =
                storage.and_then(|storage| storage.tick(&self.poller, &events, history, peers, now))
            {
                self.warn_rate_limited("the storage directory", &line);
            }
        }
    }

    /// Updates the IP addresses that this node announces, and reloads the cluster keys if they have changed.
    fn refresh_addresses_and_keys(&mut self) {
        if let Some(gossip) = &mut self.state.gossip {
            gossip.set_addresses(advertised_addresses(self.options.address()));
        }
        if let Err(reason) = self.state.keys.reload() {
            self.warn_rate_limited(
                "the cluster key",
                &format!("{reason}; the previous cluster keys remain active"),
            );
        }
    }

    /// Handles pending HTTP events.
    ///
    /// Queries of the metric history arrive as POST requests and are slow, so each call handles at most one
    /// POST request. At most one query can therefore delay the next metric scan or a request for the list of
    /// live nodes.
    fn serve(&mut self, now: ClockReading) {
        while let Some((id, event)) = self.server.next_event() {
            match event {
                http::HttpServerEvent::Request(request) if request.method == http::HttpMethod::Post => {
                    self.queued_requests.push_back((id, request));
                }
                http::HttpServerEvent::Request(request) => self.handle_request(id, &request, now),
                http::HttpServerEvent::Message(message) => {
                    for (access, subscriptions) in &mut self.subscriptions {
                        let source = CantalGraphqlResolver {
                            state: &self.state,
                            access: *access,
                            now,
                        };
                        subscriptions.handle_message(&mut self.server, id, &message, &source);
                    }
                }
                http::HttpServerEvent::Closed => {
                    for (_, subscriptions) in &mut self.subscriptions {
                        subscriptions.remove_client(id);
                    }
                    self.queued_requests.retain(|(client, _)| *client != id);
                }
            }
        }
        if let Some((id, request)) = self.queued_requests.pop_front() {
            self.handle_request(id, &request, now);
        }
    }

    /// Reloads the alert rules, carbon configuration and cluster keys. If a file is invalid, its previous
    /// settings stay active.
    fn reload(&mut self) {
        let now = self.clock.read();
        let alerts = self.state.alerts.load(&self.options.config);
        let carbon = self.state.carbon.load(&self.options.config, now);
        let status = &mut self.state.config;
        status.directory = self.options.config.display().to_string();
        status.load_count += 1;
        status.invalid_files.clear();
        if alerts.is_some() {
            status.invalid_files.push(crate::alerts::config::FILE_NAME.into());
        }
        if !carbon.is_empty() {
            status.invalid_files.push("*.carbon.yaml".into());
        }
        let warnings = alerts.iter().chain(&carbon);
        warnings.for_each(|line| self.journal.warn(line));
        self.refresh_addresses_and_keys();
    }

    /// Tells the peers that this node is leaving the cluster, and saves the metric history. The announcement
    /// is repeated after saving, in case the first packet was lost.
    fn shut_down(&mut self) {
        let now = self.clock.read();
        self.announce_departure(now);
        self.state.queue_alerts_for_saving(now);
        let storage = self.state.storage.take();
        let peers = self
            .state
            .gossip
            .as_ref()
            .map(GossipStateMachine::saved_peers)
            .unwrap_or_default();
        if let Some(line) = storage.and_then(|storage| storage.finish(&self.state.history, peers, now)) {
            self.journal.warn(&line);
        }
        self.announce_departure(now);
    }

    fn announce_departure(&mut self, now: ClockReading) {
        if let Some(gossip) = &mut self.state.gossip {
            gossip.leave(now);
            self.flush_gossip();
        }
    }

    /// Logs nodes that became unreachable or came back up, and alerts that fired or were resolved.
    fn report_status_changes(&mut self, now: ClockReading) {
        for event in self.state.evaluate_alerts(now) {
            self.record_event(event);
        }
        for line in self.state.alerts.take_warnings() {
            self.journal.warn(&line);
        }
    }

    fn record_event(&mut self, event: MonitoringEvent) {
        if event.is_problem {
            self.journal.warn(&event.text)
        } else {
            self.journal.info(&event.text)
        }
        self.state.events.push(event);
    }

    fn handle_request(
        &mut self,
        client: http::HttpConnectionId,
        request: &http::HttpRequest,
        now: ClockReading,
    ) {
        if let Err(response) = check_read_access(&mut self.state, request, now) {
            self.server.respond(client, response);
            return;
        }
        if request.path == "/graphql" && request.wants_websocket() {
            let access = ProcessListAccessLevel::for_request(&self.state, request, now);
            if let Err(response) = http::protect(request, &self.state.allowed_host_names) {
                self.server.respond(client, response);
            } else if let Some((_, group)) = self.subscriptions.iter_mut().find(|(level, _)| *level == access)
            {
                group.accept_client(&mut self.server, client, request);
            }
            return;
        }
        let response = match self.state.handle_request(request, now) {
            AgentApiReply::Immediate(response) => Some(response),
            AgentApiReply::FanOut(form, local_response) => {
                let local = (self.state.id(), self.state.names[1].clone(), local_response);
                let (nodes, key) = (self.state.fan_out_targets(now), self.state.keys.all().first());
                self.fan_out.start_query(client, form, nodes, local, request, key)
            }
        };
        if let Some(response) = response {
            self.server.respond(client, response);
        }
    }

    /// Runs a scan, which collects all metrics once, and schedules the next scan. If a scan takes longer than
    /// the scan interval, the missed scans are skipped.
    fn scan(&mut self) {
        let now = self.clock.read();
        let expected = self.last_scan.to_wall_time(now.monotonic);
        let jump = now.wall.max(expected).duration_since(now.wall.min(expected));
        if jump >= CLOCK_JUMP_THRESHOLD {
            let (direction, jump) = (
                if now.wall > expected { "forward" } else { "back" },
                units::seconds(jump.as_secs()),
            );
            let text = format!(
                "the system clock jumped {direction} by {jump}; the timestamps of all stored samples were shifted to match"
            );
            self.warn_rate_limited("the clock", &text);
        }
        self.last_scan = now;
        self.state.history.begin_scan(now.monotonic);
        if let Err(e) = self.state.scan.scan(&mut self.state.history) {
            self.warn_rate_limited(
                "/proc",
                &format!("cannot read /proc: {e}; metrics are missing until /proc is readable again"),
            );
        }
        if let unmonitored @ 1.. = self.state.scan.untracked_process_count() {
            let text = format!(
                "{unmonitored} processes are not monitored because the agent has too few file descriptors; raise the limit (ulimit -n, LimitNOFILE=)"
            );
            self.warn_rate_limited("unmonitored processes", &text);
        }
        for (subject, line) in self.state.scan.take_warnings() {
            self.warn_rate_limited(subject, &line);
        }
        let after = self.clock.read();
        self.state.scan_duration = after.monotonic.duration_since(now.monotonic);
        self.state.record_agent_metrics(after);
        self.report_status_changes(after);
        if let Some((address, list)) = self.state.next_silence_sync(after) {
            self.fan_out
                .send_silences(address, list, self.state.keys.all().first());
        }
        for (access, subscriptions) in &mut self.subscriptions {
            let source = CantalGraphqlResolver {
                state: &self.state,
                access: *access,
                now: after,
            };
            subscriptions.publish_updates(&mut self.server, SubscriptionUpdatePolicy::Always, &source);
        }
        self.next_scan = after.next_multiple(self.options.interval);
        if self.state.scan.scan_count() == WARMUP_SCANS {
            // A failure to release memory is harmless: the agent just keeps using more memory.
            let _ = memory::release_unused();
        }
    }

    fn receive_packets(&mut self, now: ClockReading) {
        let (Some(socket), Some(gossip)) = (&self.socket, &mut self.state.gossip) else {
            return;
        };
        let keys = &self.state.keys;
        let mut unauthenticated_sender = None;
        // One extra byte ensures that an oversized packet is not truncated to a valid length.
        let mut buffer = [0; MAX_PACKET_BYTES + MAC_LEN + 1];
        for _ in 0..MAX_PACKETS_PER_ITERATION {
            match socket.recv_from(&mut buffer) {
                Ok((length, from)) => {
                    let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                    let datagram = buffer.get(..length).unwrap_or_default();
                    match keys.verify(MAC_PURPOSE, datagram) {
                        Some(packet) => gossip.receive(from, packet, now),
                        None if datagram == PORT_CHECK_PAYLOAD => {}
                        None => unauthenticated_sender = Some(from),
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => {}
            }
        }
        if let Some(from) = unauthenticated_sender {
            let text = format!(
                "ignoring a packet from {from}: it is not signed with this node's cluster key; use the same key on all nodes"
            );
            self.warn_rate_limited("packets without the cluster key", &text);
        }
    }

    fn tick_gossip(&mut self, now: ClockReading) {
        if let Some(gossip) = &mut self.state.gossip {
            gossip.tick(now);
            self.flush_gossip();
        }
    }

    /// Sends the queued gossip packets and logs the queued gossip warnings.
    fn flush_gossip(&mut self) {
        let output = self.state.gossip.as_mut().map(GossipStateMachine::take_output);
        let (packets, warnings) = output.unwrap_or_default();
        for mut packet in packets {
            self.state.keys.append_mac(MAC_PURPOSE, &mut packet.bytes);
            let sent = self
                .socket
                .as_ref()
                .map(|socket| socket.send_to(&packet.bytes, packet.to));
            if let Some(Err(e)) = sent {
                self.warn_rate_limited(
                    "send errors",
                    &format!(
                        "cannot send a gossip packet to {}: {e}; that node may appear unreachable, so \
                         check the route and the firewall",
                        packet.to
                    ),
                );
            }
        }
        for (subject, text) in warnings {
            self.warn_rate_limited(subject, &text);
        }
    }

    fn warn_rate_limited(&mut self, subject: &'static str, text: &str) {
        if let Some(line) = self.log.filter_message(subject, text, MonotonicTime::now()) {
            self.journal.warn(&line);
        }
    }
}
