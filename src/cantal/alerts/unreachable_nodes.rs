//! Alerts about unreachable nodes. When a node becomes unreachable, all remaining nodes raise the alert, but
//! only one of them notifies the operator.

use std::collections::BTreeMap;
use std::time::Duration;

use sys::time::{MonotonicTime, UnixTime};

use super::MonitoringAlert;
use super::built_in::NODE_UNREACHABLE;
use super::config::AlertSeverity;
use crate::events::MonitoringEvent;
use crate::gossip::PeerStatusChange;
use crate::history::TimeSeriesKey;

/// Time after the start of an unreachable-node alert during which this node sends the notification if it
/// becomes the cluster's notifier.
///
/// The previous notifier may have died before it sent the notification. A dead node still counts as alive for
/// up to 20 s, so its successor takes over within this window.
const NOTIFIER_FAILOVER_WINDOW: Duration = Duration::from_secs(23);

/// Lifetime of an unreachable-node alert that was restored from the previous run. It matches the time for
/// which agents keep probing an unreachable node.
const RESTORED_ALERT_LIFETIME: Duration = Duration::from_secs(2 * 86_400);

/// Tracks the alerts about unreachable nodes, and whether this node has sent their notifications.
#[derive(Debug, Default)]
pub struct UnreachableNodeAlerts {
    /// The alert for each unreachable node, by node name. The flag is true if the local node sent the
    /// notification for that alert.
    alerts: BTreeMap<String, (MonitoringAlert, bool)>,
    /// Expiry times of the alerts that were restored from the previous run, by node name.
    restored: BTreeMap<String, MonotonicTime>,
    /// A counter that is incremented on every change to the alerts.
    pub change_count: u64,
}

impl UnreachableNodeAlerts {
    pub fn iter(&self) -> impl Iterator<Item = &MonitoringAlert> {
        self.iter_with_notified().map(|(alert, _)| alert)
    }

    /// Iterates over the alerts, each with a flag that is true if this node sent the notification.
    pub fn iter_with_notified(&self) -> impl Iterator<Item = (&MonitoringAlert, bool)> {
        self.alerts
            .values()
            .map(|(alert, is_notified)| (alert, *is_notified))
    }

    /// Restores a saved alert that started `age` ago.
    pub fn restore(&mut self, alert: MonitoringAlert, is_notified: bool, age: Duration, now: MonotonicTime) {
        if let Some(name) = alert.key.get("machine").map(String::from) {
            self.restored
                .insert(name.clone(), now + RESTORED_ALERT_LIFETIME.saturating_sub(age));
            self.alerts.insert(name, (alert, is_notified));
        }
    }

    /// Removes the alert for the node `name`, if that alert was restored from disk when the agent started.
    /// Returns false if there is no such alert.
    pub fn forget(&mut self, name: &str) -> bool {
        self.change_count += 1;
        self.restored.remove(name).is_some() && self.alerts.remove(name).is_some()
    }

    /// Applies changes in peer status. Returns the firing and resolved alerts for which this node must send a
    /// notification.
    ///
    /// `is_notifier` returns true if this node is responsible for sending cluster-wide notifications.
    pub fn update(
        &mut self,
        changes: &[(String, PeerStatusChange)],
        is_notifier: impl Fn() -> bool,
        now: MonotonicTime,
    ) -> Vec<MonitoringAlert> {
        let mut notifications = Vec::new();
        let expired = self.restored.iter().find(|(_, until)| now >= **until);
        if let Some(name) = expired.map(|(name, _)| name.clone()) {
            self.forget(&name);
        }
        for (name, change) in changes {
            self.restored.remove(name);
            self.change_count +=
                u64::from(*change == PeerStatusChange::Unreachable || self.alerts.contains_key(name));
            let text = MonitoringEvent::node_status(UnixTime::ZERO, name, *change).text;
            if *change == PeerStatusChange::Unreachable {
                let key = TimeSeriesKey::new(&[("machine", name)]);
                let alert = MonitoringAlert {
                    is_built_in: true,
                    is_firing: true,
                    since: now,
                    ..MonitoringAlert::new(NODE_UNREACHABLE, key, AlertSeverity::Critical, 1.0, text)
                };
                self.alerts.entry(name.clone()).or_insert((alert, false));
            } else if let Some((alert, true)) = self.alerts.remove(name) {
                // The node that sent the "firing" notification also sends the "resolved" notification. The
                // task cannot be left to the node that is currently responsible for notifications, because
                // that may now be the recovered node itself.
                notifications.push(MonitoringAlert {
                    is_firing: false,
                    text,
                    ..alert
                });
            }
        }
        for (name, (alert, is_notified)) in &mut self.alerts {
            // Skip alerts that were restored from disk. A newly started agent has not seen any peers yet, and
            // would wrongly conclude that it is the node responsible for notifications.
            let is_new = now < alert.since + NOTIFIER_FAILOVER_WINDOW && !self.restored.contains_key(name);
            if !*is_notified && is_new && is_notifier() {
                self.change_count += 1;
                *is_notified = true;
                notifications.push(alert.clone());
            }
        }
        notifications
    }
}

#[cfg(test)]
mod tests {
    use PeerStatusChange::{Unreachable, Up};

    use super::*;

    fn notifications(
        node_alerts: &mut UnreachableNodeAlerts,
        second: u64,
        changes: &[(&str, PeerStatusChange)],
        is_notifier: bool,
    ) -> Vec<String> {
        let changes: Vec<_> = changes
            .iter()
            .map(|(name, change)| (name.to_string(), *change))
            .collect();
        let alerts = node_alerts
            .update(
                &changes,
                || is_notifier,
                MonotonicTime::from_millis(second * 1000),
            )
            .into_iter();
        alerts
            .map(|alert| format!("{} {}", alert.is_firing, alert.text))
            .collect()
    }

    #[test]
    fn node_that_reported_outage_also_reports_recovery() {
        let (first, other) = (
            &mut UnreachableNodeAlerts::default(),
            &mut UnreachableNodeAlerts::default(),
        );
        assert_eq!(
            notifications(first, 0, &[("a", Unreachable)], true),
            ["true node a is unreachable"]
        );
        assert!(
            notifications(other, 0, &[("a", Unreachable)], false).is_empty() && other.iter().count() == 1
        );
        assert!(notifications(first, 2, &[], true).is_empty());
        // Node `a` is back up and becomes the node that is responsible for notifications.
        assert_eq!(
            notifications(first, 90, &[("a", Up)], false),
            ["false node a is up"]
        );
        assert!(notifications(other, 90, &[("a", Up)], false).is_empty() && other.iter().count() == 0);
    }

    #[test]
    fn new_notifier_reports_recent_outages_but_not_old_ones() {
        let node_alerts = &mut UnreachableNodeAlerts::default();
        assert!(notifications(node_alerts, 0, &[("old", Unreachable)], false).is_empty());
        assert!(notifications(node_alerts, 100, &[("b", Unreachable)], false).is_empty());
        let both = ["true node a is unreachable", "true node b is unreachable"];
        assert_eq!(notifications(node_alerts, 106, &[("a", Unreachable)], true), both);
    }
}
