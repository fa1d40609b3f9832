//! The in-memory state of the cantal agent, from which API requests are served.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::monitoring::ConfigLoadStatus;
use cluster::{AuthChallengeIssuer, ClockReading, ClusterKeyring};
use common::daemon::usage::CpuMemoryIoMonitor;
use common::metrics::values::MetricValue;
use sys::random;
use sys::time::MonotonicTime;

use crate::alerts::AlertManager;
use crate::alerts::built_in::ScanResultsForAlerts;
use crate::carbon::CarbonExporter;
use crate::events::{MonitoringEvent, MonitoringEventLog};
use crate::gossip::GossipStateMachine;
use crate::history::MetricHistory;
use crate::scan::MetricScanner;
use crate::storage::MonitoringAgentStorage;

/// The state of the cantal agent: metrics, history, alerts and cluster membership.
pub struct MonitoringAgentState {
    /// Two names of this node: the host name according to the kernel, and the name under which web browsers
    /// reach the node.
    pub names: [String; 2],
    /// All host names under which browsers may access this agent.
    pub allowed_host_names: Vec<String>,
    /// Start time of the agent.
    pub started: MonotonicTime,
    /// Cluster membership, or `None` if the agent is not in a cluster.
    pub gossip: Option<GossipStateMachine>,
    /// Shared secret keys of the cluster.
    pub keys: ClusterKeyring,
    /// Issues the single-use challenges with which clients authenticate state-changing requests.
    pub challenges: AuthChallengeIssuer,
    /// Exporter that sends metrics to Carbon (Graphite) servers.
    pub carbon: CarbonExporter,
    /// Collector of node, process and application metrics.
    pub scan: MetricScanner,
    /// Time series of the collected metrics.
    pub history: MetricHistory,
    /// Duration of the last scan.
    pub scan_duration: Duration,
    /// On-disk storage for the history, if enabled.
    pub storage: Option<MonitoringAgentStorage>,
    pub alerts: AlertManager,
    pub config: ConfigLoadStatus,
    /// Log of recent events.
    pub events: MonitoringEventLog,
    /// Resource usage of the agent itself.
    pub usage: CpuMemoryIoMonitor,
}

impl MonitoringAgentState {
    /// Returns the ID of this node in the cluster, or the host name if the agent is not in a cluster.
    pub fn id(&self) -> String {
        self.gossip.as_ref().map_or_else(
            || self.names[0].clone(),
            |gossip| gossip.identity().id.to_string(),
        )
    }

    /// Evaluates the alerts after a scan. Returns the resulting node and alert events.
    pub fn evaluate_alerts(&mut self, now: ClockReading) -> Vec<MonitoringEvent> {
        let changes = self
            .gossip
            .as_mut()
            .map(|gossip| gossip.take_status_changes(now))
            .unwrap_or_default();
        let gossip = self.gossip.as_ref();
        self.alerts.handle_peer_changes(
            &changes,
            || gossip.is_some_and(|gossip| gossip.is_notifier(now)),
            now,
        );
        let facts = ScanResultsForAlerts {
            history: &self.history,
            disks: self.scan.disks(),
            degraded_arrays: self.scan.degraded_arrays(),
            clock_offset_ms: gossip.and_then(|gossip| gossip.clock_offset(now)),
            process_exists: &|pid| self.scan.has_process(pid),
            is_lithos_running: &|| {
                self.scan
                    .processes()
                    .any(|process| process.name == "lithos_tree" && process.state != 'Z')
            },
        };
        let node_events = changes
            .iter()
            .map(|(name, change)| MonitoringEvent::node_status(now.wall, name, *change));
        let events = node_events.chain(self.alerts.tick(&facts, now)).collect();
        self.record_alerts(now);
        self.queue_alerts_for_saving(now);
        events
    }

    /// If it is time to send the silences to a peer, returns a random peer's address and the request body.
    pub fn next_silence_sync(&mut self, now: ClockReading) -> Option<(SocketAddr, Vec<u8>)> {
        let list = self.alerts.silences.list_for_sync(now.monotonic)?;
        let peers = self.fan_out_targets(now);
        let index = usize::from_ne_bytes(random::bytes().ok()?).checked_rem(peers.len())?;
        Some((peers.get(index)?.address, list.to_json()))
    }

    /// Passes the alerts and silences to the storage if they have changed.
    pub fn queue_alerts_for_saving(&mut self, now: ClockReading) {
        if let Some(storage) = &mut self.storage {
            storage.update_events(self.events.revision(), || self.events.to_saved_json());
            storage.update_alerts(self.alerts.revision(), || self.alerts.to_saved_json(now));
            let silences = &self.alerts.silences;
            storage.update_silences(silences.change_count, || silences.to_list().to_json());
        }
    }

    /// Records the number of firing alerts and the most severe alert as metrics. A single cluster-wide metric
    /// query can then find all unhealthy nodes.
    fn record_alerts(&mut self, now: ClockReading) {
        let firing = || self.alerts.local_alerts().filter(|alert| alert.is_firing);
        let count = MetricValue::Integer(firing().count() as i64);
        self.history
            .record(&[("group", "cantal"), ("metric", "alerts")], count);
        let worst = match firing().min_by_key(|alert| (Reverse(alert.severity), alert.since)) {
            Some(alert) => MetricValue::State(
                now.to_wall_time(alert.since).as_millis(),
                format!("{}: {}", alert.severity.as_str(), alert.headline()),
            ),
            None => MetricValue::State(0, String::new()),
        };
        self.history.record(&[("state", "cantal.alert")], worst);
    }

    /// Records the agent's own metrics as part of the current scan.
    pub fn record_agent_metrics(&mut self, now: ClockReading) {
        let (peers, stale) = self
            .gossip
            .as_ref()
            .map_or((0, 0), |gossip| gossip.peer_counts(now));
        let metrics = [
            ("scan_duration", self.scan_duration.as_millis() as usize),
            ("series", self.history.count()),
            ("history_bytes", self.history.total_bytes()),
            ("num_peers", peers),
            ("num_stale", stale),
        ];
        for (metric, value) in metrics {
            let value = MetricValue::Integer(i64::try_from(value).unwrap_or(i64::MAX));
            self.history
                .record(&[("group", "cantal"), ("metric", metric)], value);
        }
    }
}
