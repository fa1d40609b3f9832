//! Alerting. [`built_in`] checks for problems that can occur on any node, [`rules`] evaluates the rules in
//! `alerts.yaml`, and [`notifier`] runs the operator's notification command.
//!
//! | alert state | condition | result |
//! |---|---|---|
//! | inactive | true | the alert becomes pending |
//! | inactive or pending | true for long enough | the alert fires |
//! | pending | false | the alert is dropped |
//! | firing | false for long enough | the alert is resolved |
//!
//! An alert about a program is not resolved when the program exits. The alert keeps firing for one day, or
//! until another process reports a healthy value for the same metric.

pub mod built_in;
mod commands;
pub mod config;
mod machines;
#[cfg(test)]
mod ordinary_day;
mod rules;
mod saved;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_derive::Serialize;

use super::events::Event;
use super::gossip::Change;
use super::history::{History, Key};
use crate::cluster::Now;
use built_in::{BuiltIn, Facts};
use commands::Commands;
use config::{Config, Severity};
use machines::Machines;
pub use rules::Unmatched;

/// Interval between evaluations of the rules in `alerts.yaml`. Each evaluation iterates over all series.
const PAUSE: u64 = 10_000;
/// Time for which an alert keeps firing after the program that caused it has exited.
const KEPT: u64 = 86_400_000;

/// A problem detected by an alert rule or a built-in check.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Alert {
    /// Name of the rule that raised the alert.
    pub rule: String,
    /// Labels that identify the affected series, disk, service or node.
    pub key: Key,
    pub severity: Severity,
    /// The measured value. Depending on the rule, this is an absolute value, a rate per second or a
    /// percentage.
    pub value: f64,
    /// A human-readable description of the problem.
    pub text: String,
    /// True if the alert comes from a built-in check and not from a rule in `alerts.yaml`.
    pub is_built_in: bool,
    /// True if the alert reports that no series matches the rule. `key` then holds the labels that the rule
    /// selects.
    pub is_missing: bool,
    /// True if the alert is firing, and false if it is pending or resolved.
    pub is_on: bool,
    /// Monotonic time at which the condition became true, in milliseconds.
    #[serde(skip)]
    pub since: u64,
    /// Monotonic time at which the condition was last true, in milliseconds.
    #[serde(skip)]
    seen: u64,
    /// Time for which the condition must be true before the alert fires.
    #[serde(skip)]
    after: u64,
    #[serde(skip)]
    calm: u64,
    /// For an alert about an application, the key that a process must report again before the alert can be
    /// resolved.
    #[serde(skip)]
    program: Option<Key>,
}

impl Alert {
    fn new(rule: &str, key: Key, severity: Severity, value: f64, text: String) -> Alert {
        Alert {
            rule: rule.into(),
            key,
            severity,
            value,
            text,
            is_built_in: false,
            is_missing: false,
            is_on: false,
            since: 0,
            seen: 0,
            after: 0,
            calm: 0,
            program: None,
        }
    }

    /// Returns a self-contained description of the problem. The rule name is prepended unless the alert is
    /// built in.
    pub fn headline(&self) -> String {
        match self.is_built_in {
            true => self.text.clone(),
            false => format!("{}: {}", self.rule, self.text),
        }
    }

    /// Returns the "firing" or "resolved" message for the log and the notification command.
    fn sentence(&self) -> String {
        match self.is_on {
            true => format!("alert {} is firing: {}", self.rule, self.text),
            false => format!("alert {} is resolved: {}", self.rule, rules::names(&self.key)),
        }
    }
}

/// The result of one evaluation of the alert rules or built-in checks.
#[derive(Debug, Default)]
struct Findings {
    wrong: Vec<Alert>,
    /// The rule and program key of every value that a program reported, whether or not the value triggered an
    /// alert.
    known: BTreeSet<(String, Key)>,
}

/// The pending and firing alerts, indexed by rule name and key.
#[derive(Debug, Default)]
struct Open(BTreeMap<(String, Key), Alert>);

impl Open {
    /// Merges the result of an evaluation. Returns the alerts that fired, increased in severity or were
    /// resolved.
    ///
    /// `is_enabled` returns true if the configuration still enables an alert.
    fn update(&mut self, found: Findings, is_wanted: impl Fn(&Alert) -> bool, now: u64) -> Vec<Alert> {
        let Findings { wrong, mut known } = found;
        let (mut before, mut changes) = (std::mem::take(&mut self.0), Vec::new());
        for mut alert in wrong.into_iter().filter(&is_wanted) {
            let id = (alert.rule.clone(), alert.key.clone());
            let former = before.remove(&id);
            (alert.since, alert.seen) = (former.as_ref().map_or(now, |former| former.since), now);
            let told = former.filter(|former| former.is_on).map(|former| former.severity);
            alert.is_on = told.is_some() || now - alert.since >= alert.after;
            // Never lower the severity, so that a value that flaps around the critical threshold notifies
            // only once.
            if alert.is_built_in {
                alert.severity = alert.severity.max(told.unwrap_or(alert.severity));
            }
            if alert.is_on && told < Some(alert.severity) {
                changes.push(alert.clone());
            }
            self.0.insert(id, alert);
        }
        for (id, alert) in before.into_iter().filter(|(_, alert)| alert.is_on) {
            // If several exited processes of one program had this alert, retain only one of the alerts.
            let program = alert.program.clone();
            let is_unknown = program.is_some_and(|program| known.insert((alert.rule.clone(), program)));
            let stays = if is_unknown { KEPT } else { alert.calm };
            if is_wanted(&alert) && now < alert.seen + stays {
                self.0.insert(id, alert);
            } else {
                changes.push(Alert {
                    is_on: false,
                    ..alert
                });
            }
        }
        changes
    }
}

