//! Plans rolling updates. For one service (processes file entry), it decides how many containers should exist
//! and which outdated containers may stop now. This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::desired::DesiredDaemonConfig;
use super::slot::SupervisedContainerInstance;

/// The next step in the rolling update of one service (processes file entry).
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RollingUpdateStep {
    /// The number of containers that should exist, including the extra (surge) instances that run during the
    /// update. Their indexes start at 0.
    pub target_count: u32,
    /// The indexes of the containers to stop, so that they restart with the current configuration.
    pub replace: Vec<u32>,
    /// The indexes below `target_count` that must have no container.
    pub vacant: BTreeSet<u32>,
}

/// Plans the next step of the rolling update of the processes file entry `entry`. `slots` holds the state of
/// its instances by index.
pub fn plan(
    entry: &DesiredDaemonConfig,
    slots: &BTreeMap<u32, SupervisedContainerInstance>,
) -> RollingUpdateStep {
    let regular = to_u32_count(entry.instances.len());
    let outdated: Vec<u32> = slots
        .iter()
        .filter(|(index, slot)| is_outdated(entry, **index, slot))
        .map(|(index, _)| *index)
        .collect();
    let rolling = entry.max_unavailable.is_some();
    let mut target_count = regular;
    if entry.keeps_surge || rolling && needs_surge_instances(entry, slots, &outdated) {
        target_count += to_u32_count(entry.surge_instances.len());
    }
    let outdated = outdated.into_iter().filter(|index| *index < target_count);
    let vacant = vacant_indexes(entry, slots);
    let replace = match entry.max_unavailable {
        None => outdated.collect(),
        Some(max_unavailable) => select_batch(
            entry,
            slots,
            outdated,
            |index| index < target_count && !vacant.contains(&index),
            max_unavailable,
        ),
    };
    RollingUpdateStep {
        target_count,
        replace,
        vacant,
    }
}

/// With `keep-surge`, returns the indexes that hold no outdated container and are not needed for a current one.
/// The result depends only on the containers, so a restarted supervisor makes the same choice.
fn vacant_indexes(
    entry: &DesiredDaemonConfig,
    slots: &BTreeMap<u32, SupervisedContainerInstance>,
) -> BTreeSet<u32> {
    if !entry.keeps_surge {
        return BTreeSet::new();
    }
    let rank = |index: u32| match slots.get(&index) {
        Some(slot) if slot.life.is_stopping() || is_outdated(entry, index, slot) => None,
        Some(slot) if slot.is_available() => Some(0),
        Some(slot) if slot.json().is_some() => Some(1),
        // A crashed instance keeps its index, and with it its restart delay and its exit history.
        Some(slot) if !slot.history.is_empty() => Some(2),
        Some(_) => Some(3),
        None => Some(4),
    };
    let indexes = 0..to_u32_count(entry.all_instances().count());
    let ranked = BTreeSet::from_iter(indexes.filter_map(|index| Some((rank(index)?, index))));
    ranked
        .into_iter()
        .skip(entry.instances.len())
        .map(|(_, index)| index)
        .collect()
}

fn to_u32_count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX / 2)
}

/// Returns whether the container is alive with an outdated configuration or image and is not already
/// stopping.
fn is_outdated(entry: &DesiredDaemonConfig, index: u32, slot: &SupervisedContainerInstance) -> bool {
    let is_current = entry.instance(index).is_some_and(|desired| slot.matches(desired));
    !slot.life.is_stopping() && slot.json().is_some() && !is_current
}

/// Returns whether a rolling update needs its extra (surge) instances to run. They start when a regular
/// instance is outdated, and they run until all regular instances are available.
fn needs_surge_instances(
    entry: &DesiredDaemonConfig,
    slots: &BTreeMap<u32, SupervisedContainerInstance>,
    outdated: &[u32],
) -> bool {
    let regular = to_u32_count(entry.instances.len());
    if outdated.iter().any(|index| *index < regular) {
        return true;
    }
    let has_surge_instance = slots.range(regular..).any(|(_, slot)| slot.json().is_some());
    has_surge_instance
        && !(0..regular).all(|index| {
            slots
                .get(&index)
                .is_some_and(SupervisedContainerInstance::is_available)
        })
}

