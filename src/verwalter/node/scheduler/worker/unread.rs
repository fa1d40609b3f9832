//! Protects applications whose metadata files in `runtime/` have never been readable on this node.
//!
//! The scheduler runs without that metadata and would treat those applications as removed. Each such
//! application therefore keeps its part of the previous schedule until its files have been read.

use serde_derive::Deserialize;
use serde_json::{Map, Value};

use crate::scheduler::runtime::is_version;

/// The field of the scheduler input that lists the application metadata files that this node has never been
/// able to read. Each file is given as a list of path components.
pub const UNREAD_FIELD: &str = "unread";

#[derive(Deserialize)]
struct SkippedMetadataAndParents {
    #[serde(default)]
    unread: Vec<Vec<String>>,
    parents: Vec<Map<String, Value>>,
}

/// Prevents unreadable metadata files from changing the roles (applications) in a schedule. If this node has
/// never been able to read a role's metadata, the role's entries are copied from the active schedule in
/// `state` to the new `schedule`.
///
/// A directory or file in `runtime/` belongs to the role with the same name. If there is no such role, the
/// unreadable files belong to all roles that use the version that they describe.
pub fn preserve_affected_roles(schedule: &mut Map<String, Value>, state: &str) {
    // Skip this function if the JSON text has no non-empty list of unreadable files (`unread`). Use a text
    // search for the check, because parsing the whole input takes longer than most scheduler runs.
    if !state.contains("\"unread\":[[") {
        return;
    }
    let Ok(SkippedMetadataAndParents { unread, parents }) = serde_json::from_str(state) else {
        return;
    };
    let Some(parent) = parents.first() else { return };
    let names = role_names(parent);
    for role in &names {
        if unread.iter().any(|keys| affects_role(keys, role, &names, parent)) {
            for path in role_table_paths(schedule) {
                let previous_entry = object_at(parent, &path)
                    .and_then(|role_table| role_table.get(role))
                    .cloned();
                if previous_entry.is_none() && object_at(schedule, &path).is_none() {
                    continue;
                }
                let Some(role_table) = object_at_mut(schedule, &path) else {
                    continue;
                };
                match previous_entry {
                    Some(entry) => drop(role_table.insert(role.clone(), entry)),
                    None => drop(role_table.remove(role)),
                }
            }
        }
    }
}

/// Returns whether the application `role` depends on the unreadable metadata file whose path components are
/// `keys`. If the file describes a version that the active schedule `parent` does not mention, that version
/// is new and no application depends on it yet.
fn affects_role(keys: &[String], role: &str, names: &[String], parent: &Map<String, Value>) -> bool {
    let Some(directory) = keys.first() else {
        return true;
    };
    let Some(version) = keys.get(1).filter(|key| is_version(key)) else {
        return directory == role;
    };
    let parts = role_table_paths(parent);
    let mut parts = parts.iter().filter_map(|path| object_at(parent, path)?.get(role));
    (directory == role || !names.contains(directory)) && parts.any(|part| mentions_version(part, version))
}

fn mentions_version(value: &Value, version: &str) -> bool {
    match value {
        Value::String(text) => text == version,
        Value::Array(items) => items.iter().any(|value| mentions_version(value, version)),
        Value::Object(fields) => fields.values().any(|value| mentions_version(value, version)),
        _ => false,
    }
}

/// Finds the objects in `schedule` whose keys are role (application) names. Returns the path of each such
/// object as a list of JSON keys.
fn role_table_paths(schedule: &Map<String, Value>) -> Vec<Vec<String>> {
    let nodes = schedule.get("nodes").and_then(Value::as_object);
    let names = nodes.into_iter().flat_map(|nodes| nodes.keys());
    let nodes = names.map(|name| vec!["nodes".into(), name.clone(), "roles".into()]);
    let top = ["roles", "upgrades"].map(|name| vec![name.to_string()]);
    top.into_iter().chain(nodes).collect()
}

fn role_names(schedule: &Map<String, Value>) -> Vec<String> {
    let paths = role_table_paths(schedule);
    let tables = paths.iter().filter_map(|path| object_at(schedule, path));
    let mut names: Vec<String> = tables.flat_map(|roles| roles.keys().cloned()).collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn object_at<'a>(schedule: &'a Map<String, Value>, path: &[String]) -> Option<&'a Map<String, Value>> {
    let step = |current: &'a Map<String, Value>, key: &String| current.get(key)?.as_object();
    path.iter().try_fold(schedule, step)
}

/// Returns the object at `path`, and creates any missing objects along the way.
fn object_at_mut<'a>(
    schedule: &'a mut Map<String, Value>,
    path: &[String],
) -> Option<&'a mut Map<String, Value>> {
    path.iter().try_fold(schedule, |current, key| {
        let next = current
            .entry(key.as_str())
            .or_insert_with(|| Value::Object(Map::new()));
        next.as_object_mut()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the result of `preserve_affected_roles` for a sample schedule. `unread` lists the metadata
    /// files that the scheduler could not read.
    fn schedule_with_unread(unread: Value) -> Value {
        let web = json!({"version": "v1", "daemons": {"web": {"instances": 1}}});
        let parent = json!({
            "roles": {"shop": {"template": "t"}, "site": {"template": "t"}},
            "nodes": {"a": {"roles": {"shop": web, "site": web}}, "gone": {"roles": {"shop": web}}},
            "upgrades": {"shop": {"from": "v1", "to": "v2"}},
        });
        let state = format!("{{\"parents\":[{parent}],\"runtime\":{{}},\"unread\":{unread}}}");
        let new = json!({"roles": {}, "nodes": {"a": {"roles": {}}, "b": {"roles": {"shop": {"x": 1}}}}});
        let mut new = new.as_object().unwrap().clone();
        preserve_affected_roles(&mut new, &state);
        new.into()
    }

    #[test]
    fn application_with_unread_metadata_keeps_its_schedule() {
        let shop = schedule_with_unread(json!([["shop", "v1"]]));
        assert_eq!(shop["nodes"]["a"]["roles"]["shop"]["version"], "v1");
        assert_eq!(shop["nodes"]["b"]["roles"], json!({}));
        assert_eq!(shop["nodes"]["a"]["roles"].get("site"), None);
        assert_eq!(shop["nodes"].get("gone"), None);
        assert_eq!(shop["roles"]["shop"]["template"], "t");
        assert_eq!(shop["upgrades"]["shop"]["from"], "v1");
        for unread_keys in [
            json!([["shop", "settings"]]),
            json!([["shop"]]),
            json!([["shop", "v2", "x"]]),
        ] {
            assert_eq!(schedule_with_unread(unread_keys), shop);
        }
        assert!(
            schedule_with_unread(json!([[]]))["nodes"]["a"]["roles"]
                .get("site")
                .is_some()
        );
    }

    #[test]
    fn unread_new_version_affects_no_role() {
        let unmodified = schedule_with_unread(json!([]));
        assert_eq!(unmodified["nodes"]["b"]["roles"]["shop"]["x"], 1);
        assert_eq!(schedule_with_unread(json!([["shop", "v3"]])), unmodified);
        assert_eq!(schedule_with_unread(json!([["other"]])), unmodified);
        let both = schedule_with_unread(json!([["other", "v1"]]));
        assert!(
            both["nodes"]["a"]["roles"].get("shop").is_some()
                && both["nodes"]["a"]["roles"].get("site").is_some()
        );
    }
}
