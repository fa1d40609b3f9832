//! Alerting. [`built_in`] checks for problems that can occur on any node, [`rules`] evaluates the rules in
//! `alerts.yaml`, [`routing`] decides which notifications to send, and [`notifier`] delivers them.
//!
//! | alert state | condition | result |
//! |---|---|---|
//! | inactive | true | the alert becomes pending |
//! | inactive or pending | true for long enough | the alert fires |
//! | pending | false | the alert is dropped |
//! | firing | false for long enough | the alert is resolved |
//!
//! An alert about an application's metric is not resolved when the application's process exits. The alert
//! keeps firing for one day, or until another process reports a healthy value for the same metric.

pub mod built_in;
pub mod config;
mod heartbeat;
mod notifier;
mod oom;
mod outages;
mod owner;
mod persistence;
mod routing;
mod rules;
pub mod silences;
#[cfg(test)]
mod simulated_day;
#[cfg(test)]
mod tests;
mod unreachable_nodes;
mod webhook;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::ClockReading;
use cluster::monitoring::WEBHOOK_FILE_NAME;
use cluster::status_errors::{ReportedStatusError, StatusErrorKind};
use serde_derive::{Deserialize, Serialize};
use sys::time::MonotonicTime;

use crate::events::MonitoringEvent;
use crate::gossip::PeerStatusChange;
use crate::history::{MetricHistory, TimeSeriesKey};
use crate::query::MetricSampleValue;
use built_in::{BuiltInAlertChecks, ScanResultsForAlerts};
use config::{AlertSeverity, AlertsConfig};
use heartbeat::HeartbeatSender;
use notifier::AlertNotifier;
pub use notifier::{AlertReceiverStatus, TestAlertStatus};
pub use rules::UnmatchedAlertRule;
use silences::SilenceStore;
use unreachable_nodes::UnreachableNodeAlerts;

/// Interval between evaluations of the rules in `alerts.yaml`. Each evaluation iterates over all series.
const RULE_EVALUATION_INTERVAL: Duration = Duration::from_secs(10);
/// Time for which an alert keeps firing after the program that caused it has exited.
const EXITED_PROGRAM_RETENTION: Duration = Duration::from_secs(86_400);

/// The rule name and series key that identify an alert on one node.
type AlertId = (String, TimeSeriesKey);

/// A problem detected by an alert rule or a built-in check.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MonitoringAlert {
    /// Name of the rule that raised the alert.
    pub rule: String,
    /// Labels that identify the affected series, disk, service or node.
    pub key: TimeSeriesKey,
    pub severity: AlertSeverity,
    /// The measured value. Depending on the rule, this is an absolute value, a rate per second or a
    /// percentage.
    #[serde(deserialize_with = "null_as_nan")]
    pub value: f64,
    /// A human-readable description of the problem.
    pub text: String,
    /// True if the alert comes from a built-in check and not from a rule in `alerts.yaml`.
    pub is_built_in: bool,
    /// True if this alert was raised because no time series matches its rule. In that case, `key` holds the
    /// labels that the rule searches for.
    pub is_missing: bool,
    /// True if the alert is firing, and false if it is pending or resolved.
    #[serde(rename = "is_on")]
    pub is_firing: bool,
    /// Time at which the condition became true.
    #[serde(skip)]
    pub since: MonotonicTime,
    /// Time at which the condition was last true.
    #[serde(skip)]
    last_seen: MonotonicTime,
    /// Time for which the condition must be true before the alert fires.
    #[serde(skip)]
    fire_after: Duration,
    #[serde(skip)]
    resolve_after: Duration,
    /// For an alert about an application's metric, the series key without the `pid` label. This key stays the
    /// same when the application restarts. The alert is resolved only after a process reports the metric
    /// again.
    #[serde(skip)]
    program_key: Option<TimeSeriesKey>,
    /// The waits of the application's instances when the alert fired. They are appended to `text`.
    #[serde(skip)]
    states: Option<String>,
}

/// JSON has only null for a number that is not finite.
fn null_as_nan<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    serde::Deserialize::deserialize(deserializer).map(MetricSampleValue::to_f64)
}

