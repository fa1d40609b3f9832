//! Protects applications whose runtime metadata has never been readable on this node.
//!
//! The scheduler runs without that metadata and would treat those applications as removed. Each of them
//! therefore keeps its part of the previous schedule until its files have been read.

use serde_derive::Deserialize;
use serde_json::{Map, Value};

use crate::verwalter::runtime::is_version;

/// The field of the scheduler input that lists the key paths of metadata that has never been read.
pub const FIELD: &str = "unread";

#[derive(Deserialize)]
struct State {
    #[serde(default)]
    unread: Vec<Vec<String>>,
    parents: Vec<Map<String, Value>>,
}

/// Copies the entries of roles with unread metadata from the active schedule in `state` to the new
/// `schedule`.
///
/// Metadata belongs to the role that has the name of its directory or file in `runtime/`. If there is no such
/// role, it belongs to all roles that use the unread version.
pub fn keep(schedule: &mut Map<String, Value>, state: &str) {
    // Avoid parsing the input, which takes longer than most scheduler runs.
    if !state.contains("\"unread\":[[") {
        return;
    }
    let Ok(State { unread, parents }) = serde_json::from_str(state) else {
        return;
    };
    let Some(parent) = parents.first() else { return };
    let names = roles(parent);
    for role in &names {
        if unread.iter().any(|keys| concerns(keys, role, &names, parent)) {
            for path in places(schedule) {
                let part = get(parent, &path).and_then(|there| there.get(role)).cloned();
                if part.is_none() && get(schedule, &path).is_none() {
                    continue;
                }
                let Some(there) = get_mut(schedule, &path) else {
                    continue;
                };
                match part {
                    Some(part) => drop(there.insert(role.clone(), part)),
                    None => drop(there.remove(role)),
                }
            }
        }
    }
}

/// Returns true if the unread metadata at `keys` affects `role`. A version that the active schedule does not
/// mention is new and affects no role yet.
fn concerns(keys: &[String], role: &str, names: &[String], parent: &Map<String, Value>) -> bool {
    let Some(directory) = keys.first() else {
        return true;
    };
    let Some(version) = keys.get(1).filter(|key| is_version(key)) else {
        return directory == role;
    };
    let parts = places(parent);
    let mut parts = parts.iter().filter_map(|path| get(parent, path)?.get(role));
    (directory == role || !names.contains(directory)) && parts.any(|part| speaks_of(part, version))
}

fn speaks_of(value: &Value, version: &str) -> bool {
    match value {
        Value::String(text) => text == version,
        Value::Array(all) => all.iter().any(|value| speaks_of(value, version)),
        Value::Object(all) => all.values().any(|value| speaks_of(value, version)),
        _ => false,
    }
}

/// Returns the key paths of all objects in `schedule` that are keyed by role name.
fn places(schedule: &Map<String, Value>) -> Vec<Vec<String>> {
    let nodes = schedule.get("nodes").and_then(Value::as_object);
    let names = nodes.into_iter().flat_map(|nodes| nodes.keys());
    let nodes = names.map(|name| vec!["nodes".into(), name.clone(), "roles".into()]);
    let top = ["roles", "upgrades"].map(|name| vec![name.to_string()]);
    top.into_iter().chain(nodes).collect()
}

fn roles(schedule: &Map<String, Value>) -> Vec<String> {
    let all = places(schedule);
    let all = all.iter().filter_map(|path| get(schedule, path));
    let mut names: Vec<String> = all.flat_map(|roles| roles.keys().cloned()).collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn get<'a>(schedule: &'a Map<String, Value>, path: &[String]) -> Option<&'a Map<String, Value>> {
    let step = |here: &'a Map<String, Value>, key: &String| here.get(key)?.as_object();
    path.iter().try_fold(schedule, step)
}

/// Returns the object at `path`, and creates any missing objects along the way.
fn get_mut<'a>(schedule: &'a mut Map<String, Value>, path: &[String]) -> Option<&'a mut Map<String, Value>> {
    path.iter().try_fold(schedule, |here, key| {
        let next = here
            .entry(key.as_str())
            .or_insert_with(|| Value::Object(Map::new()));
        next.as_object_mut()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Returns the final schedule after a scheduler ran without the metadata listed in `unread`.
    fn kept(unread: Value) -> Value {
        let web = json!({"version": "v1", "daemons": {"web": {"instances": 1}}});
        let parent = json!({
            "roles": {"shop": {"template": "t"}, "site": {"template": "t"}},
            "nodes": {"a": {"roles": {"shop": web, "site": web}}, "gone": {"roles": {"shop": web}}},
            "upgrades": {"shop": {"from": "v1", "to": "v2"}},
        });
        let state = format!("{{\"parents\":[{parent}],\"runtime\":{{}},\"unread\":{unread}}}");
        let new = json!({"roles": {}, "nodes": {"a": {"roles": {}}, "b": {"roles": {"shop": {"x": 1}}}}});
        let mut new = new.as_object().unwrap().clone();
        keep(&mut new, &state);
        new.into()
    }

    #[test]
    fn an_application_that_cannot_be_read_keeps_its_part() {
        let shop = kept(json!([["shop", "v1"]]));
        assert_eq!(shop["nodes"]["a"]["roles"]["shop"]["version"], "v1");
        assert_eq!(shop["nodes"]["b"]["roles"], json!({}));
        assert_eq!(shop["nodes"]["a"]["roles"].get("site"), None);
        assert_eq!(shop["nodes"].get("gone"), None);
        assert_eq!(shop["roles"]["shop"]["template"], "t");
        assert_eq!(shop["upgrades"]["shop"]["from"], "v1");
        for whole in [
            json!([["shop", "settings"]]),
            json!([["shop"]]),
            json!([["shop", "v2", "x"]]),
        ] {
            assert_eq!(kept(whole), shop);
        }
        assert!(kept(json!([[]]))["nodes"]["a"]["roles"].get("site").is_some());
    }

    #[test]
    fn a_new_version_that_cannot_be_read_concerns_nobody() {
        let as_made = kept(json!([]));
        assert_eq!(as_made["nodes"]["b"]["roles"]["shop"]["x"], 1);
        assert_eq!(kept(json!([["shop", "v3"]])), as_made);
        assert_eq!(kept(json!([["other"]])), as_made);
        let both = kept(json!([["other", "v1"]]));
        assert!(
            both["nodes"]["a"]["roles"].get("shop").is_some()
                && both["nodes"]["a"]["roles"].get("site").is_some()
        );
    }
}
