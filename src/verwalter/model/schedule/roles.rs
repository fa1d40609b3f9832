//! Derives from a schedule which roles (applications) a node runs, and the template variables of each role.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use common::config::suggest::closest;
use serde_json::{Map, Value};

/// Returns the roles that are scheduled on `hostname` (the keys of `nodes.HOSTNAME.roles`), each with its
/// template variables.
///
/// The variables are merged from four objects in the schedule. In order of decreasing priority, these are the
/// role's entry on this node, the node's `vars`, the role's cluster-wide entry and the global `vars`. If the
/// highest-priority value of a variable is an object, the lower-priority objects are merged into it, one
/// level deep.
///
/// Three variables are then added. `role` is the role name. `node` is `hostname`, unless the schedule sets
/// it. `timestamp` is `time`, the time of the request in RFC 3339 format (UTC).
///
/// If the schedule has a value of another type where an object is expected, the value counts as an empty
/// object. This is needed because an empty Lua table is serialized as `[]`.
pub fn roles_for_node(
    data: &Map<String, Value>,
    hostname: &str,
    time: &str,
) -> BTreeMap<String, Map<String, Value>> {
    let node = child_object(child_object(Some(data), "nodes"), hostname);
    let names = child_object(node, "roles").into_iter().flat_map(Map::keys);
    names
        .map(|name| {
            let sources = [
                child_object(child_object(node, "roles"), name),
                child_object(node, "vars"),
                child_object(child_object(Some(data), "roles"), name),
                child_object(Some(data), "vars"),
            ];
            let mut vars = merge(sources.into_iter().flatten());
            vars.insert("role".into(), name.as_str().into());
            vars.entry("node").or_insert_with(|| hostname.into());
            vars.insert("timestamp".into(), time.into());
            (name.clone(), vars)
        })
        .collect()
}

/// Returns the sorted names of all roles in the schedule, both cluster-wide and per node.
pub fn names(data: &Map<String, Value>) -> Vec<String> {
    let nodes = child_object(Some(data), "nodes")
        .into_iter()
        .flat_map(Map::values);
    let node_roles = nodes.filter_map(|node| child_object(node.as_object(), "roles"));
    let names: BTreeSet<&String> = child_object(Some(data), "roles")
        .into_iter()
        .chain(node_roles)
        .flat_map(Map::keys)
        .collect();
    names.into_iter().cloned().collect()
}

/// Returns a warning if a malformed schedule leaves a node without roles (applications). The schedule is
/// malformed if its `nodes` value, a node's entry or a node's `roles` value is not an object, or if the key
/// `nodes` or `roles` is misspelled.
pub fn structure_warning(data: &Map<String, Value>) -> Option<String> {
    find_non_object_path(data)
        .map(|key_path| {
            format!("ignoring `{key_path}` in the schedule: it must be a table with names as keys")
        })
        .or_else(|| find_misspelled_key(data))
}

/// Returns a warning for each template that a scheduled role uses but that is missing from the configuration
/// directory `config`.
///
/// A directory without `templates/` contains only a scheduler, so it produces no warnings.
pub fn missing_templates(data: &Map<String, Value>, config: &Path) -> BTreeSet<String> {
    let templates = config.join("templates");
    let nodes = child_object(Some(data), "nodes").filter(|_| templates.is_dir());
    let roles = nodes
        .into_iter()
        .flat_map(Map::keys)
        .flat_map(|node| roles_for_node(data, node, ""));
    let used: BTreeSet<(String, String)> = roles
        .filter_map(|(role, variables)| Some((role, template(&variables)?.to_string())))
        .collect();
    let missing = used
        .into_iter()
        .filter(|(_, template)| !template.starts_with("builtin/") && !templates.join(template).is_dir());
    missing
        .map(|(role, template)| {
            format!(
                "warning: role {role:?} uses template {template:?}, which does not exist in {}; add the \
                 template there, or correct its name in the scheduler",
                templates.display()
            )
        })
        .collect()
}

/// Returns the cluster problems that the scheduler has reported, as pairs of the affected object and the
/// reason. The problems are part of the schedule, so every node can report them while that schedule is
/// active.
pub fn problems(schedule: &Map<String, Value>) -> impl Iterator<Item = (String, String)> + '_ {
    let problems = schedule.get("problems").and_then(Value::as_object);
    let entries = problems.into_iter().flatten();
    entries.filter_map(|(subject, reason)| Some((subject.clone(), reason.as_str()?.to_string())))
}

/// Returns the descriptions of the changes that the scheduler has made in `schedule`.
pub fn changes(schedule: &Map<String, Value>) -> impl Iterator<Item = &str> {
    let changes = schedule.get("changes").and_then(Value::as_array);
    changes.into_iter().flatten().filter_map(Value::as_str)
}

