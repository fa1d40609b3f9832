//! Orders starts and stops by the `after` key of the processes file.
//!
//! A container starts only while each of its dependencies has a ready or exited instance. A dependency gets its stop
//! request only when none of its dependents is stopping any more. The exit of a dependency never stops a
//! running dependent.
//!
//! A valid processes file has no cycles, but an invalid entry keeps its previous dependencies and can close
//! one. Dependencies within a cycle are ignored, so that they cannot block a start or the shutdown.
//!
//! A dependency's `kill-timeout` starts with its stop signal. It does not wait for the whole rolling update of a
//! dependent, whose old instances must reconnect. A dependent does not wait for a dependency that has no instances,
//! has never had a valid entry, or is a singleton that verwalter has not confirmed since the boot.

use std::collections::{BTreeMap, BTreeSet};

use lifecycle::order::{self, FailedDependency};

use super::ContainerSupervisionStateMachine;
use super::claims::StartBlockingContainer;
use super::desired::DesiredDaemonConfig;
use super::group::DaemonInstanceGroup;
use super::slot::SupervisedContainerInstance;

fn direct_dependencies<'a>(
    groups: &'a BTreeMap<String, DaemonInstanceGroup>,
    key: &str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let group = groups.get(key).into_iter();
    group.flat_map(|group| group.dependencies()).map(String::as_str)
}

/// Returns a dependency of the entry `key` that is configured to run but has no ready instance.
pub fn find_unready_dependency(
    groups: &BTreeMap<String, DaemonInstanceGroup>,
    key: &str,
    entry: &DesiredDaemonConfig,
) -> Option<StartBlockingContainer> {
    let name = entry.after.iter().find(|name| {
        groups.get(*name).is_some_and(is_unready)
            && !order::all_dependencies(name.as_str(), |other| direct_dependencies(groups, other))
                .contains(key)
    })?;
    Some(StartBlockingContainer {
        name: name.clone(),
        resource: String::new(),
        is_dependency: true,
    })
}

fn is_unready(group: &DaemonInstanceGroup) -> bool {
    let Some(entry) = group
        .entry()
        .filter(|entry| !entry.is_job && !entry.instances.is_empty())
    else {
        return false;
    };
    // Without a rolling update, the current reload stops every outdated container.
    let is_replaced = |index: u32, slot: &SupervisedContainerInstance| {
        let is_current = entry.instance(index).is_some_and(|desired| slot.matches(desired));
        slot.life.is_alive() && entry.max_unavailable.is_none() && !is_current
    };
    let mut slots = group.slots.iter();
    !slots.any(|(index, slot)| {
        slot.life.releases_dependents(FailedDependency::Releases) && !is_replaced(*index, slot)
    })
}