impl MonitoringAlert {
    fn new(
        rule: &str,
        key: TimeSeriesKey,
        severity: AlertSeverity,
        value: f64,
        text: String,
    ) -> MonitoringAlert {
        MonitoringAlert {
            rule: rule.into(),
            key,
            severity,
            value,
            text,
            is_built_in: false,
            is_missing: false,
            is_firing: false,
            since: MonotonicTime::ZERO,
            last_seen: MonotonicTime::ZERO,
            fire_after: Duration::ZERO,
            resolve_after: Duration::ZERO,
            program_key: None,
            states: None,
        }
    }

    fn id(&self) -> AlertId {
        (self.rule.clone(), self.key.clone())
    }

    /// Returns whether the label `name` has `value`. The rule name counts as the label `rule`.
    pub fn has_label(&self, name: &str, value: &str) -> bool {
        match name {
            "rule" => self.rule == value,
            name => {
                let derived = self.owner().and_then(|owner| owner.get(name));
                self.key.get(name) == Some(value) || derived == Some(value)
            }
        }
    }

    pub fn is_about_unreachable_node(&self) -> bool {
        self.is_built_in && self.rule == built_in::NODE_UNREACHABLE
    }

    /// Returns a description of the problem that can be read on its own. For an alert from a user-defined
    /// rule, the description starts with the rule name.
    pub fn headline(&self) -> String {
        if self.is_built_in {
            self.text.clone()
        } else {
            format!("{}: {}", self.rule, self.text)
        }
    }

    /// Returns the "firing" or "resolved" message for the log and the notification command.
    fn status_message(&self) -> String {
        if self.is_firing {
            format!("alert {} is firing: {}", self.rule, self.text)
        } else {
            format!(
                "alert {} is resolved: {}",
                self.rule,
                rules::format_labels(&self.key)
            )
        }
    }
}

/// The result of one evaluation of the alert rules or built-in checks.
#[derive(Debug, Default)]
struct AlertEvaluationResult {
    triggered: Vec<MonitoringAlert>,
    /// The application metrics that the rules examined, whether or not they triggered an alert. Each element
    /// holds the rule name and the series key without its `pid` label.
    reported: BTreeSet<(String, TimeSeriesKey)>,
}

/// The pending and firing alerts, indexed by rule name and series key.
#[derive(Debug, Default)]
struct ActiveAlerts(BTreeMap<AlertId, MonitoringAlert>);

impl ActiveAlerts {
    /// Updates the active alerts from the result of a rule evaluation. Returns the alerts that fired,
    /// increased in severity or were resolved.
    ///
    /// `is_enabled` returns true if the configuration still enables an alert.
    fn update(
        &mut self,
        evaluation: AlertEvaluationResult,
        is_enabled: impl Fn(&MonitoringAlert) -> bool,
        states: &BTreeMap<String, String>,
        now: MonotonicTime,
    ) -> Vec<MonitoringAlert> {
        let AlertEvaluationResult {
            triggered,
            mut reported,
        } = evaluation;
        let (mut previous_alerts, mut changes) = (std::mem::take(&mut self.0), Vec::new());
        for mut alert in triggered.into_iter().filter(&is_enabled) {
            let id = alert.id();
            let former = previous_alerts.remove(&id);
            (alert.since, alert.last_seen) = (former.as_ref().map_or(now, |former| former.since), now);
            let former = former.filter(|former| former.is_firing);
            let notified_severity = former.as_ref().map(|former| former.severity);
            alert.is_firing =
                notified_severity.is_some() || now.duration_since(alert.since) >= alert.fire_after;
            alert.states = match former {
                Some(former) => former.states,
                None if alert.is_firing => alert
                    .owner()
                    .and_then(|owner| states.get(owner.application))
                    .cloned(),
                None => None,
            };
            if let Some(states) = &alert.states {
                alert.text = format!("{}. At the time of the alert: {states}", alert.text);
            }
            // Never lower the severity of a built-in alert. A value that flaps around the critical threshold
            // then causes only one notification.
            if alert.is_built_in {
                alert.severity = alert.severity.max(notified_severity.unwrap_or(alert.severity));
            }
            if alert.is_firing && notified_severity < Some(alert.severity) {
                changes.push(alert.clone());
            }
            self.0.insert(id, alert);
        }
        for (id, alert) in previous_alerts.into_iter().filter(|(_, alert)| alert.is_firing) {
            // If several processes of the same application raised this alert and then exited, keep only one
            // of their alerts.
            let program = alert.program_key.clone();
            let is_unreported = program.is_some_and(|program| reported.insert((alert.rule.clone(), program)));
            let retention = if is_unreported {
                EXITED_PROGRAM_RETENTION
            } else {
                alert.resolve_after
            };
            if is_enabled(&alert) && now < alert.last_seen + retention {
                self.0.insert(id, alert);
            } else {
                changes.push(MonitoringAlert {
                    is_firing: false,
                    ..alert
                });
            }
        }
        changes
    }
}

