//! Saves firing alerts as JSON. After a restart, the agent does not notify about them again, but still
//! reports when they are resolved.

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};

use super::built_in::is_found_anew;
use super::config::Severity;
use super::{Alert, Alerts};
use crate::cantal::history::Key;
use crate::cluster::Now;

/// Time after a restart during which restored alerts are not resolved. The agent needs several scans to
/// detect the problems again.
const FINDING: u64 = 30_000;

type Names = BTreeMap<String, String>;

#[derive(Serialize, Deserialize)]
struct Saved {
    rule: String,
    key: Names,
    severity: Severity,
    /// `None` stands for infinity, which JSON cannot represent.
    value: Option<f64>,
    text: String,
    is_built_in: bool,
    is_missing: bool,
    /// Start time of the alert, in milliseconds since the Unix epoch.
    since: u64,
    calm: u64,
    program: Option<Names>,
    /// For an unreachable-node alert, true if this node sent the notification. `None` for all other alerts.
    is_told: Option<bool>,
}

fn names(key: &Key) -> Names {
    key.pairs()
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

fn key(names: &Names) -> Key {
    let pairs = names.iter().map(|(name, value)| (&**name, &**value));
    Key::new(&pairs.collect::<Vec<_>>())
}

impl Alerts {
    /// Serializes the firing alerts as JSON for `restore`.
    pub fn saved(&self, now: Now) -> Vec<u8> {
        let own = self
            .own()
            .filter(|alert| alert.is_on && is_found_anew(alert))
            .map(|alert| (alert, None));
        let machines = self
            .machines
            .told()
            .map(|(alert, is_told)| (alert, Some(is_told)));
        let one = |(alert, is_told): (&Alert, _)| Saved {
            rule: alert.rule.clone(),
            key: names(&alert.key),
            severity: alert.severity,
            value: Some(alert.value),
            text: alert.text.clone(),
            is_built_in: alert.is_built_in,
            is_missing: alert.is_missing,
            since: now.date(alert.since),
            calm: alert.calm,
            program: alert.program.as_ref().map(names),
            is_told,
        };
        serde_json::to_vec(&own.chain(machines).map(one).collect::<Vec<_>>()).unwrap_or_default()
    }

    /// Returns a counter that increases whenever the alerts need to be saved again.
    pub fn changes(&self) -> u64 {
        self.changes + self.machines.changes
    }

    /// Restores saved alerts. Call this before the first evaluation. Invalid JSON is ignored.
    pub fn restore(&mut self, text: &[u8], now: Now) {
        for saved in serde_json::from_slice::<Vec<Saved>>(text).unwrap_or_default() {
            let (age, value) = (
                now.wall.saturating_sub(saved.since),
                saved.value.unwrap_or(f64::INFINITY),
            );
            let alert = Alert {
                is_built_in: saved.is_built_in,
                is_missing: saved.is_missing,
                is_on: true,
                since: now.steady.saturating_sub(age),
                seen: now.steady + FINDING,
                calm: saved.calm,
                program: saved.program.as_ref().map(key),
                ..Alert::new(&saved.rule, key(&saved.key), saved.severity, value, saved.text)
            };
            let open = match saved.is_told {
                Some(is_told) => {
                    self.machines.restore(alert, is_told, age, now.steady);
                    continue;
                }
                None if alert.is_built_in => &mut self.of_built_in,
                None => &mut self.of_rules,
            };
            open.0.insert((saved.rule, alert.key.clone()), alert);
        }
    }
}
