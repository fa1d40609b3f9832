//! Detects the operator actions that a Lua scheduler ignored, so that the clients that submitted them receive
//! an error.
//!
//! A scheduler may handle an action without returning a response, so a missing response does not show that
//! the action was ignored. This module therefore inspects the operator's Lua source code. If that code never
//! reads the actions, an action can have an effect only if the built-in Lua module `toolbox/cluster` handles
//! it.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use verwalter_model::application::data::OPERATION_ACTION;
use verwalter_model::application::status::STATE_KEY;
use verwalter_model::schedule::roles;
use verwalter_model::schedule::rollout::RoleRolloutProgress;

use super::code::SchedulerSourceFiles;
use super::outcome::OperatorActionResponses;

/// The only JSON key in the response to an operator action that the scheduler ignored. The key's value is the
/// error message.
pub const UNHANDLED_KEY: &str = "unhandled_action";

/// Words whose presence in a scheduler's source code shows that the scheduler reads operator actions.
/// `actions` is the field of the scheduler input. The other words are functions of the built-in Lua library
/// that pass the actions to the scheduler's code.
const ACTION_READERS: [&str; 3] = ["actions", "from_state", "state_by_role"];

/// The identifiers and other words in the operator's Lua files.
#[derive(Debug)]
pub struct LuaSourceWords(BTreeSet<String>);

impl LuaSourceWords {
    /// Splits all files of `code` into words.
    pub fn from_code(code: &SchedulerSourceFiles) -> LuaSourceWords {
        LuaSourceWords(code.lua_sources().flat_map(split_words).collect())
    }

    /// Returns the words of a scheduler that handles exactly the actions of the built-in one.
    pub fn toolbox_only() -> LuaSourceWords {
        LuaSourceWords(["toolbox".into()].into())
    }

    fn mentions(&self, name: &str) -> bool {
        split_words(name.as_bytes()).all(|word| self.0.contains(&word))
    }

    /// Finds the operator actions in the scheduler input `state` that the scheduler has ignored, and adds an
    /// error response for each. An action was ignored if it has no response and had no effect on `schedule`.
    pub fn reject_unhandled(
        &self,
        state: &Value,
        schedule: &Map<String, Value>,
        responses: &mut OperatorActionResponses,
    ) {
        for (id, action) in state["actions"].as_object().into_iter().flatten() {
            if responses.contains_key(id) {
                continue;
            }
            if let Some(error) = self.unhandled_action_error(&action["button"], state, schedule) {
                responses.insert(id.clone(), json!({ UNHANDLED_KEY: error }));
            }
        }
    }

    fn unhandled_action_error(
        &self,
        button: &Value,
        state: &Value,
        schedule: &Map<String, Value>,
    ) -> Option<String> {
        let parent = state["parents"][0].as_object();
        let is_known = |role: &str| {
            let mut schedules = parent.into_iter().chain([schedule]);
            schedules.any(|schedule| roles::names(schedule).iter().any(|name| name == role))
        };
        let unknown_role = button["role"].as_str().filter(|role| !is_known(role));
        let role_error = |role: &str| format!("unknown role {role:?}; `verwalter roles` lists the roles");
        if ACTION_READERS.iter().any(|name| self.mentions(name)) {
            // This scheduler has its own code for operator actions, so an action may validly name a `role`
            // (application) that is not in the schedule. Report an unknown role only if the schedule is
            // unchanged, and neither the scheduler's code nor the application metadata mentions that role.
            let is_ignored = |role: &&str| {
                parent == Some(schedule) && !self.mentions(role) && state["runtime"].get(role).is_none()
            };
            return unknown_role.filter(is_ignored).map(role_error);
        }
        if !self.mentions("toolbox") {
            return Some(
                "the scheduler handles no actions; it must read state.actions or use plan:spread of toolbox/cluster".into(),
            );
        }
        unknown_role
            .map(role_error)
            .or_else(|| check_toolbox_action(button, state, schedule))
    }
}

/// Returns an error message if the built-in `toolbox/cluster` module would ignore an operator action.
/// `button` holds the parameters of the action.
fn check_toolbox_action(button: &Value, state: &Value, schedule: &Map<String, Value>) -> Option<String> {
    let role = button["role"].as_str().unwrap_or_default();
    let parent = state["parents"][0].as_object();
    // If the role's rollout state cannot be decoded, assume that there is no rolled-back version to retry.
    // `/v1/status` reports the invalid state.
    let rollout = parent.and_then(|parent| RoleRolloutProgress::for_role(parent, role).ok()?);
    let failed_version = rollout.and_then(|rollout| rollout.failed);
    // The built-in Lua library treats any operator action that names the rolled-back version as a request to
    // retry that version.
    if failed_version.is_some_and(|version| button["version"] == version) {
        return None;
    }
    match button["action"].as_str().unwrap_or_default() {
        action @ ("data" | "drain" | "off" | "replica") if !button["host"].is_string() => {
            Some(format!("action {action:?} needs host=NODE"))
        }
        "balance" | "drain" | OPERATION_ACTION => None,
        "off" => check_off(button, state),
        "move" => check_move(role, button, state).err(),
        "data" => check_data(role, button, state, schedule),
        "replica" => check_replica(role, button, state, schedule),
        "rolling-restart" => check_operation("restart", role, state, schedule),
        "rolling-rollback" => check_operation("rollback", role, state, schedule),
        "retry" => Some(format!(
            "action \"retry\" needs the version that was rolled back; use `verwalter retry {role}`"
        )),
        action => Some(format!(
            "unknown action {action:?}; this scheduler handles balance, data, drain, move, off, replica, retry, \
             rolling-restart and rolling-rollback"
        )),
    }
}