impl ContainerSupervisionStateMachine {
    /// Returns the keys of the entries whose pending stop signals must wait for a dependent to exit.
    pub(super) fn entries_with_held_stops(&self) -> BTreeSet<String> {
        let dependents = self.groups.iter().filter(|(_, group)| {
            !group.dependencies().is_empty() && group.slots.values().any(|slot| slot.life.is_stopping())
        });
        let dependents = Vec::from_iter(dependents.map(|(key, _)| key.as_str()));
        let direct = |key| direct_dependencies(&self.groups, key);
        let held = self.groups.iter().filter(|(key, group)| {
            !dependents.is_empty()
                && group.slots.values().any(|slot| slot.life.awaits_stop_signal())
                && order::has_stopping_dependent(key.as_str(), dependents.iter().copied(), direct)
        });
        held.map(|(key, _)| key.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{action_strings, at, entry};
    use super::super::{
        ConfigReadResult, ContainerExitDetails, ContainerLifecycleEvent, ContainerSupervisorAction,
        SandboxConfigReadResults,
    };
    use super::*;

    const EXITED: ContainerLifecycleEvent = ContainerLifecycleEvent::Exited(ContainerExitDetails::FAILURE);
    /// The names sort against the start order.
    const CHAIN: [(&str, &str); 3] = [("api", "cache"), ("cache", "db"), ("db", "")];

    /// Builds the sandbox `app` from pairs of a process and its dependency.
    fn config(entries: &[(&str, &str)], json: &str) -> SandboxConfigReadResults {
        let entries = entries.iter().map(|(process, dependency)| {
            let mut entry = entry(json, 1);
            entry.instances[0].name = format!("app/{process}.0");
            entry.instances[0].reports_readiness = true;
            entry
                .after
                .extend((!dependency.is_empty()).then(|| format!("app/{dependency}")));
            (process.to_string(), ConfigReadResult::Good(entry))
        });
        ConfigReadResult::Good([("app".to_string(), ConfigReadResult::Good(entries.collect()))].into())
    }

    fn starts_and_stops(actions: &[ContainerSupervisorAction]) -> Vec<String> {
        let all = action_strings(actions).into_iter();
        all.filter(|action| action.starts_with("st")).collect()
    }

    /// Handles `event` and the tick that follows each event.
    fn step(
        lifecycle: &mut ContainerSupervisionStateMachine,
        process: &str,
        event: ContainerLifecycleEvent,
    ) -> Vec<String> {
        let mut actions = lifecycle.handle(&format!("app/{process}.0"), event, at(5000));
        actions.extend(lifecycle.tick(at(5000)));
        starts_and_stops(&actions)
    }

    fn running_chain() -> ContainerSupervisionStateMachine {
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        let mut actions = starts_and_stops(&lifecycle.configure(&config(&CHAIN, "a"), at(0)));
        assert_eq!(lifecycle.deadline(), None, "waiting needs no timer");
        for process in ["db", "cache", "api"] {
            assert_eq!(actions, [format!("start app/{process}.0 a")]);
            assert_eq!(
                step(&mut lifecycle, process, ContainerLifecycleEvent::Started(7)),
                [""; 0]
            );
            actions = step(&mut lifecycle, process, ContainerLifecycleEvent::Ready(true));
        }
        lifecycle
    }

    #[test]
    fn shutdown_removal_and_update_stop_dependents_first() {
        for next in [None, Some(config(&[], "")), Some(config(&CHAIN, "b"))] {
            let mut lifecycle = running_chain();
            let actions = match &next {
                Some(next) => lifecycle.configure(next, at(5000)),
                None => lifecycle.terminate(at(5000)),
            };
            assert_eq!(starts_and_stops(&actions), ["stop app/api.0"]);
            assert_eq!(step(&mut lifecycle, "api", EXITED), ["stop app/cache.0"]);
            assert_eq!(step(&mut lifecycle, "cache", EXITED), ["stop app/db.0"]);
        }
    }

    #[test]
    fn deferred_stop_survives_a_reload() {
        let mut lifecycle = running_chain();
        lifecycle.configure(&config(&[], ""), at(5000));
        let mut lifecycle: ContainerSupervisionStateMachine =
            serde_json::from_str(&serde_json::to_string(&lifecycle).unwrap()).unwrap();
        assert_eq!(step(&mut lifecycle, "api", EXITED), ["stop app/cache.0"]);
    }

    #[test]
    fn crash_of_a_dependency_stops_nothing_but_delays_restarts() {
        let mut lifecycle = running_chain();
        assert_eq!(step(&mut lifecycle, "db", EXITED), ["start app/db.0 a"]);
        step(&mut lifecycle, "cache", EXITED);
        assert_eq!(starts_and_stops(&lifecycle.tick(at(9000))), [""; 0]);
        assert_eq!(lifecycle.blocked_instances()["app/cache.0"].name, "app/db");
    }

    #[test]
    fn dependent_starts_when_the_readiness_check_of_its_dependency_times_out() {
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        lifecycle.configure(&config(&CHAIN, "a"), at(0));
        step(&mut lifecycle, "db", ContainerLifecycleEvent::Started(7));
        assert_eq!(
            step(&mut lifecycle, "db", ContainerLifecycleEvent::Ready(false)),
            ["start app/cache.0 a"]
        );
    }

    #[test]
    fn dependent_starts_when_its_dependency_stays_stopped() {
        let mut config = config(&CHAIN, "a");
        if let ConfigReadResult::Good(sandboxes) = &mut config
            && let Some(ConfigReadResult::Good(entries)) = sandboxes.get_mut("app")
            && let Some(ConfigReadResult::Good(db)) = entries.get_mut("db")
        {
            db.instances[0].max_restarts = Some(0);
        }
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        lifecycle.configure(&config, at(0));
        step(&mut lifecycle, "db", ContainerLifecycleEvent::Started(7));
        assert_eq!(step(&mut lifecycle, "db", EXITED), ["start app/cache.0 a"]);
    }

    #[test]
    fn new_entry_does_not_start_against_an_outdated_dependency() {
        let mut lifecycle = running_chain();
        let actions = lifecycle.configure(&config(&[("admin", "db"), ("db", "")], "b"), at(5000));
        assert_eq!(starts_and_stops(&actions), ["stop app/api.0"]);
    }

    #[test]
    fn cycle_blocks_neither_starts_nor_stops() {
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        let actions = lifecycle.configure(&config(&[("a", "b"), ("b", "a")], "x"), at(0));
        assert_eq!(starts_and_stops(&actions).len(), 2);
        assert_eq!(starts_and_stops(&lifecycle.terminate(at(1))).len(), 2);
    }
}
