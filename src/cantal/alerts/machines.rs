//! Alerts about unreachable nodes. Every other node raises the alert, but only one of them notifies the
//! operator.

use std::collections::BTreeMap;

use super::built_in::MACHINE_SILENT;
use super::config::Severity;
use super::Alert;
use crate::cantal::events::Event;
use crate::cantal::gossip::Change;
use crate::cantal::history::Key;

/// Time after an alert starts during which this node may take over its notification.
///
/// The node that was responsible may have died before sending the notification. It counts as alive for up to
/// 20 s more, so its successor finds out within this window.
const SUCCESSION: u64 = 23_000;

/// Lifetime of an unreachable-node alert that was restored from the previous run. It matches the time for
/// which agents keep probing an unreachable node.
const REMEMBERED: u64 = 2 * 86_400_000;

/// Tracks the alerts about unreachable nodes, and whether this node has sent their notifications.
#[derive(Debug, Default)]
pub struct Machines {
    /// The alert for each unreachable node, by node name. The flag is true if this node sent the
    /// notification.
    silent: BTreeMap<String, (Alert, bool)>,
    /// Expiry times of the alerts that were restored from the previous run, by node name.
    restored: BTreeMap<String, u64>,
    /// A counter that is incremented on every change to the alerts.
    pub changes: u64,
}

impl Machines {
    pub fn iter(&self) -> impl Iterator<Item = &Alert> {
        self.told().map(|(alert, _)| alert)
    }

    /// Iterates over the alerts, each with a flag that is true if this node sent the notification.
    pub fn told(&self) -> impl Iterator<Item = (&Alert, bool)> {
        self.silent.values().map(|(alert, is_told)| (alert, *is_told))
    }

    /// Restores a saved alert that started `age` milliseconds ago.
    pub fn restore(&mut self, alert: Alert, is_told: bool, age: u64, now: u64) {
        if let Some(name) = alert.key.get("machine").map(String::from) {
            self.restored
                .insert(name.clone(), now + REMEMBERED.saturating_sub(age));
            self.silent.insert(name, (alert, is_told));
        }
    }

    /// Removes the restored alert for the node `name`. Returns false if there is no such alert.
    pub fn forget(&mut self, name: &str) -> bool {
        self.changes += 1;
        self.restored.remove(name).is_some() && self.silent.remove(name).is_some()
    }

    /// Applies changes in peer status. Returns the firing and resolved alerts for which this node must send a
    /// notification.
    ///
    /// `is_notifier` returns true if this node is responsible for sending cluster-wide notifications.
    pub fn update(
        &mut self,
        changes: &[(String, Change)],
        speaks: impl Fn() -> bool,
        now: u64,
    ) -> Vec<Alert> {
        let mut told = Vec::new();
        let over = self.restored.iter().find(|(_, until)| now >= **until);
        if let Some(name) = over.map(|(name, _)| name.clone()) {
            self.forget(&name);
        }
        for (name, change) in changes {
            self.restored.remove(name);
            self.changes += u64::from(*change == Change::Silent || self.silent.contains_key(name));
            let text = Event::machine(0, name, *change).text;
            if *change == Change::Silent {
                let key = Key::new(&[("machine", name)]);
                let alert = Alert {
                    is_built_in: true,
                    is_on: true,
                    since: now,
                    ..Alert::new(MACHINE_SILENT, key, Severity::Critical, 1.0, text)
                };
                self.silent.entry(name.clone()).or_insert((alert, false));
            } else if let Some((alert, true)) = self.silent.remove(name) {
                // The node that sent the "firing" notification also sends "resolved", because the recovered
                // node may now be the notifier.
                told.push(Alert {
                    is_on: false,
                    text,
                    ..alert
                });
            }
        }
        for (name, (alert, is_told)) in &mut self.silent {
            // Skip restored alerts: a newly started agent has not seen any peers yet and would wrongly
            // consider itself the notifier.
            let is_new = now < alert.since + SUCCESSION && !self.restored.contains_key(name);
            if !*is_told && is_new && speaks() {
                self.changes += 1;
                *is_told = true;
                told.push(alert.clone());
            }
        }
        told
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Change::{Answers, Silent};

    fn told(machines: &mut Machines, second: u64, changes: &[(&str, Change)], speaks: bool) -> Vec<String> {
        let changes: Vec<_> = changes
            .iter()
            .map(|(name, change)| (name.to_string(), *change))
            .collect();
        let alerts = machines.update(&changes, || speaks, second * 1000).into_iter();
        alerts
            .map(|alert| format!("{} {}", alert.is_on, alert.text))
            .collect()
    }

    #[test]
    fn the_one_that_told_of_a_death_tells_of_the_return() {
        let (first, other) = (&mut Machines::default(), &mut Machines::default());
        assert_eq!(
            told(first, 0, &[("a", Silent)], true),
            ["true node a is unreachable"]
        );
        assert!(told(other, 0, &[("a", Silent)], false).is_empty() && other.iter().count() == 1);
        assert!(told(first, 2, &[], true).is_empty());
        // Node `a` is back up and takes over as the notifier.
        assert_eq!(told(first, 90, &[("a", Answers)], false), ["false node a is up"]);
        assert!(told(other, 90, &[("a", Answers)], false).is_empty() && other.iter().count() == 0);
    }

    #[test]
    fn deaths_at_one_time_are_all_told_and_old_ones_not_again() {
        let machines = &mut Machines::default();
        assert!(told(machines, 0, &[("old", Silent)], false).is_empty());
        assert!(told(machines, 100, &[("b", Silent)], false).is_empty());
        let both = ["true node a is unreachable", "true node b is unreachable"];
        assert_eq!(told(machines, 106, &[("a", Silent)], true), both);
    }
}
