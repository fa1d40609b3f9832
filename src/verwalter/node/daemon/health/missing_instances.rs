//! Compares the instances that the schedule assigns to this node with those that lithos reports.

use serde_json::{Map, Value};
use verwalter_model::instances::InstancesByRole;
use verwalter_model::instances::state::ReportedInstancePhase;
use verwalter_model::schedule::roles::{has_instances, on_node};

/// Returns the roles (applications) for which the schedule assigns instances to `node`, but for which lithos
/// reports none.
///
/// A role can also be started without lithos. This function therefore checks only the roles that have a
/// lithos sandbox file, as reported by `has_sandbox`.
pub fn roles<'a>(
    schedule: &'a Map<String, Value>,
    node: &str,
    reported: &InstancesByRole,
    has_sandbox: impl Fn(&str) -> bool,
) -> Vec<&'a str> {
    let wants_instances = |role: &Value| role.as_object().is_some_and(has_instances);
    let is_supervised = |name: &str| {
        let daemons = reported
            .get(name)
            .into_iter()
            .flat_map(|daemons| daemons.values());
        daemons
            .flatten()
            .any(|instance| instance.state != ReportedInstancePhase::Unknown)
    };
    on_node(schedule, node)
        .filter(|(name, role)| wants_instances(role) && !is_supervised(name) && has_sandbox(name))
        .map(|(name, _)| name.as_str())
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn roles_without_supervised_instances_are_missing() {
        let role = |instances: u32| json!({"daemons": {"web": {"instances": instances}}});
        let schedule = json!({"nodes": {"alpha": {"roles": {
            "running": role(2), "stopped": role(2), "never-started": role(1), "idle": role(0), "systemd": role(1), "files": [],
        }}}});
        let reported =
            json!({"running": {"web": [{"state": "ready"}]}, "stopped": {"web": [{"state": "unknown"}]}});
        let reported = serde_json::from_value(reported).unwrap();
        let missing = |node| {
            roles(schedule.as_object().unwrap(), node, &reported, |role| {
                role != "systemd"
            })
        };
        assert_eq!(missing("alpha"), ["never-started", "stopped"]);
        assert!(missing("beta").is_empty());
    }
}
