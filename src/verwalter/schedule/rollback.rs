//! Adjusts an earlier schedule for a rollback, so that the scheduler does not immediately roll forward again.

use std::collections::BTreeSet;

use serde_json::{json, Map, Value};

use super::rollout::{self, RolloutState};

/// The schedule key of the daemons that must never run twice: `{"ROLE/DAEMON": {on, at, …}}`.
const ONCE: &str = "once";

/// The key of the daemons that are pinned to the nodes with their data: `{"ROLE/DAEMON": {at, idle}}`.
const PINNED: &str = "pinned";
/// The key of the finished rollouts that a crash loop can still roll back.
const WATCHED: &str = "watched";
/// The schedule key of the nodes that operators have drained.
const DRAINED: &str = "drained";

/// Returns the data of the `earlier` schedule, adjusted to replace the `active` schedule.
///
/// For each role whose version changes, the active version is marked as `failed`. Schedulers that use the
/// toolbox retry a failed version only at an operator's request.
pub fn data(earlier: &Map<String, Value>, present: &Map<String, Value>) -> Map<String, Value> {
    let mut data = earlier.clone();
    for (role, restored) in RolloutState::all(earlier) {
        match (restored, RolloutState::of_role(present, role)) {
            (Ok(restored), Ok(Some(current))) if restored != current && !restored.from.is_empty() => {
                data[rollout::KEY][role] = json!(settle(restored, current));
            }
            (Err(error), _) | (_, Err(error)) => {
                log::warn!(
                    "{error}; the rollback continues, but the scheduler may deploy the newer version of \
                     this role again, so watch it with `verwalter roles`"
                )
            }
            _ => {}
        }
    }
    start_nothing_twice(&mut data, present);
    // Drained nodes stay drained, because their maintenance may still be in progress.
    keep_present(&mut data, present, DRAINED);
    keep_present(&mut data, present, WATCHED);
    data
}

/// Ends the rollout in `restored` at its starting version, and marks the version that `current` was moving to as failed.
fn settle(restored: RolloutState, current: RolloutState) -> RolloutState {
    let failed = if current.to != restored.from && !current.to.is_empty() {
        Some(current.to)
    } else {
        current.failed.or(restored.failed)
    };
    RolloutState {
        to: restored.from.clone(),
        from: restored.from,
        failed,
        unknown_fields: restored.unknown_fields,
        ..RolloutState::default()
    }
}

fn keep_present(data: &mut Map<String, Value>, present: &Map<String, Value>, key: &str) {
    match present.get(key) {
        Some(value) => drop(data.insert(key.into(), value.clone())),
        None => drop(data.remove(key)),
    }
}

