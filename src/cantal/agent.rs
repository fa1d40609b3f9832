//! The event loop of `cantal-agent`. It waits for HTTP requests, gossip packets and timers, and drives the
//! agent's state machines.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;

use super::access::Access;
use super::alerts::Alerts;
use super::api::Reply;
use super::carbon::Carbon;
use super::events::Event;
use super::fan_out::FanOut;
use super::flags::Options;
use super::gossip::{Gossip, Identity, LARGEST};
use super::graphql::{Answers, SCHEMA};
use super::history::{self, History};
use super::host::{announced, descriptors, host_name};
use super::known::Known;
use super::rate_limited_log::RateLimitedLog;
use super::scan::Scan;
use super::storage::Storage;
use crate::cli::units;
use crate::cluster::{Challenges, Clock, Keys, MachineId, Now, CODE, MACHINE_ID};
use crate::daemon::journal::Journal;
use crate::daemon::signals::Signals;
use crate::graphql::{News, Subscriptions};
use crate::http::{self, Limits, Server};
use crate::sys::poller::{Events, Interest, Poller};
use crate::sys::{memory, monotonic, names, random};

/// Poller token of the gossip UDP socket.
const PACKETS: u64 = 1;
const SIGNALS: u64 = 2;
/// Poller token of the child process that writes the history to disk.
const STORAGE: u64 = 3;
/// Start of the poller token range for carbon connections.
const CARBON: u64 = 100;
/// MAC domain of gossip packets. Other daemons use the same cluster key with different domains.
const PURPOSE: &str = "cantal";
/// Maximum number of packets to read per loop iteration, so that other work is not starved.
const PACKETS_A_TURN: usize = 100;
/// Maximum number of time series in the history.
const SERIES: usize = 100_000;
const BYTES: usize = 256 << 20;
/// Memory limit for the samples that are retained for one day.
const DAY: usize = 24 << 20;
/// Minimum deviation of the wall clock from its expected value that is logged as a clock jump.
const JUMP: u64 = 5000;
/// Interval between checks for changes to this node's IP addresses and cluster keys.
const LOOK: u64 = 10_000;
/// Number of scans after which initial discovery is complete. Code pages and memory that only startup needed
/// are then released to the kernel.
const SETTLED: u64 = 5;

/// The monitoring daemon, which owns the sockets, the poller and the agent's state.
pub struct Agent {
    options: Options,
    clock: Clock,
    poller: Poller,
    server: Server,
    fan_out: FanOut,
    /// GraphQL subscribers, grouped by the access that they had when they connected.
    subscriptions: [(Access, Subscriptions); 2],
    /// POST requests that are waiting to be handled, one per loop iteration.
    questions: VecDeque<(http::Id, http::Request)>,
    socket: Option<UdpSocket>,
    known: Known,
    journal: Journal,
    log: RateLimitedLog,
    /// Start time of the most recent scan.
    last_scan: Now,
    next_scan: u64,
    next_look: u64,
}

impl Agent {
    /// Binds the listening sockets, loads the configuration and restores saved state. The error is a message
    /// for the user.
    pub fn start(options: Options) -> Result<Agent, String> {
        monotonic::count_sleep();
        let poller = Poller::new().map_err(|e| {
            format!(
                "the agent cannot start: cannot create an epoll instance: {e}; check the limits on open \
             files and memory"
            )
        })?;
        let mut server = Server::new(&poller, 1, Limits::default()).below(&options.proxy_path);
        let taken = |address: SocketAddr| {
            move |e: io::Error| {
                format!("cannot listen on {address}: {e}; choose another address with --host and --port")
            }
        };
        server.listen(options.address).map_err(taken(options.address))?;
        let host = options.address.ip();
        let local = SocketAddr::new([127, 0, 0, 1].into(), options.address.port());
        if options.bind_localhost && host != local.ip() && !host.is_unspecified() {
            server.listen(local).map_err(taken(local))?;
        }
        let mut clock = Clock::default();
        let now = clock.read();
        let host = host_name();
        let name = options.names.last().unwrap_or(&host).clone();
        let mut all_names = names::of_this_machine(&host);
        all_names.extend(options.names.iter().cloned());
        let carbon = Carbon::new(options.cluster.as_deref(), &host, &poller, CARBON);
        let mut agent = Agent {
            known: Known {
                carbon,
                names: [host, name],
                all_names,
                started: now.steady,
                gossip: None,
                keys: Keys::find(options.secret.as_deref())?,
                challenges: Challenges::new().map_err(|e| {
                    format!(
                        "the agent cannot start: cannot get random numbers from the kernel: {e}; \
                         check that no seccomp filter blocks getrandom(2)"
                    )
                })?,
                scan: Scan::new(Path::new("/"), descriptors() / 3)
                    .map_err(|e| format!("cannot read /proc: {e}"))?,
                history: History::new(history::Limits {
                    age: options.history,
                    series: SERIES,
                    bytes: BYTES,
                    day: DAY,
                }),
                scan_duration: 0,
                storage: None,
                alerts: Alerts::default(),
                events: Default::default(),
                usage: Default::default(),
            },
            clock,
            fan_out: FanOut::new(&poller, 2),
            subscriptions: [Access::Full, Access::Restricted]
                .map(|access| (access, Subscriptions::new(&SCHEMA))),
            questions: VecDeque::new(),
            poller,
            server,
            socket: None,
            journal: Journal::stderr("info", true),
            log: RateLimitedLog::default(),
            last_scan: now,
            next_scan: now.steady,
            next_look: now.steady + LOOK,
            options,
        };
        agent.reload();
        agent.join(now).map_err(|e| match e.kind() {
            io::ErrorKind::AddrInUse => taken(agent.options.address)(e),
            _ => e.to_string(),
        })?;
        agent.restore(now);
        Ok(agent)
    }