/// Returns the scheduler's rules for cantal, by name.
pub fn metric_rules(schedule: &Map<String, Value>) -> impl Iterator<Item = (&String, &Value)> + Clone {
    let rules = child_object(child_object(Some(schedule), "query_metrics"), "rules");
    rules.into_iter().flatten()
}

/// Detects a misspelled `nodes` or `roles` key. Such a schedule is valid, but runs nothing on the affected
/// nodes.
fn find_misspelled_key(schedule: &Map<String, Value>) -> Option<String> {
    let describe_typo = |table: &Map<String, Value>, key: &str| {
        let names = table.keys().map(String::as_str);
        if table.contains_key(key) {
            return None;
        }
        let typo = closest(key, names.filter(|name| *name != "roles"))?;
        Some(format!("{typo} instead of {key}, so nothing is scheduled there"))
    };
    let mut nodes = schedule
        .get("nodes")
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let node_typo = nodes.find_map(|(host, node)| {
        Some(format!(
            "nodes.{host} has {}",
            describe_typo(node.as_object()?, "roles")?
        ))
    });
    node_typo.or_else(|| {
        Some(format!(
            "the scheduler returns {}",
            describe_typo(schedule, "nodes")?
        ))
    })
}

fn find_non_object_path(data: &Map<String, Value>) -> Option<String> {
    let is_non_object = |value: &&Value| match value {
        Value::Null | Value::Object(_) => false,
        Value::Array(items) => !items.is_empty(),
        _ => true,
    };
    if data.get("nodes").filter(is_non_object).is_some() {
        return Some("nodes".into());
    }
    child_object(Some(data), "nodes")?
        .iter()
        .find_map(|(name, node)| {
            let key_path = format!("nodes.{name}");
            let roles = node
                .get("roles")
                .filter(is_non_object)
                .map(|_| format!("{key_path}.roles"));
            Some(node).filter(is_non_object).map(|_| key_path).or(roles)
        })
}

/// Returns the roles that the schedule assigns to `node`, with their variables for that node.
pub fn on_node<'a>(
    data: &'a Map<String, Value>,
    node: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    let node = child_object(child_object(Some(data), "nodes"), node);
    child_object(node, "roles").into_iter().flatten()
}

/// Returns the nodes that have `role`, with the role's variables for each node.
pub fn placements<'a>(
    data: &'a Map<String, Value>,
    role: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> {
    let nodes = child_object(Some(data), "nodes").into_iter().flatten();
    nodes.filter_map(move |(node, assignment)| Some((node, assignment["roles"].get(role)?)))
}

/// Returns the variables that `role` has on all nodes.
pub fn shared_variables<'a>(data: &'a Map<String, Value>, role: &str) -> Option<&'a Value> {
    data.get("roles")?.get(role)
}

/// Returns whether the `variables` of a role on one node have a daemon with instances.
pub fn has_instances(variables: &Map<String, Value>) -> bool {
    let mut daemons = child_object(Some(variables), "daemons")
        .into_iter()
        .flat_map(Map::values);
    daemons.any(|daemon| daemon["instances"].as_u64() > Some(0))
}

/// Returns the name of the template that the `variables` of a role select.
pub fn template(variables: &Map<String, Value>) -> Option<&str> {
    variables.get("template")?.as_str()
}

/// Returns the scheduler's record of the drain of `node`, if the node is drained.
pub fn drain_record<'a>(data: &'a Map<String, Value>, node: &str) -> Option<&'a Value> {
    data.get("drained")?.get(node)
}

fn child_object<'a>(parent: Option<&'a Map<String, Value>>, key: &str) -> Option<&'a Map<String, Value>> {
    parent?.get(key)?.as_object()
}