/// Returns an error message unless `action APP data host=NODE` was accepted.
fn check_data(role: &str, button: &Value, state: &Value, schedule: &Map<String, Value>) -> Option<String> {
    let (host, configured) = (&button["host"], &state["applications"][role]["data"]);
    let is_recorded = schedule.get(STATE_KEY).is_some_and(|memory| {
        let records = &memory["applications"][role];
        records["data"]["host"] == *host || records["data_confirmation"][0] == *host
    });
    if state["applications"][role].is_null() {
        Some(format!(
            "{role:?} is not an application; to move the volume of another role, use the action \"move\""
        ))
    } else if configured != host && !is_recorded {
        Some(format!(
            "the sandbox of {role} does not name {host} as `data`; change sandboxes/{role}.yaml and deploy the configuration first"
        ))
    } else if !is_up(host, state) || !is_recorded {
        Some(format!(
            "node {host} is not up; `verwalter nodes` lists the nodes"
        ))
    } else {
        None
    }
}

/// A removed node can be confirmed as long as the schedule has a record of it.
fn check_off(button: &Value, state: &Value) -> Option<String> {
    let (host, parent) = (button["host"].as_str()?, &state["parents"][0]);
    let mut peers = state["peers"].as_object().into_iter().flat_map(Map::values);
    let mut singletons = parent["once"].as_object().into_iter().flat_map(Map::values);
    let is_known = state["current_host"] == host
        || peers.any(|peer| peer["hostname"] == host)
        || !parent[STATE_KEY]["members"][host].is_null()
        || singletons.any(|record| !record["on"][host].is_null() || !record["at"][host].is_null());
    (!is_known).then(|| format!("unknown node {host:?}; `verwalter nodes` lists the nodes"))
}

fn is_up(host: &Value, state: &Value) -> bool {
    let mut peers = state["peers"].as_object().into_iter().flat_map(Map::values);
    state["current_host"] == *host || peers.any(|peer| peer["hostname"] == *host && peer["alive"] == true)
}

/// Returns an error message unless `action APP replica host=NODE` has given that node its replica.
fn check_replica(role: &str, button: &Value, state: &Value, schedule: &Map<String, Value>) -> Option<String> {
    let host = &button["host"];
    let mut nodes = state["applications"][role]["replica_nodes"]
        .as_array()
        .into_iter()
        .flatten();
    let Some(number) = nodes.position(|node| node == host) else {
        return Some(format!(
            "the sandbox of {role} does not list {host} in `replica-nodes`; change sandboxes/{role}.yaml and deploy the configuration first"
        ));
    };
    if !is_up(host, state) {
        return Some(format!(
            "node {host} is not up; `verwalter nodes` lists the nodes"
        ));
    }
    let records = &schedule.get(STATE_KEY).unwrap_or(&Value::Null)["applications"][role]["replicas"];
    let record = &records[host.as_str().unwrap_or_default()];
    (record["number"] != number || record["is_retired"] == true)
        .then(|| format!("cannot start replica {number} of {role} on {host}; see `verwalter status`"))
}

/// Returns an error message unless `toolbox/operations` has recorded the restart or rollback of `role`.
fn check_operation(action: &str, role: &str, state: &Value, schedule: &Map<String, Value>) -> Option<String> {
    let key = format!("{action}s");
    let recorded = schedule.get(&key).and_then(|roles| roles.get(role));
    if recorded.is_some_and(|recorded| recorded["requested"] == state["now"]) {
        return None;
    }
    Some(if state["applications"][role].is_object() {
        format!("{role} is an application; run `verwalter app {action} {role}`")
    } else if action == "restart" {
        format!(
            "cannot restart {role:?}; name a role that is on a node and does not set the variable `revision` itself"
        )
    } else {
        format!(
            "cannot roll back {role:?}: there is no such earlier version, or the scheduler does not let plan:upgrade \
             choose the version; deploy the version that you want"
        )
    })
}

