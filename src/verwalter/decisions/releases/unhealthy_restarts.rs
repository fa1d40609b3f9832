//! Decides whether the nodes may restart the instances of a service that fail their health check.

use common::application::process::UnhealthyAction;

use super::process::{dependencies, ScheduledProcess, ScheduledRelease};
use super::ReleaseMachine;

impl ReleaseMachine<'_> {
    pub(super) fn restarts_unhealthy(
        &self,
        host: &str,
        version: &str,
        name: &str,
        service: &ScheduledProcess,
    ) -> bool {
        let release = self.records.release(version);
        // Each change reloads lithos, so restarts are paused only on demand. lithos delays them long enough for that.
        let is_failing = self.cluster_counts(name).failing > 0;
        let is_down = |other: &str| is_failing && self.is_down(other);
        service.spec.on_unhealthy == Some(UnhealthyAction::Restart)
            && !(is_failing && self.is_overloaded(host, name))
            && can_restart_help(release, name, |other| self.is_data_store(release, other), is_down)
    }
}

/// A restart would interrupt the recovery of a data store, and cannot repair a dependency. A data store counts as a
/// dependency even if no `after` names it.
fn can_restart_help(
    release: &ScheduledRelease,
    name: &str,
    is_data_store: impl Fn(&str) -> bool,
    is_down: impl Fn(&str) -> bool,
) -> bool {
    let needed = dependencies(release, name);
    let has_outage = release.iter().any(|(other, process)| {
        (process.is_active_service() || process.is_stopped)
            && is_down(other)
            && (needed.contains(other.as_str()) || is_data_store(other))
    });
    release.contains_key(name) && !is_data_store(name) && !has_outage
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn data_stores_and_services_with_a_dependency_that_is_down_keep_running() {
        let release: ScheduledRelease = serde_json::from_value(json!({
            "web": {"instances": 1, "after": ["migrate", "search"]},
            "migrate": {"instances": 1, "kind": "job", "after": ["cache"]},
            "cache": {"instances": 1},
            "search": {"is_stopped": true},
            "db": {"instances": 1},
            "worker": {"instances": 1},
        }))
        .unwrap();
        let restarts =
            |name, down: &str| can_restart_help(&release, name, |other| other == "db", |other| other == down);
        let blockers = release.keys().filter(|down| !restarts("web", down));
        assert_eq!(Vec::from_iter(blockers), ["cache", "db", "search"]);
        assert!(!restarts("db", "") && !restarts("removed", ""));
    }
}