/// Evaluates the built-in checks and the configured rules, tracks active alerts and triggers notifications.
#[derive(Debug, Default)]
pub struct AlertManager {
    /// The host name of this node, and its name in the cluster.
    node_names: [String; 2],
    webhook_file: PathBuf,
    pub silences: SilenceStore,
    /// The firing alerts for which this node has queued a notification, with the severity that was sent.
    notified: BTreeMap<AlertId, AlertSeverity>,
    /// The time of each of these notifications, or of the start of the agent if that was later.
    notified_at: BTreeMap<AlertId, MonotonicTime>,
    /// The resolved alerts whose notification waits for the end of their outage. A restart of the agent drops them.
    delayed_resolutions: Vec<MonitoringAlert>,
    heartbeat: HeartbeatSender,
    config: AlertsConfig,
    /// True if the last attempt to load `alerts.yaml` failed.
    config_load_failed: bool,
    built_in: BuiltInAlertChecks,
    /// The current waits of the troubled applications, from verwalter.
    states: BTreeMap<String, String>,
    built_in_alerts: ActiveAlerts,
    rule_alerts: ActiveAlerts,
    unreachable_nodes: UnreachableNodeAlerts,
    notifier: AlertNotifier,
    /// Monotonic time of the next rule evaluation. Zero means that the rules have just been loaded.
    next_evaluation: MonotonicTime,
    /// Number of state changes of the alerts about this node. A change is counted when an alert fires,
    /// increases in severity, is sent or is resolved.
    change_count: u64,
    /// Warnings that have not been logged yet.
    warnings: Vec<String>,
}

impl AlertManager {
    pub fn new(node_names: [String; 2]) -> AlertManager {
        AlertManager {
            node_names,
            ..AlertManager::default()
        }
    }

    /// Loads `alerts.yaml` from `dir`. If the file is invalid, keeps the previous rules and returns a warning
    /// for the log.
    pub fn load(&mut self, dir: &Path) -> Option<String> {
        self.next_evaluation = MonotonicTime::ZERO;
        self.webhook_file = dir.join(WEBHOOK_FILE_NAME);
        self.heartbeat.configure(dir);
        let loaded = config::load(dir);
        self.config_load_failed = loaded.is_err();
        match loaded {
            Ok(config) => self.config = config,
            Err(reason) => return Some(format!("{reason}; {} alert rules are active", self.rule_count())),
        }
        None
    }

    /// Returns the number of rules loaded from `alerts.yaml`.
    pub fn rule_count(&self) -> usize {
        self.config.rules.len()
    }

    /// Returns whether `name` is a built-in alert or a rule in `alerts.yaml`.
    pub fn has_rule(&self, name: &str) -> bool {
        built_in::RULE_NAMES.contains(&name) || self.config.rules.contains_key(name)
    }

    /// Replaces the errors that verwalter has reported.
    pub fn set_verwalter_errors(&mut self, mut errors: Vec<ReportedStatusError>, now: MonotonicTime) {
        let states = errors.extract_if(.., |error| error.kind == StatusErrorKind::States);
        self.states = states.map(|entry| (entry.subject, entry.text)).collect();
        errors.retain(|error| {
            error.kind != StatusErrorKind::StillRolledBack
                || self
                    .built_in_alerts
                    .0
                    .contains_key(&built_in::verwalter_error_alert(error).id())
        });
        (
            self.built_in.verwalter_errors,
            self.built_in.verwalter_reported_at,
        ) = (errors, now);
    }

    /// Returns the rules that match no series in `history`.
    pub fn unmatched_rules(&self, history: &MetricHistory) -> Vec<UnmatchedAlertRule> {
        rules::unmatched(&self.config.rules, history)
    }

    /// Iterates over all pending and firing alerts, including the alerts about unreachable nodes.
    pub fn iter(&self) -> impl Iterator<Item = &MonitoringAlert> {
        let node_alerts = self
            .unreachable_nodes
            .iter()
            .filter(|alert| self.config.is_enabled(alert));
        node_alerts.chain(self.local_alerts())
    }