/// Selects the outdated instances that a rolling update may stop now.
///
/// Outdated instances that are not ready, or are already stopping, are selected at once. Ready instances are
/// selected only while enough other instances remain available. Instances that `is_wanted` rejects
/// do not count as available, because they are being stopped.
fn select_batch(
    entry: &DesiredDaemonConfig,
    slots: &BTreeMap<u32, SupervisedContainerInstance>,
    outdated: impl Iterator<Item = u32>,
    is_wanted: impl Fn(u32) -> bool,
    max_unavailable: usize,
) -> Vec<u32> {
    // If the rolling update may not start extra (surge) instances, at least one instance must be allowed to
    // be unavailable. Otherwise the update could never progress.
    let max_unavailable = if entry.surge_instances.is_empty() {
        max_unavailable.max(1)
    } else {
        max_unavailable
    };
    let min_available = entry.instances.len().saturating_sub(max_unavailable);
    let available = slots
        .iter()
        .filter(|(index, slot)| is_wanted(**index) && slot.is_available());
    let mut available_count = available.count();
    let outdated = Vec::from_iter(outdated);
    let has_spare_index = outdated.len() < entry.all_instances().count() && !entry.surge_instances.is_empty();
    let mut chosen = Vec::new();
    for (index, slot) in outdated
        .into_iter()
        .filter_map(|index| Some((index, slots.get(&index)?)))
    {
        // An overloaded instance fails its check, but is better than none while its replacement starts.
        let is_last_resort =
            slot.life.is_unhealthy() && available_count == 0 && min_available > 0 && has_spare_index;
        if !slot.life.is_serving() && !is_last_resort || available_count > min_available {
            available_count -= usize::from(slot.is_available());
            chosen.push(index);
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::tests::{at, config_with, entry, running_lifecycle};
    use super::super::{
        ConfigReadResult, ContainerExitDetails, ContainerLifecycleEvent, ContainerSupervisionStateMachine,
        ContainerSupervisorAction,
    };
    use super::*;

    /// Builds an entry with three instances that are replaced one at a time, with a restart timeout of one
    /// second.
    fn rolling_entry(json: &str, lacks_readiness_check: bool) -> DesiredDaemonConfig {
        let mut entry = entry(json, 3);
        entry.max_unavailable = Some(1);
        for instance in &mut entry.instances {
            (
                instance.lacks_readiness_check,
                instance.reports_readiness,
                instance.restart_timeout,
            ) = (lacks_readiness_check, true, Duration::from_secs(1));
        }
        entry
    }

    /// Starts a rolling update whose first new instance reports readiness at 10 s. Returns the state machine
    /// and its next actions.
    fn start_rollout(
        lacks_readiness_check: bool,
    ) -> (ContainerSupervisionStateMachine, Vec<ContainerSupervisorAction>) {
        let mut lifecycle = running_lifecycle(rolling_entry("a", lacks_readiness_check));
        assert!(lifecycle.tick(at(5000)).is_empty());
        let actions = lifecycle.configure(
            &config_with(Some(ConfigReadResult::Good(rolling_entry(
                "b",
                lacks_readiness_check,
            )))),
            at(10_000),
        );
        assert_eq!(actions, [ContainerSupervisorAction::Stop("app/web.0".into())]);
        lifecycle.handle(
            "app/web.0",
            ContainerLifecycleEvent::Exited(ContainerExitDetails::FAILURE),
            at(10_000),
        );
        lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(9), at(10_000));
        let next = lifecycle.handle("app/web.0", ContainerLifecycleEvent::Ready(true), at(10_000));
        (lifecycle, next)
    }

    fn entry_with_kept_surge(json: &str, count: u32) -> DesiredDaemonConfig {
        let mut entry = entry(json, count + 1);
        entry.surge_instances = entry.instances.split_off(count as usize);
        (entry.keeps_surge, entry.max_unavailable) = (true, Some(0));
        entry
    }

    #[test]
    fn kept_surge_starts_each_instance_once_and_loses_no_capacity() {
        for count in 1..=3 {
            let mut lifecycle = running_lifecycle(entry_with_kept_surge("a", count));
            for (json, now) in [("b", at(10_000)), ("c", at(20_000)), ("d", at(30_000))] {
                let config = config_with(Some(ConfigReadResult::Good(entry_with_kept_surge(json, count))));
                let (mut actions, mut starts) = (lifecycle.configure(&config, now), 0);
                while let Some(action) = actions.pop() {
                    assert!(
                        lifecycle
                            .slots()
                            .filter(|(.., slot)| slot.life.is_serving())
                            .count()
                            >= count as usize
                    );
                    let (name, event) = match action {
                        ContainerSupervisorAction::Start(instance) => {
                            starts += 1;
                            (instance.name, ContainerLifecycleEvent::Started(9))
                        }
                        ContainerSupervisorAction::Stop(name) => (
                            name,
                            ContainerLifecycleEvent::Exited(ContainerExitDetails::FAILURE),
                        ),
                        _ => continue,
                    };
                    actions.extend(lifecycle.handle(&name, event, now));
                }
                assert_eq!(starts, count);
                assert_eq!(
                    Vec::from_iter(lifecycle.slots().map(|(.., slot)| slot.json())),
                    vec![Some(json); count as usize]
                );
                assert_eq!(lifecycle.preview().len(), count as usize);
            }
        }
    }

    #[test]
    fn kept_surge_instance_that_crashes_is_not_replaced_by_a_fresh_one() {
        let mut lifecycle = running_lifecycle(entry_with_kept_surge("a", 1));
        let config = config_with(Some(ConfigReadResult::Good(entry_with_kept_surge("b", 1))));
        lifecycle.configure(&config, at(10_000));
        lifecycle.handle("app/web.1", ContainerLifecycleEvent::Started(9), at(10_000));
        for name in ["app/web.1", "app/web.0"] {
            lifecycle.handle(
                name,
                ContainerLifecycleEvent::Exited(ContainerExitDetails::FAILURE),
                at(10_001),
            );
        }
        let statuses = lifecycle
            .instance_statuses()
            .map(|(_, index, (status, _))| (index, status.restarts));
        assert_eq!(Vec::from_iter(statuses), [(1, 1)]);
    }

    #[test]
    fn instance_without_readiness_check_must_pass_probation() {
        let (_, next) = start_rollout(false);
        assert_eq!(next, [ContainerSupervisorAction::Stop("app/web.1".into())]);
        let (mut lifecycle, next) = start_rollout(true);
        assert_eq!((next, lifecycle.deadline()), (vec![], Some(at(11_000))));
        assert!(lifecycle.clone().tick(at(10_999)).is_empty());
        assert_eq!(
            lifecycle.clone().tick(at(11_000)),
            [ContainerSupervisorAction::Stop("app/web.1".into())]
        );
        for n in 0..20 {
            let millis = 10_500 + n * 1000;
            lifecycle.handle(
                "app/web.0",
                ContainerLifecycleEvent::Exited(ContainerExitDetails::FAILURE),
                at(millis),
            );
            assert!(
                matches!(
                    lifecycle.tick(at(millis + 500))[..],
                    [ContainerSupervisorAction::Start(_)]
                ),
                "{n}"
            );
            lifecycle.handle(
                "app/web.0",
                ContainerLifecycleEvent::Started(10),
                at(millis + 500),
            );
            assert_eq!(
                lifecycle.handle(
                    "app/web.0",
                    ContainerLifecycleEvent::Ready(true),
                    at(millis + 500)
                ),
                []
            );
        }
    }

    #[test]
    fn instance_that_crashed_must_pass_probation_despite_readiness() {
        for in_place in [false, true] {
            let (mut lifecycle, _) = start_rollout(false);
            lifecycle.handle(
                "app/web.1",
                ContainerLifecycleEvent::Exited(ContainerExitDetails::FAILURE),
                at(10_001),
            );
            lifecycle.handle("app/web.1", ContainerLifecycleEvent::Started(9), at(10_100));
            if in_place {
                drop(lifecycle.handle(
                    "app/web.1",
                    ContainerLifecycleEvent::Restarted(ContainerExitDetails::FAILURE),
                    at(10_200),
                ))
            } else {
                lifecycle.handle(
                    "app/web.1",
                    ContainerLifecycleEvent::Exited(ContainerExitDetails::FAILURE),
                    at(10_200),
                );
                lifecycle.tick(at(11_100));
                lifecycle.handle("app/web.1", ContainerLifecycleEvent::Started(10), at(11_100));
            }
            assert_eq!(
                lifecycle.handle("app/web.1", ContainerLifecycleEvent::Ready(true), at(11_200)),
                []
            );
            assert_eq!(
                lifecycle.tick(at(12_200)),
                [ContainerSupervisorAction::Stop("app/web.2".into())]
            );
        }
    }
}
