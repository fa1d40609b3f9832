//! Relates a service to its dependencies. A service starts after them, and gets its stop signal before them. The exit of a
//! dependency never stops a dependent.

use std::collections::BTreeSet;

use crate::{FinalState, Phase, Readiness, ServiceLifecycle};

/// The effect of a dependency that has failed for good, or has missed its readiness timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailedDependency {
    /// The dependents wait until the user has repaired it.
    Blocks,
    /// The dependents start without it, because nobody may be there to notice that they wait.
    Releases,
}

impl ServiceLifecycle {
    /// Returns whether the services that wait for this one may start.
    pub fn releases_dependents(&self, failed: FailedDependency) -> bool {
        match self.phase() {
            Phase::Exited(FinalState::Finished) => true,
            Phase::Exited(_) | Phase::Running(Readiness::TimedOut) => failed == FailedDependency::Releases,
            _ => self.is_serving(),
        }
    }
}

/// Returns the direct and indirect dependencies of `service`. They include `service` if it is part of a cycle.
pub fn all_dependencies<K: Ord + Copy, I: IntoIterator<Item = K>>(
    service: K,
    direct: impl Fn(K) -> I,
) -> BTreeSet<K> {
    let mut found = BTreeSet::new();
    let mut pending = Vec::from_iter(direct(service));
    while let Some(dependency) = pending.pop() {
        if found.insert(dependency) {
            pending.extend(direct(dependency));
        }
    }
    found
}

/// Returns whether the stop signal of `service` must wait, because one of the `stopping` services depends on it.
/// Dependencies within a cycle are ignored, so that they cannot block a shutdown.
pub fn has_stopping_dependent<K: Ord + Copy, I: IntoIterator<Item = K>>(
    service: K,
    stopping: impl IntoIterator<Item = K>,
    direct: impl Fn(K) -> I,
) -> bool {
    stopping.into_iter().any(|other| {
        all_dependencies(other, &direct).contains(&service)
            && !all_dependencies(service, &direct).contains(&other)
    })
}