    /// Restores the history, alerts and peer addresses that the previous run saved to the storage directory.
    fn restore(&mut self, now: Now) {
        let Some(dir) = &self.options.storage else {
            return;
        };
        let (storage, wrong) = Storage::open(dir, STORAGE, &mut self.known.history, now);
        if let Some(gossip) = &mut self.known.gossip {
            gossip.restore(storage.known_before(), now);
        }
        self.known.alerts.restore(&storage.alerts_before(), now);
        self.known.storage = Some(storage);
        wrong.iter().for_each(|line| self.journal.warn(line));
    }

    /// Opens the gossip socket and starts peer discovery, if a cluster name is configured.
    fn join(&mut self, now: Now) -> io::Result<()> {
        let Some(cluster) = self.options.cluster.clone() else {
            return Ok(());
        };
        let id = match self.options.machine_id {
            Some(id) => id,
            None => match MachineId::read(Path::new(MACHINE_ID)) {
                Ok(id) => id,
                Err(e) => {
                    self.say(
                        "the machine ID",
                        &format!("{e}; until then, the agent uses a new random machine ID at each start"),
                    );
                    MachineId::from_bytes(&random::bytes::<16>()?).ok_or(io::ErrorKind::Other)?
                }
            },
        };
        let socket = UdpSocket::bind(self.options.address)?;
        socket.set_nonblocking(true)?;
        self.poller.add(&socket, PACKETS, Interest::Read)?;
        self.socket = Some(socket);
        let [host, name] = self.known.names.clone();
        let addresses = announced(self.options.address);
        let me = Identity {
            id,
            cluster,
            host,
            name,
            addresses,
        };
        let mut gossip = Gossip::new(me, u64::from_ne_bytes(random::bytes()?), now)
            .with_networks(self.options.networks.clone());
        self.options
            .join
            .iter()
            .for_each(|address| gossip.join(*address, now));
        self.known.gossip = Some(gossip);
        Ok(())
    }

    /// Runs the event loop until SIGTERM or SIGINT arrives or polling fails. The error is a message for the
    /// user.
    pub fn run(&mut self) -> Result<(), String> {
        let mut events = Events::new();
        let signals = Signals::new(&[libc::SIGTERM, libc::SIGINT, libc::SIGHUP]).map_err(|e| {
            format!(
                "the agent cannot start: cannot set up signal handling: {e}; check the limits on open \
                 files and memory"
            )
        })?;
        let added = self.poller.add(signals.fd(), SIGNALS, Interest::Read);
        added.map_err(|e| {
            format!(
                "the agent cannot start: cannot watch for signals: {e}; check free memory and the sysctl \
             fs.epoll.max_user_watches"
            )
        })?;
        loop {
            let deadlines = [
                Some(self.next_scan),
                Some(self.next_look),
                self.known.gossip.as_ref().map(Gossip::deadline),
                self.server.deadline(),
                (!self.questions.is_empty()).then_some(0),
                self.known.carbon.deadline(),
                self.fan_out.deadline(),
                self.known.storage.as_ref().and_then(Storage::deadline),
            ];
            let deadline = deadlines.into_iter().flatten().min();
            self.poller.wait(&mut events, deadline).map_err(|e| {
                format!(
                    "the agent is exiting because it cannot wait for network events (epoll): {e}; \
                     restart it, and report a bug if this happens again"
                )
            })?;
            if events.iter().any(|event| event.token == SIGNALS) {
                match signals.drain()[..] {
                    [] => {}
                    [libc::SIGHUP] => self.reload(),
                    _ => {
                        self.finish();
                        return Ok(());
                    }
                }
            }
            let now = self.clock.read();
            self.server.turn(&events);
            self.serve(now);
            for (id, answer) in self.fan_out.turn(&events) {
                self.server.answer(id, answer);
            }
            if events.iter().any(|event| event.token == PACKETS) {
                self.receive(now);
            }
            if now.steady >= self.next_look {
                self.next_look = now.steady + LOOK;
                self.look();
            }
            self.gossip(now);
            if now.steady >= self.next_scan {
                self.scan();
            }
            for line in self.known.carbon.turn(&events, &self.known.history, now) {
                self.say("carbon servers", &line);
            }
            let history = &self.known.history;
            let gossip = self.known.gossip.as_ref();
            let peers = || gossip.map(Gossip::saved_peers).unwrap_or_default();
            let storage = self.known.storage.as_mut();
            if let Some(line) =
                storage.and_then(|storage| storage.turn(&self.poller, &events, history, peers, now))
            {
                self.say("the storage directory", &line);
            }
        }
    }

