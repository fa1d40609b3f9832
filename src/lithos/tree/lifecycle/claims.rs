//! Prevents two services (processes file entries) from using the same persistent host directory or bridge IP
//! address at the same time, unless the configuration assigns the resource to both.
//!
//! If a new container needs a resource that an exiting container still uses, the new container waits for that
//! exit. For example, a database that is writing its final checkpoint must not share its files with its
//! successor.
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
use sys::time::MonotonicTime;

use super::ContainerSupervisionStateMachine;
use super::dependencies::find_unready_dependency;
use super::desired::{DesiredContainerInstance, split_name};
use super::group::{DaemonInstanceGroup, DesiredDaemonConfigStatus};
use super::slot::SupervisedContainerInstance;
use crate::policy::BridgeAddress;

/// A host directory that a container writes to and that outlives the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistentDirectory {
    /// The directory's path, with symlinks resolved in the part that exists.
    pub path: PathBuf,
    /// The device and inode numbers, if the directory exists. They identify a directory that is mounted at
    /// several paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<(u64, u64)>,
}

impl PersistentDirectory {
    fn is_within(&self, other: &PersistentDirectory) -> bool {
        self.path.starts_with(&other.path) || self.id.is_some() && self.id == other.id
    }
}

/// The persistent directories and the bridge IP address that a container uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClaimedDirsAndAddress {
    /// The host directories of the container's persistent volumes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "places")]
    pub directories: Vec<PersistentDirectory>,
    /// The container's IP address on a bridge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<BridgeAddress>,
}

impl ClaimedDirsAndAddress {
    fn without(mut self, other: &ClaimedDirsAndAddress) -> ClaimedDirsAndAddress {
        self.directories.retain(|directory| {
            !other
                .directories
                .iter()
                .any(|other_dir| directory.is_within(other_dir))
        });
        self.address = self
            .address
            .filter(|address| Some(address) != other.address.as_ref());
        self
    }

    /// If the containers described by `self` and `other` use the same directory or IP address, returns a
    /// description of that resource. Nested directories count as the same resource.
    fn describe_conflict(&self, other: &ClaimedDirsAndAddress) -> Option<String> {
        let overlaps = |directory: &&PersistentDirectory| {
            let mut others = other.directories.iter();
            others.any(|other_dir| directory.is_within(other_dir) || other_dir.is_within(directory))
        };
        let directory = self.directories.iter().find(overlaps);
        let address = self
            .address
            .as_ref()
            .filter(|address| Some(*address) == other.address.as_ref());
        match (directory, address) {
            (Some(directory), _) => Some(directory.path.display().to_string()),
            (None, Some(address)) => Some(format!("the address {}", address.ip)),
            (None, None) => None,
        }
    }
}

/// The reason why a container cannot start yet: another container must release a resource, or a dependency
/// must become ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartBlockingContainer {
    /// The name of the blocking container, `SANDBOX/PROCESS.N`, or of the dependency, `SANDBOX/PROCESS`.
    pub name: String,
    /// A human-readable description of the shared resource.
    #[serde(rename = "what")]
    pub resource: String,
    /// Whether the blocker is listed under `after`. `resource` is then empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_dependency: bool,
}

impl StartBlockingContainer {
    /// Describes the event that ends the wait, as a phrase that follows the blocker's name.
    pub fn awaited_event(&self) -> String {
        match self.is_dependency {
            true => "is ready".into(),
            false => format!("exits, because both use {}", self.resource),
        }
    }
}