/// Checks the arguments of the operator command `action ROLE move`. The command moves a service that is
/// pinned to a node because its persistent data is there. The arguments must match the pinned services in the
/// previous schedule.
fn check_move(role: &str, button: &Value, state: &Value) -> Result<(), String> {
    let daemon = button["daemon"].as_str().unwrap_or_default();
    let pin = &state["parents"][0]["pinned"][format!("{role}/{daemon}")];
    let counts = [&pin["at"], &pin["idle"]]
        .into_iter()
        .filter_map(Value::as_object);
    let hosts: Vec<&str> = counts.flat_map(Map::keys).map(String::as_str).collect();
    if hosts.is_empty() {
        return Err(format!(
            "daemon=NAME must name a daemon of {role} that has a persistent volume; pass its key under \
             `daemons` in the role, as in `verwalter action {role} move daemon=db from=NODE`"
        ));
    }
    if !hosts.iter().any(|host| button["from"] == *host) {
        return Err(format!(
            "from=NODE must name a node that holds the data of {daemon}: {}",
            hosts.join(", ")
        ));
    }
    let target = &button["to"];
    let mut peers = state["peers"].as_object().into_iter().flat_map(Map::values);
    if target.is_null() || state["current_host"] == *target || peers.any(|peer| peer["hostname"] == *target) {
        return Ok(());
    }
    Err(format!(
        "unknown node {target}; `verwalter nodes` lists the nodes"
    ))
}

fn split_words(text: &[u8]) -> impl Iterator<Item = String> + '_ {
    let words = text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    words.map(|word| String::from_utf8_lossy(word).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOOLBOX_ONLY: &str = "local plan = require('toolbox/cluster').plan(state) -- no transactions";
    const CUSTOM: &str =
        "for _, action in pairs(state.actions) do if action.button.role == 'all-roles' then end end";

    fn schedule() -> Value {
        json!({"roles": {"shop": {}}, "upgrades": {"shop": {"failed": "v2"}}, "pinned": {"shop/db": {"at": {"a": 1}}}})
    }

    /// Returns the error that a client receives for an operator action with the parameters `button`, or an
    /// empty string if there is none. `source` is the Lua code of the scheduler, which is not executed. The
    /// function assumes that the scheduler turned the sample [`schedule`] into `result`.
    fn error(source: &str, button: &Value, result: &Value) -> String {
        let state =
            json!({"current_host": "a", "parents": [schedule()], "actions": {"7": {"button": button}}});
        let mut responses = OperatorActionResponses::new();
        let words = LuaSourceWords::from_code(&SchedulerSourceFiles::from_texts(&[("main", source)]));
        words.reject_unhandled(&state, result.as_object().unwrap(), &mut responses);
        let error = responses
            .get("7")
            .and_then(|response| response[UNHANDLED_KEY].as_str());
        error.unwrap_or_default().into()
    }

    #[test]
    fn a_toolbox_scheduler_accepts_only_toolbox_actions() {
        for (button, expected) in [
            (
                json!({"role": "shop", "action": "reload"}),
                "unknown action \"reload\"",
            ),
            (json!({"role": "shop", "action": "restart"}), "unknown action"),
            (
                json!({"role": "shop", "action": "rolling-restart"}),
                "cannot restart",
            ),
            (
                json!({"role": "shop", "action": "rolling-rollback"}),
                "cannot roll back",
            ),
            (
                json!({"role": "shop", "action": "data", "host": "a"}),
                "is not an application",
            ),
            (
                json!({"role": "shpo", "action": "off", "host": "a"}),
                "unknown role \"shpo\"",
            ),
            (json!({"role": "shop", "action": "off"}), "needs host=NODE"),
            (
                json!({"role": "shop", "action": "off", "host": "x"}),
                "unknown node",
            ),
            (
                json!({"role": "shop", "action": "move", "daemon": "web"}),
                "has a persistent volume",
            ),
            (
                json!({"role": "shop", "action": "move", "daemon": "db", "from": "b"}),
                "data of db: a",
            ),
            (
                json!({"role": "shop", "action": "move", "daemon": "db", "from": "a", "to": "x"}),
                "unknown node",
            ),
            (json!({"role": "shop", "action": "retry"}), "verwalter retry shop"),
            (
                json!({"role": "shop", "action": "quick_switch", "version": "v1"}),
                "unknown action",
            ),
        ] {
            let message = error(TOOLBOX_ONLY, &button, &schedule());
            assert!(message.contains(expected), "{button}: {message}");
        }
        for button in [
            json!({"action": "balance"}),
            json!({"action": "drain", "host": "a"}),
            json!({"role": "shop", "action": "off", "host": "a"}),
            json!({"role": "shop", "action": "move", "daemon": "db", "from": "a"}),
            json!({"role": "shop", "action": "retry", "version": "v2"}),
        ] {
            assert_eq!(error(TOOLBOX_ONLY, &button, &schedule()), "", "{button}");
        }
        let balance = json!({"action": "balance"});
        assert!(error("return {}", &balance, &schedule()).contains("handles no actions"));
    }

    #[test]
    fn custom_scheduler_may_handle_any_action_without_responding() {
        let button = |role: &str| json!({"role": role, "action": "restart"});
        assert_eq!(error(CUSTOM, &button("shop"), &schedule()), "");
        assert_eq!(error(CUSTOM, &button("all-roles"), &schedule()), "");
        assert_eq!(error(CUSTOM, &button("new"), &json!({"state": "changed"})), "");
        assert!(error(CUSTOM, &button("shpo"), &schedule()).contains("unknown role"));
    }
}
