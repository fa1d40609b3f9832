//! The in-memory state of the cantal agent, from which API requests are served.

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

/// The state of the cantal agent: metrics, history, alerts and cluster membership.
pub struct Known {
    /// The kernel host name of this node, followed by the name that browsers use for it.
    pub names: [String; 2],
    /// All host names under which browsers may access this agent.
    pub all_names: Vec<String>,
    /// Start time of the agent, in milliseconds of the monotonic clock.
    pub started: u64,
    /// Cluster membership, or `None` if the agent is not in a cluster.
    pub gossip: Option<Gossip>,
    /// Shared secret keys of the cluster.
    pub keys: Keys,
    /// Authentication challenges for requests that modify state.
    pub challenges: Challenges,
    /// Exporter that sends metrics to Carbon (Graphite) servers.
    pub carbon: Carbon,
    /// Collector of node, process and application metrics.
    pub scan: Scan,
    /// Time series of the collected metrics.
    pub history: History,
    /// Duration of the last scan, in milliseconds.
    pub scan_duration: u64,
    /// On-disk storage for the history, if enabled.
    pub storage: Option<Storage>,
    pub alerts: Alerts,
    /// Log of recent events.
    pub events: Events,
    /// Resource usage of the agent itself.
    pub usage: Usage,
}

impl Known {
    /// Returns the ID of this node in the cluster, or the host name if the agent is not in a cluster.
    pub fn id(&self) -> String {
        self.gossip
            .as_ref()
            .map_or_else(|| self.names[0].clone(), |gossip| gossip.me().id.to_string())
    }

    /// Evaluates the alerts after a scan. Returns the resulting node and alert events.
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

    /// Records the number of firing alerts and the most severe alert as metrics, so that a single
    /// cluster-wide query finds the unhealthy nodes.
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

    /// Records the agent's own metrics as part of the current scan.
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
