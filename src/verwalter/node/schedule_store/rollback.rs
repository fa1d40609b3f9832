//! Adjusts an earlier schedule for a rollback, so that the scheduler does not immediately deploy the newer
//! versions again.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use verwalter_model::application::status::{self, has_application_state};
use verwalter_model::application::variables::NETWORK_ROLE;
use verwalter_model::schedule::rollout::{self, RoleRolloutProgress};

/// The key under which a schedule lists its singleton daemons, which must never run on two nodes at the same
/// time. The value has the form `{"ROLE/DAEMON": {on, at, …}}`.
const ONCE_KEY: &str = "once";

/// The key under which a schedule lists the daemons that must stay on the nodes that hold their persistent
/// data. The value has the form `{"ROLE/DAEMON": {at, idle}}`.
const PINNED_KEY: &str = "pinned";
/// The key under which a schedule lists the rollouts that have finished but are still monitored. Such a
/// rollout is rolled back if its instances enter a crash loop.
const WATCHED_KEY: &str = "watched";
/// The key under which a schedule lists the nodes that operators have drained.
const DRAINED_KEY: &str = "drained";

/// Returns the data of the `earlier` schedule, adjusted so that it can replace the `active` schedule in a
/// rollback.
///
/// If the rollback changes the version of a role (application), the version in the active schedule is marked
/// as `failed`. Otherwise the scheduler would roll that version out again. Schedulers that use verwalter's
/// built-in Lua library retry a failed version only at an operator's request.
pub fn restored_data(earlier: &Map<String, Value>, active: &Map<String, Value>) -> Map<String, Value> {
    let mut data = earlier.clone();
    for (role, restored) in RoleRolloutProgress::all(earlier) {
        match (restored, RoleRolloutProgress::for_role(active, role)) {
            (Ok(restored), Ok(Some(current))) if restored != current && !restored.from.is_empty() => {
                data[rollout::KEY][role] = json!(abort_rollout(restored, current));
            }
            (Err(error), _) | (_, Err(error)) => {
                log::warn!(
                    "{error}; the rollback continues, but check with `verwalter roles` that {role:?} does \
                     not return to its newer version"
                )
            }
            _ => {}
        }
    }
    prevent_duplicate_instances(&mut data, active);
    // Drained nodes stay drained, because their maintenance may still be in progress.
    keep_active_value(&mut data, active, DRAINED_KEY);
    keep_active_value(&mut data, active, WATCHED_KEY);
    if has_application_state(active) {
        keep_applications(&mut data, active);
    }
    data
}

/// Leaves the applications of the built-in scheduler as they are in the `active` schedule. An earlier schedule
/// could repeat a job or start a database on a former data node.
fn keep_applications(data: &mut Map<String, Value>, active: &Map<String, Value>) {
    let names: BTreeSet<String> = [&*data, active]
        .into_iter()
        .filter_map(|schedule| schedule.get(status::KEY)?.as_object())
        .flat_map(|statuses| statuses.keys().cloned())
        .chain([NETWORK_ROLE.into()])
        .collect();
    let keep = |table: &mut Value, active_table: &Value| {
        let mut entries = table.as_object().cloned().unwrap_or_default();
        entries.retain(|name, _| !names.contains(name));
        entries.extend(
            names
                .iter()
                .filter_map(|name| Some((name.clone(), active_table.get(name)?.clone()))),
        );
        *table = entries.into();
    };
    let active_value = |key: &str| active.get(key).unwrap_or(&Value::Null);
    for key in ["roles", rollout::KEY] {
        keep(data.entry(key).or_insert(Value::Null), active_value(key));
    }
    let mut nodes = data
        .get("nodes")
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default();
    for host in active_value("nodes").as_object().into_iter().flat_map(Map::keys) {
        nodes.entry(host).or_insert_with(|| json!({}));
    }
    for (host, node) in nodes.iter_mut().filter(|(_, node)| node.is_object()) {
        keep(&mut node["roles"], &active_value("nodes")[host]["roles"]);
    }
    data.insert("nodes".into(), nodes.into());
    keep_active_value(data, active, status::KEY);
    keep_active_value(data, active, status::STATE_KEY);
}