/// Keeps `once` daemons only on the nodes where the active schedule runs them. The scheduler moves such a
/// daemon after it has exited there.
///
/// Pinned daemons are treated the same way, because their earlier nodes do not have the current data.
fn start_nothing_twice(data: &mut Map<String, Value>, present: &Map<String, Value>) {
    let all = [data.get(ONCE), present.get(ONCE), present.get(PINNED)]
        .into_iter()
        .flatten();
    let names: BTreeSet<String> = all
        .filter_map(Value::as_object)
        .flat_map(|all| all.keys().cloned())
        .collect();
    let nodes = data.get_mut("nodes").and_then(Value::as_object_mut);
    for (host, node) in nodes.into_iter().flatten() {
        for (role, daemon) in names.iter().filter_map(|name| name.split_once('/')) {
            let now = present.get("nodes").and_then(|nodes| nodes.get(host));
            let now = now.and_then(|node| node.get("roles")?.get(role)?.get("daemons")?.get(daemon));
            let then = node.get_mut("roles").and_then(|roles| roles.get_mut(role));
            let Some(then) = then.and_then(|role| role.get_mut("daemons")?.as_object_mut()) else {
                continue;
            };
            let Some(instances) = now.map(|now| now["instances"].clone()) else {
                then.remove(daemon);
                continue;
            };
            if let Some(then) = then.get_mut(daemon).and_then(Value::as_object_mut) {
                then.insert("instances".into(), instances);
            }
        }
    }
    keep_present(data, present, ONCE);
    keep_present(data, present, PINNED);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn back(earlier: Value, present: Value) -> Value {
        let data = |state| {
            json!({"n": 1, "upgrades": {"shop": state}})
                .as_object()
                .cloned()
                .unwrap()
        };
        let mut data = data_of(&data(earlier), &data(present));
        data["upgrades"]["shop"].take()
    }

    fn data_of(earlier: &Map<String, Value>, present: &Map<String, Value>) -> Map<String, Value> {
        super::data(earlier, present)
    }

    #[test]
    fn the_version_that_is_left_is_not_tried_again() {
        let at = |version: &str| json!({"from": version, "to": version});
        let without = |version: &str, failed: &str| json!({"from": version, "to": version, "failed": failed});
        let halfway = json!({"from": "v1", "to": "v2", "done": {"a": 0}, "since": 7});
        assert_eq!(back(at("v1"), at("v2")), without("v1", "v2"));
        assert_eq!(back(at("v1"), halfway.clone()), without("v1", "v2"));
        assert_eq!(back(halfway.clone(), at("v3")), without("v1", "v3"));
        // The rollback was meant for a different role, so this role is unchanged.
        assert_eq!(back(at("v1"), at("v1")), at("v1"));
        assert_eq!(back(at("v1"), without("v1", "v2")), without("v1", "v2"));
        assert_eq!(back(halfway.clone(), halfway.clone()), halfway);
        // Restoring the newer schedule undoes the rollback.
        assert_eq!(back(at("v2"), without("v1", "v2")), without("v2", "v1"));
        let plain = json!({"n": 1}).as_object().cloned().unwrap();
        assert_eq!(data_of(&plain, &plain), plain);
    }

    #[test]
    fn unknown_fields_and_invalid_states_are_kept() {
        let current = json!({"from": "v2", "to": "v2"});
        assert_eq!(
            back(
                json!({"from": "v1", "to": "v1", "why": "old", "canary": 3}),
                current.clone()
            ),
            json!({"from": "v1", "to": "v1", "failed": "v2", "canary": 3})
        );
        assert_eq!(back(json!({"from": [1]}), current.clone()), json!({"from": [1]}));
        assert_eq!(back(json!({"step": 1}), current), json!({"step": 1}));
    }

    #[test]
    fn a_drained_machine_stays_so() {
        let data = |drained: Value| json!({ "drained": drained }).as_object().cloned().unwrap();
        let (beta, gamma) = (data(json!({"beta": {}})), data(json!({"gamma": {}})));
        assert_eq!(data_of(&beta, &gamma), gamma);
        assert_eq!(data_of(&beta, &Map::new()), Map::new());
    }

    #[test]
    fn a_pinned_daemon_does_not_return_to_its_earlier_node() {
        let schedule = |host: &str| {
            let nodes = json!({host: {"roles": {"db": {"daemons": {"server": {"instances": 1}}}}}});
            let data = json!({"nodes": nodes, "pinned": {"db/server": {"at": {host: 1}}}});
            data.as_object().cloned().unwrap()
        };
        let restored = data_of(&schedule("a"), &schedule("b"));
        assert_eq!(restored["pinned"], schedule("b")["pinned"]);
        assert_eq!(restored["nodes"]["a"]["roles"]["db"]["daemons"], json!({}));
    }

    #[test]
    fn what_must_not_run_twice_stays_where_it_is() {
        let at = |host: &str, image: &str| {
            let web = json!({"instances": 1, "image": image});
            let mut nodes = json!({"a": {"roles": {"shop": {"daemons": {"web": web}}}}, "b": {"roles": {"shop": {"daemons": {"web": web}}}}});
            nodes[host]["roles"]["shop"]["daemons"]["db"] = json!({"instances": 1, "image": image});
            let data = json!({"nodes": nodes, "once": {"shop/db": {"on": {host: 1}, "at": {host: 1}}}});
            data.as_object().cloned().unwrap()
        };
        assert_eq!(data_of(&at("a", "old"), &at("a", "new")), at("a", "old"));
        let back = data_of(&at("a", "old"), &at("b", "new"));
        assert_eq!(back["once"]["shop/db"]["on"], json!({"b": 1}));
        for host in ["a", "b"] {
            let daemons = &back["nodes"][host]["roles"]["shop"]["daemons"];
            assert_eq!(
                (&daemons["db"], &daemons["web"]["image"]),
                (&Value::Null, &json!("old"))
            );
        }
    }
}
