//! Prevents two entries from using the same persistent host directory or bridge IP address at the same time,
//! unless the configuration assigns the resource to both.
//!
//! A container that newly needs such a resource waits until the outgoing user has exited. For example, a
//! database that is writing its final checkpoint must not share its files with its successor.
//!
//! | current user of the resource | will exit | new container |
//! |---|---|---|
//! | an entry that is no longer configured | yes | waits |
//! | an entry that has moved to another resource, as in a swap | yes | waits |
//! | an entry that is still configured with the resource, in any state | no | starts |
//! | an entry whose past and present directories are unknown | possibly | waits |
//! | the same entry | – | starts |
//!
//! A restarting container does not wait for resources that it used before its last exit.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};

use super::desired::{split_name, Instance};
use super::group::{Group, Wanted};
use super::slot::Slot;
use super::{Action, Lifecycle};
use crate::lithos::policy::BridgeAddress;

/// A host directory that a container writes to and that outlives the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The directory's path, with symlinks resolved in the part that exists.
    pub path: PathBuf,
    /// The device and inode numbers, if the directory exists. They identify a directory that is mounted at
    /// several paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<(u64, u64)>,
}

impl Place {
    fn is_in(&self, other: &Place) -> bool {
        self.path.starts_with(&other.path) || self.id.is_some() && self.id == other.id
    }
}

/// The persistent directories and the bridge IP address that a container uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claims {
    /// The host directories of the container's persistent volumes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub places: Vec<Place>,
    /// The container's IP address on a bridge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<BridgeAddress>,
}

impl Claims {
    fn without(mut self, other: &Claims) -> Claims {
        self.places
            .retain(|place| !other.places.iter().any(|its| place.is_in(its)));
        self.address = self
            .address
            .filter(|address| Some(address) != other.address.as_ref());
        self
    }

    /// Returns a description of a resource that both sets of claims contain. Nested directories count as the
    /// same resource.
    fn shared(&self, other: &Claims) -> Option<String> {
        let both = |place: &&Place| {
            let mut others = other.places.iter();
            others.any(|its| place.is_in(its) || its.is_in(place))
        };
        let place = self.places.iter().find(both);
        let address = self
            .address
            .as_ref()
            .filter(|address| Some(*address) == other.address.as_ref());
        match (place, address) {
            (Some(place), _) => Some(place.path.display().to_string()),
            (None, Some(address)) => Some(format!("the address {}", address.ip)),
            (None, None) => None,
        }
    }
}

/// A container that must exit before another container can start, and the resource that both use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Behind {
    /// The name of the blocking container, `SANDBOX/PROCESS.N`.
    pub name: String,
    /// A human-readable description of the shared resource.
    pub what: String,
}

/// Returns the resources that an outgoing container holds and that its successor will not use.
///
/// Returns `None` if the container blocks no start, and `Some(Err(()))` if its resources are unknown.
fn leaves(group: &Group, index: u32, slot: &Slot) -> Option<Result<Claims, ()>> {
    // Return early for the common case of no claims, because every start checks all other containers.
    let has_any = slot
        .claims
        .as_ref()
        .is_none_or(|claims| *claims != Claims::default());
    if slot.json().is_none() || !has_any {
        return None;
    }
    let next = group.entry().and_then(|entry| entry.instance(index));
    let goes = match group.wanted {
        // A previous supervisor may have asked the container to stop before dying.
        Wanted::Unknown | Wanted::Removed => true,
        Wanted::Is(_) => next.is_none_or(|next| !slot.is(next)),
    };
    if !goes && !slot.is_stopping() {
        return None;
    }
    match (&slot.claims, next) {
        (Some(has), Some(next)) => Some(Ok(has.clone().without(&next.claims()?))),
        (Some(has), None) => Some(Ok(has.clone())),
        (None, Some(_)) => None,
        (None, None) => Some(Err(())),
    }
}

