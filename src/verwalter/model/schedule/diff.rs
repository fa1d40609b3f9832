//! Computes the differences between two schedules for each node and role, and formats them as text or JSON.

use std::collections::BTreeSet;
use std::fmt::Write;

use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::schedule::roles;

/// The way in which a new schedule changes a role (application) on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleChangeKind {
    /// The role is added to the node.
    Added,
    /// The role is removed from the node.
    Removed,
    /// The role stays on the node, but its variables change.
    Changed,
}

/// The old and the new value of a changed variable. A missing value is `null`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RoleVariableChange {
    /// The dotted path of the variable, such as `daemons.web.instances`.
    pub name: String,
    /// The value in the active schedule.
    pub before: Value,
    /// The value in the new schedule.
    pub after: Value,
}

/// A change to a role (application) on one node between two schedules.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ScheduledRoleChange {
    /// The hostname of the node.
    pub node: String,
    /// The name of the role.
    pub role: String,
    /// The kind of change: added, removed or changed.
    #[serde(rename = "what")]
    pub kind: RoleChangeKind,
    /// The variables whose values differ between the two schedules.
    pub variables: Vec<RoleVariableChange>,
}

/// Returns all differences between two schedules, sorted by node and role (application). Global, per-node and
/// per-role variables are merged before the comparison, so the result shows the values that templates
/// receive.
pub fn diff_schedules(before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<ScheduledRoleChange> {
    let nodes = |data: &Map<String, Value>| -> BTreeSet<String> {
        let nodes = data.get("nodes").and_then(Value::as_object);
        nodes.into_iter().flat_map(Map::keys).cloned().collect()
    };
    let mut changes = Vec::new();
    for node in nodes(before).union(&nodes(after)) {
        let (old, new) = (
            roles::roles_for_node(before, node, ""),
            roles::roles_for_node(after, node, ""),
        );
        let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        for role in names {
            let mut variables = Vec::new();
            let empty = Map::new();
            let (old_value, new_value) = (old.get(role), new.get(role));
            collect_differences(
                "",
                old_value.unwrap_or(&empty),
                new_value.unwrap_or(&empty),
                &mut variables,
            );
            let kind = match (old_value, new_value) {
                (None, _) => RoleChangeKind::Added,
                (_, None) => RoleChangeKind::Removed,
                _ if variables.is_empty() => continue,
                _ => RoleChangeKind::Changed,
            };
            changes.push(ScheduledRoleChange {
                node: node.clone(),
                role: role.clone(),
                kind,
                variables,
            });
        }
    }
    changes
}

/// Returns the first value that differs between two schedules.
pub fn first_difference(
    before: &Map<String, Value>,
    after: &Map<String, Value>,
) -> Option<RoleVariableChange> {
    let mut differences = Vec::new();
    collect_differences("schedule.", before, after, &mut differences);
    differences.into_iter().next()
}

fn collect_differences(
    parent: &str,
    before: &Map<String, Value>,
    after: &Map<String, Value>,
    differences: &mut Vec<RoleVariableChange>,
) {
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    for name in names {
        let (old_value, new_value) = (before.get(name), after.get(name));
        if old_value == new_value || (parent.is_empty() && matches!(&**name, "role" | "node" | "timestamp")) {
            continue;
        }
        let name = format!("{parent}{name}");
        if let (Some(Value::Object(old_value)), Some(Value::Object(new_value))) = (old_value, new_value) {
            collect_differences(&format!("{name}."), old_value, new_value, differences);
            continue;
        }
        differences.push(RoleVariableChange {
            name,
            before: old_value.cloned().unwrap_or_default(),
            after: new_value.cloned().unwrap_or_default(),
        });
    }
}

/// Formats changes for display, with one line per role and one line per changed variable. The variables of
/// removed roles are omitted.
pub fn format_changes(changes: &[ScheduledRoleChange]) -> String {
    let mut text = String::new();
    for change in changes {
        let sign = match change.kind {
            RoleChangeKind::Added => '+',
            RoleChangeKind::Removed => '-',
            RoleChangeKind::Changed => '~',
        };
        let _ = writeln!(
            text,
            "{sign} {}  {}",
            sanitize_for_terminal(&change.node),
            sanitize_for_terminal(&change.role)
        );
        let variables = change
            .variables
            .iter()
            .filter(|_| change.kind != RoleChangeKind::Removed);
        for RoleVariableChange { name, before, after } in variables {
            let name = sanitize_for_terminal(name);
            let _ = match before {
                Value::Null => writeln!(text, "    {name}: {after}"),
                _ => writeln!(text, "    {name}: {before} -> {after}"),
            };
        }
    }
    text
}

/// Replaces the control characters in `name` with `?`. Names in a schedule are untrusted, and a terminal
/// would interpret control characters.
pub fn sanitize_for_terminal(name: &str) -> String {
    name.replace(char::is_control, "?")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_added_removed_and_changed_roles() {
        let before = json!({
            "vars": {"zone": "a"},
            "roles": {"shop": {"template": "shop/v1"}},
            "nodes": {
                "alpha": {"roles": {"shop": {"daemons": {"web": {"instances": 1}}}, "same": {}}},
                "beta": {"roles": {"old\u{1b}[2J": {}}},
            },
        });
        let after = json!({
            "vars": {"zone": "a"},
            "roles": {"shop": {"template": "shop/v1"}, "new": {"x": [1]}},
            "nodes": {
                "alpha": {"roles": {"shop": {"daemons": {"web": {"instances": 2}}}, "same": {}}},
                "gamma": {"roles": {"new": {}}},
            },
        });
        let (before, after) = (before.as_object().unwrap(), after.as_object().unwrap());
        let differences = diff_schedules(before, after);
        let expected = "~ alpha  shop\n    daemons.web.instances: 1 -> 2\n- beta  old?[2J\n+ gamma  new\n    x: [1]\n    zone: \"a\"\n";
        assert_eq!(format_changes(&differences), expected);
        assert_eq!(json!(differences)[0]["what"], "changed");
        assert_eq!(diff_schedules(after, after), []);
    }
}