/// Returns the persistent directories and IP address that the container instance `slot` will release when it
/// exits. Resources that its replacement will use again are left out.
///
/// Returns `None` if the container cannot block another container's start, for example because it keeps
/// running. Returns `Some(Err(()))` if its resources are unknown.
fn claims_to_be_released(
    group: &DaemonInstanceGroup,
    index: u32,
    slot: &SupervisedContainerInstance,
) -> Option<Result<ClaimedDirsAndAddress, ()>> {
    // Return early in the common case that the container uses no persistent directory or IP address. This
    // function runs for all other containers on every start.
    let has_any = slot
        .claims
        .as_ref()
        .is_none_or(|claims| *claims != ClaimedDirsAndAddress::default());
    if slot.json().is_none() || !has_any {
        return None;
    }
    let next = group.entry().and_then(|entry| entry.instance(index));
    let will_exit = match group.desired {
        // Assume that a container with an unknown configuration will exit too. A previous supervisor may have
        // asked it to stop and then died.
        DesiredDaemonConfigStatus::Unknown | DesiredDaemonConfigStatus::Removed => true,
        DesiredDaemonConfigStatus::Is(_) => next.is_none_or(|next| !slot.matches(next)),
    };
    if !will_exit && !slot.life.is_stopping() {
        return None;
    }
    match (&slot.claims, next) {
        (Some(held), Some(next)) => Some(Ok(held.clone().without(&next.claims()?))),
        (Some(held), None) => Some(Ok(held.clone())),
        (None, Some(_)) => None,
        (None, None) => Some(Err(())),
    }
}

/// Returns a container that must exit before `instance` can start, because both need the same directory or IP
/// address. `key` (`SANDBOX/PROCESS`) names the processes file entry of `instance`. `slot` is the instance's
/// current state, if it has any.
pub fn find_blocker(
    groups: &BTreeMap<String, DaemonInstanceGroup>,
    key: &str,
    instance: &DesiredContainerInstance,
    slot: Option<&SupervisedContainerInstance>,
) -> Option<StartBlockingContainer> {
    let mut needed = instance.claims()?;
    if let Some(slot) = slot.filter(|slot| slot.life.started().is_some()) {
        needed = needed.without(slot.claims.as_ref()?);
    }
    if needed == ClaimedDirsAndAddress::default() {
        return None;
    }
    let sandbox = |key: &str| key.split('/').next().unwrap_or_default().to_string();
    let others = groups.iter().filter(|(other, _)| *other != key);
    let mut others =
        others.flat_map(|(other, group)| group.slots.iter().map(move |slot| (other, group, slot)));
    others.find_map(|(other, group, (index, slot))| {
        let resource = match claims_to_be_released(group, *index, slot)? {
            Ok(held) => needed.describe_conflict(&held)?,
            // The other container's directories and IP address are unknown. It was adopted
            // without them, and its configuration has not been read since.
            Err(()) if sandbox(other) == sandbox(key) => {
                "the same sandbox and the running container's volumes and IP address are unknown".into()
            }
            Err(()) => return None,
        };
        let name = format!("{other}.{index}");
        Some(StartBlockingContainer {
            name,
            resource,
            is_dependency: false,
        })
    })
}

impl ContainerSupervisionStateMachine {
    /// Returns the blocking container of each configured instance that cannot start yet, keyed by instance
    /// name.
    pub fn blocked_instances(&self) -> BTreeMap<String, StartBlockingContainer> {
        let entries = self
            .groups
            .iter()
            .filter(|(key, group)| !self.is_job_up_to_date(key, group))
            .filter_map(|(key, group)| Some((key, group, group.entry()?)));
        let all = entries.flat_map(|(key, group, entry)| {
            group
                .configured_instances()
                .into_iter()
                .filter_map(move |(index, instance)| {
                    let slot = group.slots.get(&index);
                    let is_absent = slot.is_none_or(|slot| slot.json().is_none());
                    if !is_absent {
                        return None;
                    }
                    let blocker = find_unready_dependency(&self.groups, key, entry)
                        .or_else(|| find_blocker(&self.groups, key, instance, slot));
                    Some((instance.name.clone(), blocker?))
                })
        });
        all.collect()
    }