    /// Updates the IP addresses that this node announces, and reloads the cluster keys if they have changed.
    fn look(&mut self) {
        if let Some(gossip) = &mut self.known.gossip {
            gossip.set_addresses(announced(self.options.address));
        }
        if let Err(why) = self.known.keys.renew() {
            self.say(
                "the cluster key",
                &format!("{why}; the previous cluster keys remain active"),
            );
        }
    }

    /// Handles pending HTTP events.
    ///
    /// History queries are slow, so each call handles at most one POST request. The next scan and requests
    /// for the list of live nodes are therefore delayed by at most one query.
    fn serve(&mut self, now: Now) {
        while let Some((id, event)) = self.server.event() {
            match event {
                http::Event::Request(request) if request.method == http::Method::Post => {
                    self.questions.push_back((id, request));
                }
                http::Event::Request(request) => self.answer(id, &request, now),
                http::Event::Message(message) => {
                    for (access, subscriptions) in &mut self.subscriptions {
                        let source = Answers {
                            known: &self.known,
                            access: *access,
                            now,
                        };
                        subscriptions.hear(&mut self.server, id, &message, &source);
                    }
                }
                http::Event::Closed => {
                    for (_, subscriptions) in &mut self.subscriptions {
                        subscriptions.forget(id);
                    }
                    self.questions.retain(|(client, _)| *client != id);
                }
            }
        }
        if let Some((id, request)) = self.questions.pop_front() {
            self.answer(id, &request, now);
        }
    }

    /// Reloads the alert rules, carbon configuration and cluster keys. If a file is invalid, its previous
    /// settings stay active.
    fn reload(&mut self) {
        let now = self.clock.read();
        let alerts = self.known.alerts.load(&self.options.config);
        let carbon = self.known.carbon.load(&self.options.config, now);
        let wrong = alerts.iter().chain(&carbon);
        wrong.for_each(|line| self.journal.warn(line));
        self.look();
    }

    /// Announces this node's departure and saves the history. The departure is announced again afterwards, in
    /// case the first packet was lost.
    fn finish(&mut self) {
        let now = self.clock.read();
        self.leave(now);
        let storage = self.known.storage.take();
        let peers = self
            .known
            .gossip
            .as_ref()
            .map(Gossip::saved_peers)
            .unwrap_or_default();
        if let Some(line) = storage.and_then(|storage| storage.finish(&self.known.history, peers, now)) {
            self.journal.warn(&line);
        }
        self.leave(now);
    }

    fn leave(&mut self, now: Now) {
        if let Some(gossip) = &mut self.known.gossip {
            gossip.leave(now);
            self.send();
        }
    }

    /// Logs nodes that became unreachable or came back up, and alerts that fired or were resolved.
    fn watch(&mut self, now: Now) {
        for event in self.known.watch(now) {
            self.tell(event);
        }
        for line in self.known.alerts.remarks() {
            self.journal.warn(&line);
        }
    }

    fn tell(&mut self, event: Event) {
        match event.is_wrong {
            true => self.journal.warn(&event.text),
            false => self.journal.info(&event.text),
        }
        self.known.events.push(event);
    }