    /// Iterates over the pending and firing alerts about this node.
    pub fn local_alerts(&self) -> impl Iterator<Item = &MonitoringAlert> {
        self.built_in_alerts.0.values().chain(self.rule_alerts.0.values())
    }

    /// Updates the alerts about unreachable nodes from changes in peer status.
    ///
    /// `is_notifier` returns true if this node is responsible for sending cluster-wide notifications.
    pub fn handle_peer_changes(
        &mut self,
        changes: &[(String, PeerStatusChange)],
        is_notifier: impl Fn() -> bool,
        now: ClockReading,
    ) {
        for alert in self.unreachable_nodes.update(changes, is_notifier, now.monotonic) {
            if !alert.is_firing {
                self.notify_resolved(alert, now);
            }
        }
    }

    /// Removes the "node is unreachable" alert for the node `name`, if that alert was restored from disk when
    /// the agent started. Returns false if there is no such alert.
    pub fn forget_node(&mut self, name: &str) -> bool {
        self.unreachable_nodes.forget(name)
    }

    /// Evaluates the alerts after a scan and starts their deliveries. Returns an event for each alert
    /// that fired or was resolved.
    pub fn tick(&mut self, inputs: &ScanResultsForAlerts<'_>, now: ClockReading) -> Vec<MonitoringEvent> {
        let mut events = Vec::new();
        for alert in self.evaluate(inputs, now) {
            self.change_count += 1;
            events.push(MonitoringEvent {
                time: now.wall,
                subject: alert.rule.clone(),
                is_problem: alert.is_firing,
                text: alert.status_message(),
            });
            if !alert.is_firing {
                self.notify_resolved(alert, now);
            }
        }
        self.silences.remove_expired(now.wall);
        self.notify_firing(now);
        let (warnings, has_webhook_result) = self.notifier.tick(now.monotonic);
        self.warnings.extend(warnings);
        self.warnings
            .extend(self.heartbeat.tick(&self.node_names[1], now.monotonic));
        self.change_count += u64::from(has_webhook_result);
        events
    }

    /// Removes and returns the warnings that have not been logged yet.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Runs the built-in checks, and the configured rules if they are due. Returns the alerts that fired or
    /// were resolved.
    fn evaluate(&mut self, inputs: &ScanResultsForAlerts<'_>, now: ClockReading) -> Vec<MonitoringAlert> {
        let config = &self.config;
        let is_enabled = |alert: &MonitoringAlert| config.is_enabled(alert);
        let mut evaluation = self.built_in.evaluate(inputs, now);
        evaluation.triggered.extend(
            self.config_load_failed
                .then(|| built_in::rules_load_failed_alert(config.rules.len())),
        );
        if self.notifier.has_errors() {
            let receivers = self.receiver_statuses().into_iter();
            evaluation
                .triggered
                .extend(receivers.filter_map(built_in::delivery_failed_alert));
        }
        let mut changes = self
            .built_in_alerts
            .update(evaluation, is_enabled, &self.states, now.monotonic);
        if now.monotonic < self.next_evaluation {
            return changes;
        }
        if self.next_evaluation == MonotonicTime::ZERO {
            let line = |unmatched_rule: UnmatchedAlertRule| {
                format!(
                    "{}: rule {}: {}",
                    config::FILE_NAME,
                    unmatched_rule.rule,
                    unmatched_rule.text
                )
            };
            let unmatched = rules::unmatched(&config.rules, inputs.history);
            self.warnings.extend(unmatched.into_iter().map(line));
        }
        self.next_evaluation = now.monotonic + RULE_EVALUATION_INTERVAL;
        let evaluation = if config.rules.is_empty() {
            AlertEvaluationResult::default()
        } else {
            rules::evaluate(&config.rules, inputs.history, now)
        };
        changes.extend(
            self.rule_alerts
                .update(evaluation, is_enabled, &self.states, now.monotonic),
        );
        changes
    }
}

/// Formats `value` with four significant digits, or as an integer if its magnitude is at least 1000.
fn format_rounded(value: f64) -> String {
    let text = format!("{value:.3e}");
    if value.abs() < 1000.0 {
        text.parse().unwrap_or(value).to_string()
    } else {
        format!("{value:.0}")
    }
}