    /// Breaks deadlocks between rolling updates by stopping the blocking containers immediately.
    ///
    /// In a rolling update, an old instance keeps its directories and IP address until its replacement is
    /// ready. The updates of two services deadlock if the new instance of each needs a resource that the old
    /// instance of the other still holds, or if one needs the resource and the other waits for its readiness.
    pub(super) fn break_deadlocks(&mut self, now: MonotonicTime) {
        let waits = self.slots().filter_map(|(key, _, slot)| {
            let blocker = slot
                .blocked_by
                .as_ref()
                .filter(|blocker| !blocker.is_dependency)?;
            let (other, index) = split_name(&blocker.name)?;
            let stays = !self.slot(other, index)?.life.is_stopping();
            stays.then(|| (key.to_string(), other.to_string(), index))
        });
        let waits: Vec<(String, String, u32)> = waits.collect();
        let mut waiting: BTreeSet<String> = waits.iter().map(|(key, _, _)| key.clone()).collect();
        waiting.extend(self.slots().filter_map(|(key, _, slot)| {
            let blocker = slot.blocked_by.as_ref().filter(|blocker| blocker.is_dependency)?;
            let is_blocked = waits.iter().any(|(waiter, _, _)| *waiter == blocker.name);
            is_blocked.then(|| key.to_string())
        }));
        for (_, other, index) in waits.iter().filter(|(_, other, _)| waiting.contains(other)) {
            let slot = self
                .groups
                .get_mut(other)
                .and_then(|group| group.slots.get_mut(index));
            if let Some(slot) = slot {
                slot.stop(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{action_strings, at, discovered_container, entry};
    use super::super::{
        ConfigReadResult, ContainerLifecycleEvent, DesiredDaemonConfig, DiscoveredContainer,
        SandboxConfigReadResults,
    };
    use super::*;

    const FAILED_EXIT: super::super::ContainerExitDetails = super::super::ContainerExitDetails::FAILURE;

    /// Builds a configuration from pairs of `SANDBOX/PROCESS` and directory. A key that ends in `+` uses a
    /// rolling update with one surge instance.
    fn config_with_directories(entries: &[(&str, &str)]) -> SandboxConfigReadResults {
        let mut sandboxes: BTreeMap<String, ConfigReadResult<super::super::DaemonConfigReadResults>> =
            BTreeMap::new();
        for (key, path) in entries {
            let (key, rolling) = (key.trim_end_matches('+'), key.ends_with('+'));
            let (sandbox, process) = key.split_once('/').unwrap();
            let all = sandboxes
                .entry(sandbox.into())
                .or_insert_with(|| ConfigReadResult::Good(BTreeMap::new()));
            let ConfigReadResult::Good(all) = all else {
                panic!()
            };
            let build_instance = |index: u32| {
                let mut instance = entry(path, 1).instances.remove(0);
                instance.name = format!("{key}.{index}");
                instance.directories = Some(vec![PersistentDirectory {
                    path: path.into(),
                    id: None,
                }]);
                instance
            };
            let entry = DesiredDaemonConfig {
                instances: vec![build_instance(0)],
                surge_instances: if rolling { vec![build_instance(1)] } else { vec![] },
                max_unavailable: rolling.then_some(0),
                ..DesiredDaemonConfig::default()
            };
            all.insert(process.into(), ConfigReadResult::Good(entry));
        }
        ConfigReadResult::Good(sandboxes)
    }

    /// Builds a state machine in which the given services are running and ready. Each is a pair of
    /// `SANDBOX/PROCESS` and its persistent directory.
    fn running_lifecycle(entries: &[(&str, &str)]) -> ContainerSupervisionStateMachine {
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        lifecycle.configure(&config_with_directories(entries), at(0));
        for (key, _) in entries {
            let name = format!("{}.0", key.trim_end_matches('+'));
            assert_eq!(
                lifecycle.handle(&name, ContainerLifecycleEvent::Started(5), at(0)),
                []
            );
            lifecycle.handle(&name, ContainerLifecycleEvent::Ready(true), at(0));
        }
        lifecycle
    }

    #[test]
    fn new_entry_waits_for_removed_entry_on_same_directory() {
        for (new, path) in [
            ("a/new", "/srv"),
            ("b/new", "/srv"),
            ("a/new", "/srv/db"),
            ("a/new", "/"),
        ] {
            let mut lifecycle = running_lifecycle(&[("a/old", "/srv")]);
            let actions = lifecycle.configure(&config_with_directories(&[(new, path)]), at(1));
            let wait = format!("wait {new}.0 for a/old.0");
            let mut expected = vec![wait, "stop a/old.0".to_string()];
            let mut actual = action_strings(&actions);
            expected.sort();
            actual.sort();
            assert_eq!(actual, expected);
            assert_eq!(lifecycle.blocked_instances()[&format!("{new}.0")].resource, path);
            assert!(
                lifecycle.tick(at(2)).is_empty() && lifecycle.deadline().is_none(),
                "said once"
            );
            assert_eq!(lifecycle.socket_users().count(), 1, "its sockets stay open");
            let text = serde_json::to_string(&lifecycle).unwrap();
            let mut lifecycle: ContainerSupervisionStateMachine = serde_json::from_str(&text).unwrap();
            assert_eq!(
                action_strings(&lifecycle.handle(
                    "a/old.0",
                    ContainerLifecycleEvent::Exited(FAILED_EXIT),
                    at(3)
                )),
                ["clean a/old.0 for good"]
            );
            assert_eq!(
                action_strings(&lifecycle.tick(at(3))),
                [format!("start {new}.0 {path}")]
            );
        }
    }

    #[test]
    fn no_wait_when_directory_is_configured_for_both_entries() {
        let both = [("a/one", "/srv"), ("a/two", "/srv")];
        let mut lifecycle = running_lifecycle(&both);
        // One container crashes while the other is being stopped.
        lifecycle.configure(&config_with_directories(&both[..1]), at(5000));
        let actions = lifecycle.handle("a/one.0", ContainerLifecycleEvent::Exited(FAILED_EXIT), at(6000));
        assert_eq!(action_strings(&actions), ["clean a/one.0", "start a/one.0 /srv"]);
        let mut lifecycle = running_lifecycle(&[("a/old", "/srv")]);
        let actions = lifecycle.configure(
            &config_with_directories(&[("a/old", "/srv"), ("a/new", "/srv")]),
            at(1),
        );
        assert_eq!(action_strings(&actions), ["start a/new.0 /srv"]);
        let mut lifecycle = running_lifecycle(&[("a/old", "/srv")]);
        let actions = lifecycle.configure(&config_with_directories(&[("a/new", "/other")]), at(1));
        assert!(action_strings(&actions).contains(&"start a/new.0 /other".to_string()));
    }

    #[test]
    fn entries_that_swap_directories_both_stop_first() {
        for suffix in ["", "+"] {
            let (one, two) = (format!("a/one{suffix}"), format!("a/two{suffix}"));
            let mut lifecycle = running_lifecycle(&[(&one, "/1"), (&two, "/2")]);
            let mut actions =
                lifecycle.configure(&config_with_directories(&[(&one, "/2"), (&two, "/1")]), at(1));
            actions.extend(lifecycle.tick(at(1)));
            let stops = |name: &&str| action_strings(&actions).contains(&format!("stop {name}"));
            assert_eq!(
                ["a/one.0", "a/two.0"].iter().filter(|name| stops(name)).count(),
                2,
                "{actions:?}"
            );
            lifecycle.handle("a/one.0", ContainerLifecycleEvent::Exited(FAILED_EXIT), at(2));
            lifecycle.tick(at(2));
            let mut actions =
                lifecycle.handle("a/two.0", ContainerLifecycleEvent::Exited(FAILED_EXIT), at(3));
            actions.extend(lifecycle.tick(at(3)));
            let started = action_strings(&actions);
            assert!(started.contains(&"start a/one.0 /2".to_string()), "{started:?}");
        }
    }

    #[test]
    fn unknown_claims_block_starts_in_the_same_sandbox() {
        let old = |json: &str| DiscoveredContainer {
            name: "a/old.0".into(),
            ..discovered_container(0, json)
        };
        for (key, waits) in [("a/new", true), ("b/new", false)] {
            let mut lifecycle = ContainerSupervisionStateMachine::default();
            lifecycle.adopt(old("x"), at(0));
            lifecycle.configure(&config_with_directories(&[(key, "/srv")]), at(1));
            assert_eq!(lifecycle.blocked_instances().len(), usize::from(waits), "{key}");
        }
        // The directories that the container uses become known as soon as a configuration that matches the
        // container is read.
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        lifecycle.adopt(old("/srv"), at(0));
        lifecycle.configure(&config_with_directories(&[("a/old", "/srv")]), at(1));
        lifecycle.configure(
            &config_with_directories(&[("b/new", "/srv"), ("a/new", "/other")]),
            at(2),
        );
        assert_eq!(
            lifecycle.blocked_instances().keys().collect::<Vec<_>>(),
            ["b/new.0"]
        );
    }
}