/// Evaluates the built-in checks and the configured rules, tracks active alerts and triggers notifications.
#[derive(Debug, Default)]
pub struct Alerts {
    config: Config,
    /// True if the last attempt to load `alerts.yaml` failed.
    is_refused: bool,
    built_in: BuiltIn,
    of_built_in: Open,
    of_rules: Open,
    machines: Machines,
    commands: Commands,
    /// Monotonic time of the next rule evaluation. Zero means that the rules have just been loaded.
    next: u64,
    /// Number of times that an alert about this node fired, increased in severity or was resolved.
    changes: u64,
    /// Warnings that have not been logged yet.
    remarks: Vec<String>,
}

impl Alerts {
    /// Loads `alerts.yaml` from `dir`. If the file is invalid, keeps the previous rules and returns a warning
    /// for the log.
    pub fn load(&mut self, folder: &Path) -> Option<String> {
        self.next = 0;
        let loaded = config::load(folder);
        self.is_refused = loaded.is_err();
        match loaded {
            Ok(config) => self.config = config,
            Err(why) => return Some(format!("{why}; {} alert rules are active", self.rules())),
        }
        None
    }

    /// Returns the number of rules loaded from `alerts.yaml`.
    pub fn rules(&self) -> usize {
        self.config.rules.len()
    }

    /// Returns the rules that match no series in `history`.
    pub fn unmatched(&self, history: &History) -> Vec<Unmatched> {
        rules::unmatched(&self.config.rules, history)
    }

    /// Iterates over all pending and firing alerts, including the alerts about unreachable nodes.
    pub fn iter(&self) -> impl Iterator<Item = &Alert> {
        let machines = self.machines.iter().filter(|alert| self.config.wants(alert));
        machines.chain(self.own())
    }

    /// Iterates over the pending and firing alerts about this node.
    pub fn own(&self) -> impl Iterator<Item = &Alert> {
        self.of_built_in.0.values().chain(self.of_rules.0.values())
    }

    /// Updates the alerts about unreachable nodes from changes in peer status.
    ///
    /// `is_notifier` returns true if this node is responsible for sending cluster-wide notifications.
    pub fn hear(&mut self, changes: &[(String, Change)], speaks: impl Fn() -> bool, now: Now) {
        for alert in self.machines.update(changes, speaks, now.steady) {
            if let Some(command) = self.config.run.as_ref().filter(|_| self.config.wants(&alert)) {
                self.commands.push(command, &alert, alert.text.clone());
            }
        }
    }

    /// Removes an unreachable-node alert that was restored from the previous run. Returns false if there is
    /// no such alert for `name`.
    pub fn forget_machine(&mut self, name: &str) -> bool {
        self.machines.forget(name)
    }

    /// Evaluates the alerts after a scan and starts notification commands. Returns an event for each alert
    /// that fired or was resolved.
    pub fn turn(&mut self, facts: &Facts<'_>, now: Now) -> Vec<Event> {
        let mut events = Vec::new();
        for alert in self.check(facts, now) {
            self.changes += 1;
            let text = alert.sentence();
            if let Some(command) = &self.config.run {
                self.commands.push(command, &alert, text.clone());
            }
            events.push(Event {
                time: now.wall,
                subject: alert.rule,
                is_wrong: alert.is_on,
                text,
            });
        }
        self.remarks.extend(self.commands.turn(now.steady));
        events
    }

    /// Removes and returns the warnings that have not been logged yet.
    pub fn remarks(&mut self) -> Vec<String> {
        std::mem::take(&mut self.remarks)
    }

    /// Runs the built-in checks, and the configured rules if they are due. Returns the alerts that fired or
    /// were resolved.
    fn check(&mut self, facts: &Facts<'_>, now: Now) -> Vec<Alert> {
        let config = &self.config;
        let is_wanted = |alert: &Alert| config.wants(alert);
        let mut found = self.built_in.find(facts, now);
        found
            .wrong
            .extend(self.is_refused.then(|| built_in::refused(config.rules.len())));
        let mut changes = self.of_built_in.update(found, is_wanted, now.steady);
        if now.steady < self.next {
            return changes;
        }
        if self.next == 0 {
            let line = |one: Unmatched| format!("{}: rule {}: {}", config::FILE, one.rule, one.text);
            let unmatched = rules::unmatched(&config.rules, facts.history);
            self.remarks.extend(unmatched.into_iter().map(line));
        }
        self.next = now.steady + PAUSE;
        let found = match config.rules.is_empty() {
            true => Findings::default(),
            false => rules::find(&config.rules, facts.history, now),
        };
        changes.extend(self.of_rules.update(found, is_wanted, now.steady));
        changes
    }
}

/// Formats `value` with four significant digits, or as an integer if its magnitude is at least 1000.
fn rounded(value: f64) -> String {
    let text = format!("{value:.3e}");
    match value.abs() < 1000.0 {
        true => text.parse().unwrap_or(value).to_string(),
        false => format!("{value:.0}"),
    }
}
