//! The distribution process: an event loop that handles HTTP requests, peer responses, messages from
//! verwalter and timers.
//!
//! | module | purpose |
//! |---|---|
//! | `routes`, `deploy_api` | handlers for requests from peers and from deployment clients |
//! | `peer_requests` | sends requests to peers and processes the responses |
//! | `configuration` | the status of a configuration deployment on all nodes |
//! | `reports` | status reports for peers, the verwalter daemon and deployment clients |

mod answers;
mod configuration;
mod entry;
mod questions;
mod reports;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixStream;

use super::accept::Rules;
use super::exchange::{Ask, Exchange};
use super::lines::{Known, Lines, Orders, Settings};
use super::pace::Pace;
use super::record::Record;
use super::stock::configuration::Installer;
use super::stock::keeping::Keeping;
use super::stock::revocations::Revocations;
use super::stock::scheduled::Scheduled;
use super::stock::Stock;
use super::volumes::{self, PersistentConfigs};
use super::PIECE;
use crate::cluster::{Clock, Keys, Now};
use crate::http::{self, CallId, Client, Id, Limits, Server};
use crate::sys::poller::{Events, Interest, Poller};
use crate::sys::{descriptors, inheritance, memory, random};

/// Program name that makes the verwalter executable run as the distribution process.
pub const NAME: &str = "verwalter-carrier";
/// File descriptor of the inherited socket that connects to the verwalter daemon.
pub const SOCKET: i32 = 3;

/// Poller token of the socket that connects to the verwalter daemon.
const VERWALTER: u64 = 1;
const SERVER: u8 = 1;
const CLIENT: u8 = 2;
/// Delay before writing to the daemon socket again when it is full.
const AGAIN: u64 = 100;
/// Maximum size of a request body. Every connection may buffer this much before its request is authenticated.
const REQUEST: usize = 2 * PIECE;

/// Amount of freed memory that the allocator keeps for reuse while the process is busy.
const FREED: i32 = 16 << 20;
/// Idle time after which caches are dropped and free memory is returned to the kernel.
const REST: u64 = 3000;

/// The state of the distribution process.
struct Carrier {
    settings: Settings,
    clock: Clock,
    poller: Poller,
    server: Server,
    client: Client,
    lines: Lines,
    keys: Keys,
    rules: Rules,
    /// The error from the last attempt to reload the rules or the cluster keys.
    rules_error: Option<String>,
    orders: Orders,
    stock: Stock,
    installer: Installer,
    keeping: Keeping,
    revocations: Revocations,
    persistent: PersistentConfigs,
    scheduled: Scheduled,
    exchange: Exchange,
    questions: BTreeMap<CallId, Ask>,
    uploads: entry::Uploads,
    /// For each application, the newest release that was rejected or replaced, with the reason.
    refusals: BTreeMap<String, (Record, String)>,
    /// Block responses that are still being sent, each with a flag that is true for a peer in another zone.
    sending: Vec<(Id, bool)>,
    sent: Pace,
    received: Pace,
    /// Whether the set of wanted images must be recomputed because one of its inputs has changed.
    is_changed: bool,
    said: Option<Known>,
}

/// Runs the distribution process until the verwalter daemon exits. Returns the exit code.
pub fn main() -> i32 {
    let settings = std::env::args().nth(1).unwrap_or_default();
    let carrier = serde_json::from_str(&settings)
        .map_err(|e| format!("this internal process must be started by the verwalter daemon (invalid settings argument: {e})"))
        .and_then(Carrier::start);
    match carrier.and_then(|mut carrier| carrier.run()) {
        Ok(()) => 0,
        Err(why) => {
            log::error!("{why}");
            1
        }
    }
}

impl Carrier {
    fn start(settings: Settings) -> Result<Carrier, String> {
        let socket = descriptors::inherited(SOCKET)
            .ok_or("this internal process must be started by the verwalter daemon")?;
        inheritance::schedule_behind_others();
        memory::keep_freed(FREED);
        let text = |e: io::Error| e.to_string();
        let lines = Lines::new(UnixStream::from(socket)).map_err(text)?;
        let poller = Poller::new().map_err(text)?;
        poller.add(&lines, VERWALTER, Interest::Read).map_err(text)?;
        let rules = Rules::read(&settings)?.ok_or_else(|| {
            format!(
                "{} is missing, so this node accepts no deployments; `verwalter init` or `verwalter join` creates it",
                settings.config.join(super::accept::FILE).display()
            )
        })?;
        let keys = Keys::find(settings.key.as_deref())?;
        if keys.all().is_empty() {
            return Err("accepting images requires a cluster key; start verwalter with --cluster-key".into());
        }
        let limits = Limits {
            connections: 64,
            body: REQUEST,
            body_time: 60_000,
            ..Limits::default()
        };
        let mut server = Server::new(&poller, SERVER, limits);
        let address = settings.address;
        server.listen(address).map_err(|e| format!("{address}: {e}"))?;
        server.carry_bulk().map_err(text)?;
        let dir = settings.storage.join("carry");
        Ok(Carrier {
            stock: Stock::open(&dir)?,
            installer: Installer::open(&dir.join("installed.json")),
            keeping: Keeping::open(&dir.join("good.json")),
            revocations: Revocations::open(&dir.join("revoked.json")),
            persistent: PersistentConfigs::new(),
            scheduled: Scheduled::new(&settings.schedule),
            settings,
            clock: Clock::default(),
            client: Client::new(&poller, CLIENT),
            poller,
            server,
            lines,
            keys,
            rules,
            rules_error: None,
            orders: Orders::default(),
            exchange: Exchange::new(u64::from_ne_bytes(random::bytes().map_err(text)?)),
            questions: BTreeMap::new(),
            uploads: entry::Uploads::default(),
            refusals: BTreeMap::new(),
            sending: Vec::new(),
            sent: Pace::default(),
            received: Pace::default(),
            is_changed: true,
            said: None,
        })
    }