/// Returns a container that must exit before `instance` of the entry `key` can start. `slot` is the
/// instance's current state, if it has any.
pub fn behind(
    groups: &BTreeMap<String, Group>,
    key: &str,
    instance: &Instance,
    slot: Option<&Slot>,
) -> Option<Behind> {
    let mut wants = instance.claims()?;
    if let Some(slot) = slot.filter(|slot| slot.started.is_some()) {
        wants = wants.without(slot.claims.as_ref()?);
    }
    if wants == Claims::default() {
        return None;
    }
    let sandbox = |key: &str| key.split('/').next().unwrap_or_default().to_string();
    let others = groups.iter().filter(|(other, _)| *other != key);
    let mut others =
        others.flat_map(|(other, group)| group.slots.iter().map(move |slot| (other, group, slot)));
    others.find_map(|(other, group, (index, slot))| {
        let what = match leaves(group, *index, slot)? {
            Ok(has) => wants.shared(&has)?,
            // An older version started this container, and its configuration has not been read since, so its
            // claims are unknown.
            Err(()) if sandbox(other) == sandbox(key) => {
                "the same sandbox and may share a directory or address".into()
            }
            Err(()) => return None,
        };
        let name = format!("{other}.{index}");
        Some(Behind { name, what })
    })
}

impl Lifecycle {
    /// Returns the blocking container of each configured instance that cannot start yet, keyed by instance
    /// name.
    pub fn waits(&self) -> BTreeMap<String, Behind> {
        let entries = self
            .groups
            .iter()
            .filter_map(|(key, group)| Some((key, group, group.entry()?)));
        let all = entries.flat_map(|(key, group, entry)| {
            (0..).zip(&entry.instances).filter_map(move |(index, instance)| {
                let slot = group.slots.get(&index);
                let is_absent = slot.is_none_or(|slot| slot.json().is_none());
                if !is_absent {
                    return None;
                }
                let behind = behind(&self.groups, key, instance, slot);
                Some((instance.name.clone(), behind?))
            })
        });
        all.collect()
    }