/// Merges variables from `sources`, which are ordered from the highest to the lowest priority.
fn merge<'a>(sources: impl Iterator<Item = &'a Map<String, Value>>) -> Map<String, Value> {
    let mut merged: Map<String, Value> = Map::new();
    for (key, value) in sources.flatten() {
        let Some(winner) = merged.get_mut(key) else {
            merged.insert(key.clone(), value.clone());
            continue;
        };
        if let (Value::Object(winner), Value::Object(lower)) = (winner, value) {
            for (key, value) in lower {
                winner.entry(key).or_insert_with(|| value.clone());
            }
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn roles_for_test_node(data: &Value) -> Value {
        json!(roles_for_node(
            data.as_object().unwrap(),
            "h",
            "2031-04-05T06:07:08Z"
        ))
    }

    #[test]
    fn variables_are_merged_two_levels_deep() {
        let data = json!({
            "vars": {"dns": {"a": 1, "b": {"x": 1}}, "tier": "base"},
            "roles": {"web": {"dns": {"b": {"y": 2}, "c": 3}, "tier": {"n": 1}, "template": "web/v1"}},
            "nodes": {"h": {
                "vars": {"zone": "z1"},
                "roles": {"web": {"dns": {"c": 9}, "daemons": {}}},
            }},
        });
        assert_eq!(
            roles_for_test_node(&data),
            json!({"web": {
                "dns": {"a": 1, "b": {"y": 2}, "c": 9}, "tier": {"n": 1}, "template": "web/v1", "zone": "z1",
                "daemons": {}, "role": "web", "node": "h", "timestamp": "2031-04-05T06:07:08Z",
            }})
        );
    }

    #[test]
    fn higher_priority_variable_wins() {
        let data = json!({
            "vars": {"x": {"deep": 0}, "node": "other", "role": "other"},
            "roles": {"r": {"d": 2, "e": 2, "x": 7}},
            "nodes": {"h": {"roles": {"r": {"a": 1, "e": 1, "x": {"own": 1}}}}},
        });
        let role = &roles_for_test_node(&data)["r"];
        assert_eq!(
            (&role["e"], &role["d"], &role["a"]),
            (&json!(1), &json!(2), &json!(1))
        );
        assert_eq!(
            role["x"],
            json!({"own": 1, "deep": 0}),
            "what is not an object is skipped"
        );
        assert_eq!((&role["node"], &role["role"]), (&json!("other"), &json!("r")));
    }

    #[test]
    fn missing_templates_are_reported_once_per_role() {
        let config = sys::testing::TestTempDir::new();
        let node = json!({"roles": {"shop": {}, "blog": {"template": "blog/v1"}}});
        let data = json!({"roles": {"shop": {"template": "shop/v2"}}, "nodes": {"a": node, "b": node}});
        let warnings = || Vec::from_iter(missing_templates(data.as_object().unwrap(), &config.0));
        assert!(warnings().is_empty());
        std::fs::create_dir_all(config.0.join("templates/blog/v1")).unwrap();
        let found = warnings();
        assert_eq!(found.len(), 1);
        assert!(found[0].contains(r#"role "shop" uses template "shop/v2", which does not exist"#));
    }

    #[test]
    fn lists_count_as_empty_objects() {
        let data = json!({
            "vars": [], "roles": {"z": []},
            "nodes": {"h": {"vars": [], "roles": {"a": [], "b": null, "c": "x"}}, "g": [], "i": {"roles": {"y": {}}}},
        });
        let roles = roles_for_test_node(&data);
        assert_eq!(roles.as_object().unwrap().len(), 3);
        assert_eq!(roles["b"]["role"], json!("b"));
        assert_eq!(names(data.as_object().unwrap()), ["a", "b", "c", "y", "z"]);
        for empty_schedule in [
            json!({}),
            json!({"nodes": []}),
            json!({"nodes": {"h": {"roles": []}}}),
        ] {
            assert_eq!(roles_for_test_node(&empty_schedule), json!({}));
        }
    }

    #[test]
    fn reports_path_of_non_object_value() {
        for (data, key_path) in [
            (
                json!({"nodes": {"a": {"roles": {"web": []}}, "b": {"roles": []}, "c": []}}),
                None,
            ),
            (json!({"nodes": []}), None),
            (json!({}), None),
            (json!({"nodes": 5}), Some("nodes")),
            (json!({"nodes": {"a": "web"}}), Some("nodes.a")),
            (json!({"nodes": {"a": {"roles": ["web"]}}}), Some("nodes.a.roles")),
        ] {
            assert_eq!(
                find_non_object_path(data.as_object().unwrap()).as_deref(),
                key_path,
                "{data}"
            );
        }
    }

    #[test]
    fn reports_misspelled_nodes_or_roles_key() {
        let warning_for = |schedule: Value| structure_warning(schedule.as_object().unwrap());
        let reason = warning_for(json!({"nodes": {"a": {"roles": {}}, "b": {"rolls": {}}}}));
        assert_eq!(
            reason.unwrap(),
            "nodes.b has rolls instead of roles, so nothing is scheduled there"
        );
        assert!(
            warning_for(json!({"node": {}}))
                .unwrap()
                .starts_with("the scheduler returns node instead of nodes,")
        );
        for valid_schedule in [
            json!({"roles": {}}),
            json!({"nodes": {"a": [], "b": {"vars": {}}}}),
        ] {
            assert_eq!(warning_for(valid_schedule), None);
        }
    }
}
