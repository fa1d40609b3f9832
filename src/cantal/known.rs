//! What the agent knows, which requests are answered from.

use std::cmp::Reverse;

use super::alerts::built_in::Facts;
use super::alerts::Alerts;
use super::carbon::Carbon;
use super::events::{Event, Events};
use super::gossip::Gossip;
use super::history::History;
use super::scan::Scan;
use super::storage::Storage;
use crate::cluster::{Challenges, Keys, Now};
use crate::daemon::usage::Usage;
use crate::metrics::values::Value;

/// Everything that is measured, remembered and heard from others.
pub struct Known {
    /// Names of this machine: of the kernel, and for browsers.
    pub names: [String; 2],
    /// All by which browsers may ask for it.
    pub all_names: Vec<String>,
    /// When the agent began, by the steady clock.
    pub started: u64,
    /// The cluster, if there is one.
    pub gossip: Option<Gossip>,
    /// Secrets of the cluster.
    pub keys: Keys,
    /// For requests that change something.
    pub challenges: Challenges,
    /// The carbon servers that get the numbers.
    pub carbon: Carbon,
    /// What is measured.
    pub scan: Scan,
    /// What was measured.
    pub history: History,
    /// How long the last scan took, milliseconds.
    pub scan_duration: u64,
    /// Where the history is kept, if it is.
    pub storage: Option<Storage>,
    /// What is wrong.
    pub alerts: Alerts,
    /// What has happened.
    pub events: Events,
    /// What the agent takes.
    pub usage: Usage,
}

impl Known {
    /// Identity in the cluster; without one the name has to do.
    pub fn id(&self) -> String {
        self.gossip
            .as_ref()
            .map_or_else(|| self.names[0].clone(), |gossip| gossip.me().id.to_string())
    }

    /// Looks for what is wrong, after a scan. Returns what has happened.
    pub fn watch(&mut self, now: Now) -> Vec<Event> {
        let changes = self
            .gossip
            .as_mut()
            .map(|gossip| gossip.changes(now))
            .unwrap_or_default();
        let gossip = self.gossip.as_ref();
        self.alerts.hear(
            &changes,
            || gossip.is_some_and(|gossip| gossip.speaks_for_all(now)),
            now,
        );
        let facts = Facts {
            history: &self.history,
            disks: self.scan.disks(),
            degraded: self.scan.degraded(),
            clock: gossip.and_then(|gossip| gossip.clock_error(now)),
            runs: &|pid| self.scan.has_process(pid),
            is_lithos_running: &|| {
                self.scan
                    .processes()
                    .any(|process| process.name == "lithos_tree" && process.state != 'Z')
            },
        };
        let machines = changes
            .iter()
            .map(|(name, change)| Event::machine(now.wall, name, *change));
        let events = machines.chain(self.alerts.turn(&facts, now)).collect();
        self.record_alerts(now);
        if let Some(storage) = &mut self.storage {
            storage.keep_alerts(self.alerts.changes(), || self.alerts.saved(now));
        }
        events
    }

    /// Lets queries tell what is wrong with this machine: so one question to the cluster finds out where to look.
    fn record_alerts(&mut self, now: Now) {
        let on = || self.alerts.own().filter(|alert| alert.is_on);
        let count = Value::Integer(on().count() as i64);
        self.history
            .record(&[("group", "cantal"), ("metric", "alerts")], count);
        let worst = match on().min_by_key(|alert| (Reverse(alert.severity), alert.since)) {
            Some(alert) => Value::State(
                now.date(alert.since),
                format!("{}: {}", alert.severity.word(), alert.headline()),
            ),
            None => Value::State(0, String::new()),
        };
        self.history.record(&[("state", "cantal.alert")], worst);
    }

    /// Adds the figures of the agent itself to what was just measured.
    pub fn record_own(&mut self, now: Now) {
        let (peers, stale) = self.gossip.as_ref().map_or((0, 0), |gossip| gossip.count(now));
        let figures = [
            ("scan_duration", self.scan_duration as usize),
            ("series", self.history.count()),
            ("history_bytes", self.history.bytes() + self.history.day().bytes()),
            ("num_peers", peers),
            ("num_stale", stale),
        ];
        for (metric, value) in figures {
            let value = Value::Integer(i64::try_from(value).unwrap_or(i64::MAX));
            self.history
                .record(&[("group", "cantal"), ("metric", metric)], value);
        }
    }
}