    /// Breaks deadlocks between rolling updates by stopping the blocking containers immediately.
    ///
    /// Two entries deadlock if each one's new instance needs a resource that an old instance of the other
    /// entry holds until its own replacement is ready.
    pub(super) fn untangle(&mut self) -> Vec<Action> {
        let waits = self.slots().filter_map(|(key, _, slot)| {
            let (other, index) = split_name(&slot.behind.as_ref()?.name)?;
            let stays = !self.slot(other, index)?.is_stopping();
            stays.then(|| (key.to_string(), other.to_string(), index))
        });
        let waits: Vec<(String, String, u32)> = waits.collect();
        let waiting: BTreeSet<&String> = waits.iter().map(|(key, _, _)| key).collect();
        let mut actions = Vec::new();
        for (_, other, index) in waits.iter().filter(|(_, other, _)| waiting.contains(other)) {
            let slot = self
                .groups
                .get_mut(other)
                .and_then(|group| group.slots.get_mut(index));
            if slot.is_some_and(Slot::stop) {
                actions.push(Action::Stop(format!("{other}.{index}")));
            }
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{entry, found, words};
    use super::super::{Entry, Event, Found, Reading, Readings};
    use super::*;

    const END: super::super::End = super::super::End::FAILURE;

    /// Builds a configuration from pairs of `SANDBOX/PROCESS` and directory. A key that ends in `+` uses a
    /// rolling update with one surge instance.
    fn said(entries: &[(&str, &str)]) -> Readings {
        let mut sandboxes: BTreeMap<String, Reading<super::super::Entries>> = BTreeMap::new();
        for (key, path) in entries {
            let (key, rolling) = (key.trim_end_matches('+'), key.ends_with('+'));
            let (sandbox, process) = key.split_once('/').unwrap();
            let all = sandboxes
                .entry(sandbox.into())
                .or_insert_with(|| Reading::Good(BTreeMap::new()));
            let Reading::Good(all) = all else { panic!() };
            let one = |index: u32| {
                let mut instance = entry(path, 1).instances.remove(0);
                instance.name = format!("{key}.{index}");
                instance.places = Some(vec![Place {
                    path: path.into(),
                    id: None,
                }]);
                instance
            };
            let entry = Entry {
                instances: vec![one(0)],
                spares: if rolling { vec![one(1)] } else { vec![] },
                max_unavailable: rolling.then_some(0),
            };
            all.insert(process.into(), Reading::Good(entry));
        }
        Reading::Good(sandboxes)
    }

    /// Builds a state machine in which the given entries are running and ready.
    fn runs(entries: &[(&str, &str)]) -> Lifecycle {
        let mut lifecycle = Lifecycle::new(1);
        lifecycle.configure(&said(entries), 0);
        for (key, _) in entries {
            let name = format!("{}.0", key.trim_end_matches('+'));
            assert_eq!(lifecycle.handle(&name, Event::Started(5), 0), []);
            lifecycle.handle(&name, Event::Ready(true), 0);
        }
        lifecycle
    }

    #[test]
    fn a_new_name_waits_for_the_old_one_on_its_directory() {
        for (new, path) in [
            ("a/new", "/srv"),
            ("b/new", "/srv"),
            ("a/new", "/srv/db"),
            ("a/new", "/"),
        ] {
            let mut lifecycle = runs(&[("a/old", "/srv")]);
            let actions = lifecycle.configure(&said(&[(new, path)]), 1);
            let wait = format!("wait {new}.0 for a/old.0");
            let mut expected = vec![wait, "stop a/old.0".to_string()];
            let mut words_of = words(&actions);
            expected.sort();
            words_of.sort();
            assert_eq!(words_of, expected);
            assert_eq!(lifecycle.waits()[&format!("{new}.0")].what, path);
            assert!(
                lifecycle.tick(2).is_empty() && lifecycle.deadline().is_none(),
                "said once"
            );
            assert_eq!(lifecycle.in_use().count(), 1, "its sockets stay open");
            let text = serde_json::to_string(&lifecycle).unwrap();
            let mut lifecycle: Lifecycle = serde_json::from_str(&text).unwrap();
            assert_eq!(
                words(&lifecycle.handle("a/old.0", Event::Ended(END), 3)),
                ["clean a/old.0 for good"]
            );
            assert_eq!(words(&lifecycle.tick(3)), [format!("start {new}.0 {path}")]);
        }
    }

    #[test]
    fn who_is_configured_there_too_keeps_nobody_waiting() {
        let both = [("a/one", "/srv"), ("a/two", "/srv")];
        let mut lifecycle = runs(&both);
        // One container crashes while the other is being stopped.
        lifecycle.configure(&said(&both[..1]), 5000);
        let actions = lifecycle.handle("a/one.0", Event::Ended(END), 6000);
        assert_eq!(words(&actions), ["clean a/one.0", "start a/one.0 /srv"]);
        let mut lifecycle = runs(&[("a/old", "/srv")]);
        let actions = lifecycle.configure(&said(&[("a/old", "/srv"), ("a/new", "/srv")]), 1);
        assert_eq!(words(&actions), ["start a/new.0 /srv"]);
        let mut lifecycle = runs(&[("a/old", "/srv")]);
        let actions = lifecycle.configure(&said(&[("a/new", "/other")]), 1);
        assert!(words(&actions).contains(&"start a/new.0 /other".to_string()));
    }

    #[test]
    fn two_that_exchange_their_directories_both_end_first() {
        for sign in ["", "+"] {
            let (one, two) = (format!("a/one{sign}"), format!("a/two{sign}"));
            let mut lifecycle = runs(&[(&one, "/1"), (&two, "/2")]);
            let mut actions = lifecycle.configure(&said(&[(&one, "/2"), (&two, "/1")]), 1);
            actions.extend(lifecycle.tick(1));
            let stops = |name: &&str| words(&actions).contains(&format!("stop {name}"));
            assert_eq!(
                ["a/one.0", "a/two.0"].iter().filter(|name| stops(name)).count(),
                2,
                "{actions:?}"
            );
            lifecycle.handle("a/one.0", Event::Ended(END), 2);
            lifecycle.tick(2);
            let mut actions = lifecycle.handle("a/two.0", Event::Ended(END), 3);
            actions.extend(lifecycle.tick(3));
            let started = words(&actions);
            assert!(started.contains(&"start a/one.0 /2".to_string()), "{started:?}");
        }
    }

    #[test]
    fn of_what_an_older_version_has_started_the_worst_is_expected() {
        let old = |json: &str| Found {
            name: "a/old.0".into(),
            ..found(0, json)
        };
        for (key, waits) in [("a/new", true), ("b/new", false)] {
            let mut lifecycle = Lifecycle::new(1);
            lifecycle.adopt(old("x"), 0);
            lifecycle.configure(&said(&[(key, "/srv")]), 1);
            assert_eq!(lifecycle.waits().len(), usize::from(waits), "{key}");
        }
        // The container's claims become known as soon as its current configuration is read.
        let mut lifecycle = Lifecycle::new(1);
        lifecycle.adopt(old("/srv"), 0);
        lifecycle.configure(&said(&[("a/old", "/srv")]), 1);
        lifecycle.configure(&said(&[("b/new", "/srv"), ("a/new", "/other")]), 2);
        assert_eq!(lifecycle.waits().keys().collect::<Vec<_>>(), ["b/new.0"]);
    }
}
