//! Machines that do not answer. All others have the alert, and one of them tells the operator.

use std::collections::BTreeMap;

use super::built_in::MACHINE_SILENT;
use super::config::Severity;
use super::Alert;
use crate::cantal::events::Event;
use crate::cantal::gossip::Change;
use crate::cantal::history::Key;

/// The machine that had to tell may have died before it could. Then it has counted as alive for up to 20 s more, and the next one
/// learns within this time that it is its turn, milliseconds.
const SUCCESSION: u64 = 23_000;

/// A machine that was silent before this agent began stays so for as long as agents ask for one, milliseconds.
const REMEMBERED: u64 = 2 * 86_400_000;

/// See the module.
#[derive(Debug, Default)]
pub struct Machines {
    /// By their names, with whether this machine has told of it.
    silent: BTreeMap<String, (Alert, bool)>,
    /// Those of them that only the agent before has known, and when they are forgotten.
    restored: BTreeMap<String, u64>,
    /// Grows with each change.
    pub changes: u64,
}

impl Machines {
    pub fn iter(&self) -> impl Iterator<Item = &Alert> {
        self.told().map(|(alert, _)| alert)
    }

    /// With whether this machine has told of it.
    pub fn told(&self) -> impl Iterator<Item = (&Alert, bool)> {
        self.silent.values().map(|(alert, is_told)| (alert, *is_told))
    }

    /// Takes over an alert that began `age` milliseconds ago.
    pub fn restore(&mut self, alert: Alert, is_told: bool, age: u64, now: u64) {
        if let Some(name) = alert.key.get("machine").map(String::from) {
            self.restored
                .insert(name.clone(), now + REMEMBERED.saturating_sub(age));
            self.silent.insert(name, (alert, is_told));
        }
    }

    /// Forgets one that was restored. False: there is none of that name.
    pub fn forget(&mut self, name: &str) -> bool {
        self.changes += 1;
        self.restored.remove(name).is_some() && self.silent.remove(name).is_some()
    }

    /// Returns the alerts whose begin or end this machine has to tell. `speaks`: whether it tells what all see.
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
                // The end comes from where the begin came: the machine that is back may be the one that speaks from now on.
                told.push(Alert {
                    is_on: false,
                    text,
                    ..alert
                });
            }
        }
        for (name, (alert, is_told)) in &mut self.silent {
            // An agent that has just begun has met no other yet, and would take itself for the one that speaks.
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
        // From here on `a` speaks again.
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