/// Returns the rollout state of a role after an earlier schedule is restored. `restored` is the role's state
/// in that earlier schedule, and `current` is its state in the active schedule.
///
/// In the result, no rollout is in progress and the role stays at `restored.from`. If `current` targets a
/// different version, that version is marked as failed.
fn abort_rollout(restored: RoleRolloutProgress, current: RoleRolloutProgress) -> RoleRolloutProgress {
    let failed = if current.to != restored.from && !current.to.is_empty() {
        Some(current.to)
    } else {
        current.failed.or(restored.failed)
    };
    RoleRolloutProgress {
        to: restored.from.clone(),
        from: restored.from,
        failed,
        unknown_fields: restored.unknown_fields,
        ..RoleRolloutProgress::default()
    }
}

fn keep_active_value(data: &mut Map<String, Value>, active: &Map<String, Value>, key: &str) {
    match active.get(key) {
        Some(value) => drop(data.insert(key.into(), value.clone())),
        None => drop(data.remove(key)),
    }
}

/// Edits the restored schedule `data` so that singleton (`once`) daemons stay on the nodes where the `active`
/// schedule runs them. Such a daemon must never run on two nodes at the same time. The scheduler moves it
/// later, after it has exited on its current node.
///
/// Daemons with persistent data (pinned daemons) also stay where they are, because the nodes in the earlier
/// schedule do not have their current data.
fn prevent_duplicate_instances(data: &mut Map<String, Value>, active: &Map<String, Value>) {
    let tables = [data.get(ONCE_KEY), active.get(ONCE_KEY), active.get(PINNED_KEY)]
        .into_iter()
        .flatten();
    let names: BTreeSet<String> = tables
        .filter_map(Value::as_object)
        .flat_map(|table| table.keys().cloned())
        .collect();
    let nodes = data.get_mut("nodes").and_then(Value::as_object_mut);
    for (host, node) in nodes.into_iter().flatten() {
        for (role, daemon) in names.iter().filter_map(|name| name.split_once('/')) {
            let active_node = active.get("nodes").and_then(|nodes| nodes.get(host));
            let active_daemon =
                active_node.and_then(|node| node.get("roles")?.get(role)?.get("daemons")?.get(daemon));
            let restored_role = node.get_mut("roles").and_then(|roles| roles.get_mut(role));
            let Some(restored_daemons) =
                restored_role.and_then(|role| role.get_mut("daemons")?.as_object_mut())
            else {
                continue;
            };
            let Some(instances) = active_daemon.map(|daemon_config| daemon_config["instances"].clone())
            else {
                restored_daemons.remove(daemon);
                continue;
            };
            if let Some(restored_daemon) = restored_daemons.get_mut(daemon).and_then(Value::as_object_mut) {
                restored_daemon.insert("instances".into(), instances);
            }
        }
    }
    keep_active_value(data, active, ONCE_KEY);
    keep_active_value(data, active, PINNED_KEY);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restored_rollout_state(earlier: Value, active: Value) -> Value {
        let data = |state| {
            json!({"n": 1, "upgrades": {"shop": state}})
                .as_object()
                .cloned()
                .unwrap()
        };
        let mut data = restore(&data(earlier), &data(active));
        data["upgrades"]["shop"].take()
    }

    fn restore(earlier: &Map<String, Value>, active: &Map<String, Value>) -> Map<String, Value> {
        super::restored_data(earlier, active)
    }

    #[test]
    fn applications_stay_as_they_are() {
        let schedule = |version: &str, host: &str, own: u32| {
            let data = json!({
                "application_state": {"written_by": "toolbox/applications", "n": version}, "application_status": {"shop": {}},
                "roles": {"shop": {"hosts": version}, "own": own}, "upgrades": {"shop": {"from": version, "to": version}},
                "nodes": {"a": {"roles": {}}, host: {"roles": {"shop": {"version": version}}}},
            });
            data.as_object().cloned().unwrap()
        };
        assert_eq!(
            restore(&schedule("v1", "a", 1), &schedule("v2", "b", 2)),
            schedule("v2", "b", 1)
        );
    }

    #[test]
    fn marks_rolled_back_version_as_failed() {
        let at = |version: &str| json!({"from": version, "to": version});
        let with_failed =
            |version: &str, failed: &str| json!({"from": version, "to": version, "failed": failed});
        let halfway = json!({"from": "v1", "to": "v2", "done": {"a": 0}, "since": 7});
        assert_eq!(
            restored_rollout_state(at("v1"), at("v2")),
            with_failed("v1", "v2")
        );
        assert_eq!(
            restored_rollout_state(at("v1"), halfway.clone()),
            with_failed("v1", "v2")
        );
        assert_eq!(
            restored_rollout_state(halfway.clone(), at("v3")),
            with_failed("v1", "v3")
        );
        // Both schedules have the same version of this role (application), as when the operator rolls back
        // because of another role. The rollout state stays unchanged.
        assert_eq!(restored_rollout_state(at("v1"), at("v1")), at("v1"));
        assert_eq!(
            restored_rollout_state(at("v1"), with_failed("v1", "v2")),
            with_failed("v1", "v2")
        );
        assert_eq!(restored_rollout_state(halfway.clone(), halfway.clone()), halfway);
        // Restoring the newer schedule undoes the rollback.
        assert_eq!(
            restored_rollout_state(at("v2"), with_failed("v1", "v2")),
            with_failed("v2", "v1")
        );
        let plain = json!({"n": 1}).as_object().cloned().unwrap();
        assert_eq!(restore(&plain, &plain), plain);
    }

    #[test]
    fn unknown_fields_and_invalid_states_are_kept() {
        let current = json!({"from": "v2", "to": "v2"});
        assert_eq!(
            restored_rollout_state(
                json!({"from": "v1", "to": "v1", "why": "old", "canary": 3}),
                current.clone()
            ),
            json!({"from": "v1", "to": "v1", "failed": "v2", "canary": 3})
        );
        assert_eq!(
            restored_rollout_state(json!({"from": [1]}), current.clone()),
            json!({"from": [1]})
        );
        assert_eq!(
            restored_rollout_state(json!({"step": 1}), current),
            json!({"step": 1})
        );
    }

    #[test]
    fn drained_node_stays_drained() {
        let data = |drained: Value| json!({ "drained": drained }).as_object().cloned().unwrap();
        let (beta, gamma) = (data(json!({"beta": {}})), data(json!({"gamma": {}})));
        assert_eq!(restore(&beta, &gamma), gamma);
        assert_eq!(restore(&beta, &Map::new()), Map::new());
    }

    #[test]
    fn a_pinned_daemon_does_not_return_to_its_earlier_node() {
        let schedule = |host: &str| {
            let nodes = json!({host: {"roles": {"db": {"daemons": {"server": {"instances": 1}}}}}});
            let data = json!({"nodes": nodes, "pinned": {"db/server": {"at": {host: 1}}}});
            data.as_object().cloned().unwrap()
        };
        let restored = restore(&schedule("a"), &schedule("b"));
        assert_eq!(restored["pinned"], schedule("b")["pinned"]);
        assert_eq!(restored["nodes"]["a"]["roles"]["db"]["daemons"], json!({}));
    }

    #[test]
    fn once_daemon_is_not_started_on_second_node() {
        let at = |host: &str, image: &str| {
            let web = json!({"instances": 1, "image": image});
            let mut nodes = json!({"a": {"roles": {"shop": {"daemons": {"web": web}}}}, "b": {"roles": {"shop": {"daemons": {"web": web}}}}});
            nodes[host]["roles"]["shop"]["daemons"]["db"] = json!({"instances": 1, "image": image});
            let data = json!({"nodes": nodes, "once": {"shop/db": {"on": {host: 1}, "at": {host: 1}}}});
            data.as_object().cloned().unwrap()
        };
        assert_eq!(restore(&at("a", "old"), &at("a", "new")), at("a", "old"));
        let restored = restore(&at("a", "old"), &at("b", "new"));
        assert_eq!(restored["once"]["shop/db"]["on"], json!({"b": 1}));
        for host in ["a", "b"] {
            let daemons = &restored["nodes"][host]["roles"]["shop"]["daemons"];
            assert_eq!(
                (&daemons["db"], &daemons["web"]["image"]),
                (&Value::Null, &json!("old"))
            );
        }
    }
}