    fn run(&mut self) -> Result<(), String> {
        let mut events = Events::new();
        // The next time at which `tick` must run even if no event occurs.
        let mut due = None;
        let mut rest_at = None;
        loop {
            let behind = (!self.lines.flush()).then(|| self.clock.read().steady + AGAIN);
            let deadlines = [
                due,
                rest_at,
                behind,
                self.server.deadline(),
                self.client.deadline(),
            ];
            let waited = self
                .poller
                .wait(&mut events, deadlines.into_iter().flatten().min());
            waited.map_err(|e| format!("epoll: {e}"))?;
            if events.iter().any(|event| event.token == VERWALTER) {
                match self.lines.last() {
                    Ok(Some(orders)) => self.obey(orders),
                    Ok(None) => {}
                    // The daemon has exited. After a restart, it spawns a new distribution process.
                    Err(_) => return Ok(()),
                }
            }
            // Wait for the daemon's first message, because the needed images are unknown until then.
            if self.orders == Orders::default() {
                continue;
            }
            let now = self.clock.read();
            // Most iterations only transfer part of a request or response, and do not need a `tick`.
            if self.converse(&events, now) || self.is_changed || due.is_some_and(|at| at <= now.steady) {
                (due, rest_at) = (self.think(now), Some(now.steady + REST));
            } else if rest_at.take_if(|at| *at <= now.steady).is_some() {
                self.stock.layouts.forget();
                // If this fails, the process simply keeps the memory.
                let _ = memory::give_back();
            }
        }
    }

    fn obey(&mut self, orders: Orders) {
        if orders.needed != self.orders.needed {
            self.stock.versions.reconsider();
        }
        for machine in orders.silent.difference(&self.orders.silent) {
            self.exchange.probe(machine);
        }
        self.orders = orders;
        self.exchange.meet(&self.orders.machines);
        self.renew();
        self.is_changed = true;
    }

    /// Reloads the rules and the cluster keys. After an error, the previous ones stay active.
    fn renew(&mut self) {
        self.rules_error = self.keys.renew().err();
        let rules = Rules::read(&self.settings).unwrap_or_else(|why| {
            self.rules_error = Some(why);
            None
        });
        let rules = rules.unwrap_or_else(|| self.rules.with_current_keys(&self.settings));
        if rules != self.rules {
            self.revocations.update(self.rules.grants(), &rules.grants());
            (self.rules, self.is_changed) = (rules, true);
            self.refusals.clear();
            self.stock.versions.reconsider();
            self.exchange.meet(&self.orders.machines);
        }
    }

    /// Processes completed responses and incoming requests. Returns whether there were any.
    fn converse(&mut self, events: &Events, now: Now) -> bool {
        let mut has_happened = false;
        self.client.turn(events);
        while let Some((id, answer)) = self.client.result() {
            questions::answered(self, id, answer, now);
            has_happened = true;
        }
        self.server.turn(events);
        while let Some((id, event)) = self.server.event() {
            if let http::Event::Request(request) = event {
                answers::answer(self, id, &request, now);
                has_happened = true;
            }
        }
        has_happened
    }

    /// Recomputes which images this node should store.
    fn settle(&mut self, now: Now) {
        self.is_changed = false;
        self.stock.settle(&self.rules, &self.orders, now);
    }

    /// Advances downloads, retention and configuration installation, then sends requests and reports.
    ///
    /// Returns the time at which it must be called again.
    fn think(&mut self, now: Now) -> Option<u64> {
        let is_due = |at: Option<u64>| at.is_some_and(|at| at <= now.steady);
        let is_changed = self.is_changed || self.stock.is_due(now.steady) || is_due(self.keeping.deadline());
        if is_changed {
            self.settle(now);
        }
        let runs = reports::runs(self);
        if is_changed {
            self.keeping.watch(&self.stock, &runs, now.steady);
            // Update the retention lists before an image gets its final name, because an operator may run
            // `lithos_clean` at any time.
            self.is_changed |= self
                .keeping
                .turn(&self.stock, &self.rules, &self.scheduled, now.steady);
        }
        let (has_more, has_finished) = self.stock.work(now.steady);
        self.is_changed |= has_finished;
        if is_changed || has_finished {
            volumes::update(&mut self.persistent, &self.stock);
        }
        if !self.exchange.awaits_versions() && self.installer.turn(&self.stock, &self.rules, now.steady) {
            self.renew();
            self.is_changed = true;
        }
        // Read the clock again, because the disk operations above can be slow.
        let now = self.clock.read();
        let news = reports::news(self, runs, now);
        self.exchange.set_ours(news);
        self.exchange.pause(now.steady + self.received.pause(now.steady));
        for ask in self.exchange.next(&self.stock, now.steady) {
            questions::ask(self, ask, now);
        }
        let known = Some(reports::known(self));
        // Delay the first report until every peer has been contacted. Until then, the daemon's report from
        // the previous distribution process is more accurate.
        let is_early = self.said.is_none() && self.exchange.unheard().next().is_some();
        if known != self.said && !is_early {
            self.lines.send(&known);
            self.said = known;
        }
        let times = [
            (has_more || self.is_changed).then_some(now.steady),
            self.exchange.deadline(),
            self.stock.deadline(),
            self.keeping.deadline(),
            self.installer.deadline().filter(|at| *at > now.steady),
        ];
        times.into_iter().flatten().min()
    }
}
