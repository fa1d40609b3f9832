//! Saves firing alerts as JSON, so that they survive a restart of the agent. The restarted agent does not
//! repeat their "firing" notifications, but still sends the "resolved" notifications.
//!
//! `disk-read-only`, `lithos-down`, `notification-failed` and the NTP alert are not saved. The restarted agent sends
//! the undelivered alerts that are still firing, and drops the other undelivered notifications.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::ClockReading;
use serde_derive::{Deserialize, Serialize};
use sys::time::{UnixTime, millis};

use super::built_in::is_detectable_after_restart;
use super::config::AlertSeverity;
use super::{AlertManager, MonitoringAlert};
use crate::history::TimeSeriesKey;

/// Time after a restart during which restored alerts are not resolved. The agent needs several scans to
/// detect the problems again.
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(30);

type SavedAlertLabels = BTreeMap<String, String>;

#[derive(Serialize, Deserialize)]
struct SavedAlert {
    rule: String,
    key: SavedAlertLabels,
    severity: AlertSeverity,
    /// `None` stands for infinity, which JSON cannot represent.
    value: Option<f64>,
    text: String,
    is_built_in: bool,
    is_missing: bool,
    since: UnixTime,
    #[serde(rename = "calm")]
    resolve_after_ms: u64,
    program: Option<SavedAlertLabels>,
    /// For an alert about an unreachable node, true if the local node is responsible for the notification. `None` for all
    /// other alerts.
    #[serde(rename = "is_told")]
    is_notified: Option<bool>,
    /// True if the notification was not sent, because of a silence, a missing receiver or a failing webhook.
    #[serde(default)]
    is_unsent: bool,
    states: Option<String>,
}

fn to_labels(key: &TimeSeriesKey) -> SavedAlertLabels {
    key.pairs()
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

fn to_key(labels: &SavedAlertLabels) -> TimeSeriesKey {
    let pairs = labels.iter().map(|(name, value)| (&**name, &**value));
    TimeSeriesKey::new(&pairs.collect::<Vec<_>>())
}

impl AlertManager {
    /// Serializes the firing alerts as JSON for `restore`.
    pub fn to_saved_json(&self, now: ClockReading) -> Vec<u8> {
        let local = self
            .local_alerts()
            .filter(|alert| alert.is_firing && is_detectable_after_restart(alert))
            .map(|alert| (alert, None));
        let node_alerts = self
            .unreachable_nodes
            .iter_with_notified()
            .map(|(alert, is_notified)| (alert, Some(is_notified)));
        let awaiting_webhook = self.notifier.awaiting_webhook();
        let to_saved = |(alert, is_notified): (&MonitoringAlert, _)| SavedAlert {
            rule: alert.rule.clone(),
            key: to_labels(&alert.key),
            severity: alert.severity,
            value: Some(alert.value),
            text: alert.text.clone(),
            is_built_in: alert.is_built_in,
            is_missing: alert.is_missing,
            since: now.to_wall_time(alert.since),
            resolve_after_ms: millis(alert.resolve_after),
            program: alert.program_key.as_ref().map(to_labels),
            states: alert.states.clone(),
            is_notified,
            is_unsent: self.notified.get(&alert.id()) < Some(&alert.severity)
                || awaiting_webhook.contains(&alert.id()),
        };
        serde_json::to_vec(&local.chain(node_alerts).map(to_saved).collect::<Vec<_>>()).unwrap_or_default()
    }

    /// Restores the saved silences. Invalid JSON is ignored.
    pub fn restore_silences(&mut self, text: &[u8], now: ClockReading) {
        let _ = self
            .silences
            .merge_all(serde_json::from_slice(text).unwrap_or_default(), now.wall);
    }

    /// Returns a counter that increases whenever the alerts need to be saved again.
    pub fn revision(&self) -> u64 {
        self.change_count + self.unreachable_nodes.change_count
    }

    /// Restores saved alerts. Call this before the first evaluation. Invalid JSON is ignored.
    pub fn restore(&mut self, text: &[u8], now: ClockReading) {
        for saved in serde_json::from_slice::<Vec<SavedAlert>>(text).unwrap_or_default() {
            let (age, value) = (
                now.wall.duration_since(saved.since),
                saved.value.unwrap_or(f64::INFINITY),
            );
            let alert = MonitoringAlert {
                is_built_in: saved.is_built_in,
                is_missing: saved.is_missing,
                is_firing: true,
                since: now.monotonic - age,
                last_seen: now.monotonic + RESTART_GRACE_PERIOD,
                resolve_after: Duration::from_millis(saved.resolve_after_ms),
                states: saved.states,
                program_key: saved.program.as_ref().map(to_key),
                ..MonitoringAlert::new(&saved.rule, to_key(&saved.key), saved.severity, value, saved.text)
            };
            if !saved.is_unsent {
                self.notified.insert(alert.id(), alert.severity);
                self.notified_at.insert(alert.id(), now.monotonic);
            }
            let active = match saved.is_notified {
                Some(is_notified) => {
                    self.unreachable_nodes
                        .restore(alert, is_notified, age, now.monotonic);
                    continue;
                }
                None if alert.is_built_in => &mut self.built_in_alerts,
                None => &mut self.rule_alerts,
            };
            active.0.insert((saved.rule, alert.key.clone()), alert);
        }
    }
}