    fn answer(&mut self, client: http::Id, request: &http::Request, now: Now) {
        let is_local = || self.server.is_local(client) && !http::is_forwarded(request);
        if request.path == "/graphql" && request.wants_websocket() {
            let access = Access::of(&self.known, request, is_local, now);
            if let Err(answer) = http::protect(request, &self.known.all_names) {
                self.server.answer(client, answer);
            } else if let Some((_, group)) = self.subscriptions.iter_mut().find(|(level, _)| *level == access)
            {
                group.welcome(&mut self.server, client, request);
            }
            return;
        }
        let answer = match self.known.answer(request, is_local, now) {
            Reply::Now(answer) => Some(answer),
            Reply::Everywhere(form, own) => {
                let own = (self.known.id(), self.known.names[1].clone(), own);
                self.fan_out
                    .ask(client, form, self.known.machines(now), own, request)
            }
        };
        if let Some(answer) = answer {
            self.server.answer(client, answer);
        }
    }

    /// Collects all metrics and schedules the next scan. If a scan overruns its interval, the missed scans
    /// are skipped.
    fn scan(&mut self) {
        let now = self.clock.read();
        let expected = self.last_scan.date(now.steady);
        if now.wall.abs_diff(expected) >= JUMP {
            let (way, jump) = (
                if now.wall > expected { "forward" } else { "back" },
                units::seconds(now.wall.abs_diff(expected) / 1000),
            );
            let text =
                format!("the system clock jumped {way} by {jump}; the timestamps of all stored samples were shifted to match");
            self.say("the clock", &text);
        }
        self.last_scan = now;
        self.known.history.begin(now.steady);
        if let Err(e) = self.known.scan.pass(&mut self.known.history) {
            self.say(
                "/proc",
                &format!("cannot read /proc: {e}; metrics are missing until /proc is readable again"),
            );
        }
        if let unseen @ 1.. = self.known.scan.unseen() {
            let text = format!(
                "{unseen} processes are not monitored because the agent has too few file descriptors; raise the limit (ulimit -n, LimitNOFILE=)"
            );
            self.say("unmonitored processes", &text);
        }
        for (subject, line) in self.known.scan.remarks() {
            self.say(subject, &line);
        }
        let after = self.clock.read();
        self.known.scan_duration = after.steady - now.steady;
        self.known.record_own(after);
        self.watch(after);
        for (access, subscriptions) in &mut self.subscriptions {
            let source = Answers {
                known: &self.known,
                access: *access,
                now: after,
            };
            subscriptions.tell(&mut self.server, News::All, &source);
        }
        self.next_scan = after.next_multiple(self.options.interval);
        if self.known.scan.passes() == SETTLED {
            // A failure is harmless: the process only keeps using more memory.
            let _ = memory::give_back();
        }
    }

    fn receive(&mut self, now: Now) {
        let (Some(socket), Some(gossip)) = (&self.socket, &mut self.known.gossip) else {
            return;
        };
        let keys = &self.known.keys;
        let mut strangers = None;
        // One extra byte ensures that an oversized packet is not truncated to a valid length.
        let mut buffer = [0; LARGEST + CODE + 1];
        for _ in 0..PACKETS_A_TURN {
            match socket.recv_from(&mut buffer) {
                Ok((length, from)) => {
                    let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                    let sealed = buffer.get(..length).unwrap_or_default();
                    match keys.open(PURPOSE, sealed) {
                        Some(packet) => gossip.receive(from, packet, now),
                        None => strangers = Some(from),
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => {}
            }
        }
        if let Some(from) = strangers {
            let text = format!(
                "ignoring a packet from {from}: it is not signed with this node's cluster key; use the same key on all nodes"
            );
            self.say("packets without the cluster key", &text);
        }
    }

    fn gossip(&mut self, now: Now) {
        if let Some(gossip) = &mut self.known.gossip {
            gossip.tick(now);
            self.send();
        }
    }

    /// Sends the queued gossip packets and logs the queued gossip warnings.
    fn send(&mut self) {
        let taken = self.known.gossip.as_mut().map(Gossip::take);
        let (packets, remarks) = taken.unwrap_or_default();
        for mut packet in packets {
            self.known.keys.seal(PURPOSE, &mut packet.bytes);
            let sent = self
                .socket
                .as_ref()
                .map(|socket| socket.send_to(&packet.bytes, packet.to));
            if let Some(Err(e)) = sent {
                self.say(
                    "send errors",
                    &format!(
                        "cannot send a gossip packet to {}: {e}; that node may appear unreachable, so \
                         check the route and the firewall",
                        packet.to
                    ),
                );
            }
        }
        for (subject, text) in remarks {
            self.say(subject, &text);
        }
    }

    fn say(&mut self, subject: &'static str, text: &str) {
        if let Some(line) = self.log.about(subject, text, monotonic::millis()) {
            self.journal.warn(&line);
        }
    }
}
