//! Plans rolling updates: how many containers of an entry should exist and which outdated ones may stop now.
//! This module performs no I/O.

use std::collections::BTreeMap;

use super::desired::Entry;
use super::slot::Slot;

/// The next step of an entry's rolling update.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The number of containers that should exist, including surge instances. Their indexes start at 0.
    pub exist: u32,
    /// The indexes of the containers to stop, so that they restart with the current configuration.
    pub replace: Vec<u32>,
}

/// Plans the next step for `entry`, given the state of its instances by index.
pub fn plan(entry: &Entry, slots: &BTreeMap<u32, Slot>) -> Plan {
    let regular = count(entry.instances.len());
    let outdated: Vec<u32> = slots
        .iter()
        .filter(|(index, slot)| is_outdated(entry, **index, slot))
        .map(|(index, _)| *index)
        .collect();
    let rolling = entry.max_unavailable.is_some();
    let mut exist = regular;
    if rolling && wants_spares(entry, slots, &outdated) {
        exist += count(entry.spares.len());
    }
    let outdated = outdated.into_iter().filter(|index| *index < exist);
    let replace = match entry.max_unavailable {
        None => outdated.collect(),
        Some(missing) => few(entry, slots, outdated, exist, missing),
    };
    Plan { exist, replace }
}

fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX / 2)
}

/// Returns whether the container is alive with an outdated configuration or image and is not already
/// stopping.
fn is_outdated(entry: &Entry, index: u32, slot: &Slot) -> bool {
    let is_wanted = entry.instance(index).is_some_and(|wanted| slot.is(wanted));
    !slot.is_stopping() && slot.json().is_some() && !is_wanted
}

/// Returns whether surge instances should run. They start when a regular instance is outdated and stay until
/// all regular instances are available.
fn wants_spares(entry: &Entry, slots: &BTreeMap<u32, Slot>, outdated: &[u32]) -> bool {
    let regular = count(entry.instances.len());
    if outdated.iter().any(|index| *index < regular) {
        return true;
    }
    let any_spare = slots.range(regular..).any(|(_, slot)| slot.json().is_some());
    any_spare && !(0..regular).all(|index| slots.get(&index).is_some_and(Slot::is_available))
}

/// Selects the outdated instances that may stop now.
///
/// Instances that are not serving are always selected. Serving instances are selected only while enough
/// others remain available. Instances beyond `target_count` do not count as available, because they are being
/// stopped.
fn few(
    entry: &Entry,
    slots: &BTreeMap<u32, Slot>,
    outdated: impl Iterator<Item = u32>,
    exist: u32,
    missing: usize,
) -> Vec<u32> {
    // Without surge instances, at least one instance must be allowed to be unavailable, or the update could
    // never progress.
    let missing = if entry.spares.is_empty() {
        missing.max(1)
    } else {
        missing
    };
    let least = entry.instances.len().saturating_sub(missing);
    let stays = slots.range(..exist).filter(|(_, slot)| slot.is_available());
    let mut left = stays.count();
    let mut chosen = Vec::new();
    for (index, slot) in outdated.filter_map(|index| Some((index, slots.get(&index)?))) {
        if !slot.serves() || left > least {
            left -= usize::from(slot.is_available());
            chosen.push(index);
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::super::tests::{entry, running, said};
    use super::super::{Action, End, Event, Lifecycle, Reading};
    use super::*;

    /// Builds an entry with three instances that are replaced one at a time, with a restart timeout of one
    /// second.
    fn rolling(json: &str, silent: bool) -> Entry {
        let mut entry = entry(json, 3);
        entry.max_unavailable = Some(1);
        for instance in &mut entry.instances {
            (instance.silent, instance.waits, instance.restart_timeout) = (silent, true, 1000);
        }
        entry
    }

    /// Starts a rolling update whose first new instance reports readiness at 10 s. Returns the state machine
    /// and its next actions.
    fn begun(silent: bool) -> (Lifecycle, Vec<Action>) {
        let mut lifecycle = running(rolling("a", silent));
        assert!(lifecycle.tick(5000).is_empty());
        let actions = lifecycle.configure(&said(Some(Reading::Good(rolling("b", silent)))), 10_000);
        assert_eq!(actions, [Action::Stop("app/web.0".into())]);
        lifecycle.handle("app/web.0", Event::Ended(End::FAILURE), 10_000);
        lifecycle.handle("app/web.0", Event::Started(9), 10_000);
        let next = lifecycle.handle("app/web.0", Event::Ready(true), 10_000);
        (lifecycle, next)
    }

    #[test]
    fn a_version_without_ready_takes_the_place_of_others_when_it_has_lived_for_a_while() {
        let (_, next) = begun(false);
        assert_eq!(next, [Action::Stop("app/web.1".into())]);
        let (mut lifecycle, next) = begun(true);
        assert_eq!((next, lifecycle.deadline()), (vec![], Some(11_000)));
        assert!(lifecycle.clone().tick(10_999).is_empty());
        assert_eq!(lifecycle.clone().tick(11_000), [Action::Stop("app/web.1".into())]);
        for n in 0..20 {
            let at = 10_500 + n * 1000;
            lifecycle.handle("app/web.0", Event::Ended(End::FAILURE), at);
            assert!(matches!(lifecycle.tick(at + 500)[..], [Action::Start(_)]), "{n}");
            lifecycle.handle("app/web.0", Event::Started(10), at + 500);
            assert_eq!(lifecycle.handle("app/web.0", Event::Ready(true), at + 500), []);
        }
    }

    #[test]
    fn who_says_that_it_is_ready_and_crashes_is_believed_once() {
        for in_place in [false, true] {
            let (mut lifecycle, _) = begun(false);
            lifecycle.handle("app/web.1", Event::Ended(End::FAILURE), 10_001);
            lifecycle.handle("app/web.1", Event::Started(9), 10_100);
            match in_place {
                true => drop(lifecycle.handle("app/web.1", Event::Restarted(End::FAILURE), 10_200)),
                false => {
                    lifecycle.handle("app/web.1", Event::Ended(End::FAILURE), 10_200);
                    lifecycle.tick(11_100);
                    lifecycle.handle("app/web.1", Event::Started(10), 11_100);
                }
            }
            assert_eq!(lifecycle.handle("app/web.1", Event::Ready(true), 11_200), []);
            assert_eq!(lifecycle.tick(12_200), [Action::Stop("app/web.2".into())]);
        }
    }
}
