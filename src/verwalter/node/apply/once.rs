//! Adds the names of a role's `once` daemons to its variables. A `once` daemon must never run on two nodes at
//! the same time.
//!
//! The renderer passes the names to `lithos_switch`. After a reboot, lithos does not start these daemons
//! until the role has been rendered again, because they may have moved to another node in the meantime.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::RoleTemplateVariables;
use crate::render::ONCE_DAEMONS;

/// The variables that list a role's daemons: the toolbox's name and that of `builtin/application`.
const DAEMON_LISTS: [&str; 2] = ["daemons", "entries"];

/// Sets the `once_daemons` template variable of each role (application). The variable lists the role's
/// singleton daemons on this node, which must never run on two nodes at the same time. Removes the variable
/// from roles that have no such daemon.
pub fn mark(roles: &mut BTreeMap<String, RoleTemplateVariables>, schedule: &Map<String, Value>) {
    for variables in roles.values_mut() {
        variables.remove(ONCE_DAEMONS);
    }
    let once = schedule.get("once").and_then(Value::as_object);
    let names = once.into_iter().flat_map(Map::keys);
    for (role, daemon) in names.filter_map(|name| name.split_once('/')) {
        let Some(variables) = roles.get_mut(role).filter(|variables| runs(variables, daemon)) else {
            continue;
        };
        if let Value::Array(list) = variables.entry(ONCE_DAEMONS).or_insert(Value::Array(Vec::new())) {
            list.push(daemon.into());
        }
    }
}

/// Removes the singleton (`once`) daemons that are no longer scheduled on this node from `previous`, the
/// previous template variables of a role (application).
///
/// While a role waits for its new image, it is rendered from its previous variables. That render must not
/// start a second copy of a daemon that has moved to another node.
pub fn remove_departed(previous: &mut RoleTemplateVariables, scheduled: &RoleTemplateVariables) {
    let once = previous.get(ONCE_DAEMONS).and_then(Value::as_array).cloned();
    let once = once.unwrap_or_default();
    for list in DAEMON_LISTS {
        if let Some(Value::Object(daemons)) = previous.get_mut(list) {
            daemons.retain(|daemon, _| !once.iter().any(|name| name == daemon) || runs(scheduled, daemon));
        }
    }
}

fn runs(variables: &RoleTemplateVariables, daemon: &str) -> bool {
    let mut lists = DAEMON_LISTS.iter().filter_map(|list| variables.get(*list));
    lists.any(|daemons| daemons.get(daemon).is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(value: Value) -> Map<String, Value> {
        value.as_object().cloned().unwrap()
    }

    #[test]
    fn marks_local_once_daemons_and_drops_departed_ones_from_previous_variables() {
        let mut roles = BTreeMap::from([
            (
                "shop".to_string(),
                object(json!({"daemons": {"web": {}, "mailer": {}}})),
            ),
            ("blog".to_string(), object(json!({"once_daemons": ["web"]}))),
        ]);
        let schedule = object(json!({"once": {"shop/mailer": {}, "shop/cron": {}, "blog/db": {}}}));
        mark(&mut roles, &schedule);
        assert_eq!(roles["shop"][ONCE_DAEMONS], json!(["mailer"]));
        assert!(roles["blog"].is_empty());

        let mut previous = roles["shop"].clone();
        remove_departed(&mut previous, &roles["shop"]);
        assert_eq!(previous, roles["shop"]);
        remove_departed(&mut previous, &Map::new());
        assert_eq!(previous["daemons"], json!({"web": {}}));
    }
}
