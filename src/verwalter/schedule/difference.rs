//! Computes the differences between two schedules for each node and role, and formats them as text or JSON.

use std::collections::BTreeSet;
use std::fmt::Write;

use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::verwalter::roles;

/// The kind of change to a role on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum What {
    /// The role is added to the node.
    Added,
    /// The role is removed from the node.
    Removed,
    /// The role stays on the node, but its variables change.
    Changed,
}

/// The old and the new value of a changed variable. A missing value is `null`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Variable {
    /// The dotted path of the variable, such as `daemons.web.instances`.
    pub name: String,
    /// The value in the active schedule.
    pub before: Value,
    /// The value in the new schedule.
    pub after: Value,
}

/// A role on a node that a new schedule would render differently.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// The hostname of the node.
    pub node: String,
    /// The name of the role.
    pub role: String,
    /// The kind of change: added, removed or changed.
    pub what: What,
    /// The variables whose values differ between the two schedules.
    pub variables: Vec<Variable>,
}

/// Returns all differences between two schedules, sorted by node and role. Variables are compared after
/// merging, as templates see them.
pub fn changes(before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<Change> {
    let nodes = |data: &Map<String, Value>| -> BTreeSet<String> {
        let nodes = data.get("nodes").and_then(Value::as_object);
        nodes.into_iter().flat_map(Map::keys).cloned().collect()
    };
    let mut changes = Vec::new();
    for node in nodes(before).union(&nodes(after)) {
        let (old, new) = (roles::of_node(before, node, ""), roles::of_node(after, node, ""));
        let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        for role in names {
            let mut variables = Vec::new();
            let empty = Map::new();
            let (was, is) = (old.get(role), new.get(role));
            compare("", was.unwrap_or(&empty), is.unwrap_or(&empty), &mut variables);
            let what = match (was, is) {
                (None, _) => What::Added,
                (_, None) => What::Removed,
                _ if variables.is_empty() => continue,
                _ => What::Changed,
            };
            changes.push(Change {
                node: node.clone(),
                role: role.clone(),
                what,
                variables,
            });
        }
    }
    changes
}

/// Returns the first value that differs between two schedules.
pub fn first(before: &Map<String, Value>, after: &Map<String, Value>) -> Option<Variable> {
    let mut found = Vec::new();
    compare("schedule.", before, after, &mut found);
    found.into_iter().next()
}

fn compare(parent: &str, before: &Map<String, Value>, after: &Map<String, Value>, found: &mut Vec<Variable>) {
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    for name in names {
        let (was, is) = (before.get(name), after.get(name));
        if was == is || (parent.is_empty() && matches!(&**name, "role" | "node" | "timestamp")) {
            continue;
        }
        let name = format!("{parent}{name}");
        if let (Some(Value::Object(was)), Some(Value::Object(is))) = (was, is) {
            compare(&format!("{name}."), was, is, found);
            continue;
        }
        found.push(Variable {
            name,
            before: was.cloned().unwrap_or_default(),
            after: is.cloned().unwrap_or_default(),
        });
    }
}

/// Formats changes for display, with one line per role and one line per changed variable. The variables of
/// removed roles are omitted.
pub fn text(changes: &[Change]) -> String {
    let mut text = String::new();
    for change in changes {
        let sign = match change.what {
            What::Added => '+',
            What::Removed => '-',
            What::Changed => '~',
        };
        let _ = writeln!(text, "{sign} {}  {}", plain(&change.node), plain(&change.role));
        let variables = change.variables.iter().filter(|_| change.what != What::Removed);
        for Variable { name, before, after } in variables {
            let name = plain(name);
            let _ = match before {
                Value::Null => writeln!(text, "    {name}: {after}"),
                _ => writeln!(text, "    {name}: {before} -> {after}"),
            };
        }
    }
    text
}

/// Replaces control characters with `?`. Names can come from any program, and a terminal would interpret
/// control characters.
pub fn plain(name: &str) -> String {
    name.chars()
        .map(|c| if c.is_control() { '?' } else { c })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn roles_come_go_and_change() {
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
        let found = changes(before, after);
        let expected = "~ alpha  shop\n    daemons.web.instances: 1 -> 2\n- beta  old?[2J\n+ gamma  new\n    x: [1]\n    zone: \"a\"\n";
        assert_eq!(text(&found), expected);
        assert_eq!(json!(found)[0]["what"], "changed");
        assert_eq!(changes(after, after), []);
    }
}
