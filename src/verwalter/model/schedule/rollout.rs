//! The rolling update state of each role (application), which a schedule stores under the key `upgrades`.
//!
//! The built-in Lua module `toolbox/upgrade.lua` advances this state. The daemon reads the state to report on
//! deployments, and rewrites it when an operator restores an earlier schedule.

use std::collections::BTreeMap;

use serde::de::{Deserialize as _, DeserializeOwned, Deserializer, Error as _};
use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Number, Value};

/// The key under which a schedule stores the rollout state of each role (application).
pub const KEY: &str = "upgrades";

/// A map that is keyed by node name.
type MapByNodeName<T> = BTreeMap<String, T>;

/// The rollout state of one role. Times are milliseconds since the epoch, on the leader's clock.
///
/// Every field is optional in JSON, because clients without the cluster key receive only `to`,
/// `failed`, `why` and `waits`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[serde(expecting = "an object")]
pub struct RoleRolloutProgress {
    /// The last version that reached all nodes, which is the target of a rollback.
    pub from: String,
    /// The version that is being rolled out. Equal to `from` between rollouts.
    pub to: String,
    /// A version that was rolled back and is not retried automatically.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
    /// The reason why `failed` was rolled back. For display only.
    #[serde(rename = "why", skip_serializing_if = "Option::is_none")]
    pub failure_reason: Option<String>,
    /// The nodes that became unreachable after they were updated, in a rollout that was then rolled back.
    /// When all of these nodes are up again, the rollout is retried once.
    #[serde(rename = "missing", skip_serializing_if = "Option::is_none")]
    pub unreachable_nodes: Option<Vec<String>>,
    /// The reason why the rollout is not advancing. For display only.
    #[serde(rename = "waits", skip_serializing_if = "Option::is_none")]
    pub wait_reason: Option<String>,
    /// The nodes that have received the new version, each with the number of errors that it had before the
    /// update.
    #[serde(
        rename = "done",
        deserialize_with = "by_node",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub updated_nodes: MapByNodeName<Number>,
    /// The time at which each node received version `to`.
    #[serde(
        rename = "at",
        deserialize_with = "by_node",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub updated_at: MapByNodeName<Number>,
    /// The time at which the most recent node received version `to`, or 0 before the first node.
    #[serde(rename = "since", skip_serializing_if = "Option::is_none")]
    pub last_update_at: Option<Number>,
    /// For each updated node, the time since which all its instances have been ready.
    #[serde(
        rename = "well",
        deserialize_with = "by_node",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub ready_since: MapByNodeName<Number>,
    /// The updated nodes that are failing, each with the time at which the failure began. A node is failing
    /// if it is unreachable or has more errors than before the update.
    #[serde(
        rename = "failing",
        deserialize_with = "by_node",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub failing_since: MapByNodeName<Number>,
    /// The nodes that still run the version of an earlier, unfinished rollout. A newer rollout has superseded
    /// that rollout.
    #[serde(
        rename = "between",
        deserialize_with = "by_node",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub superseded_nodes: MapByNodeName<SupersededRolloutVersion>,
    /// True if this rollout is the automatic retry of a version that was rolled back because nodes became
    /// unreachable.
    #[serde(rename = "again", skip_serializing_if = "std::ops::Not::not")]
    pub is_retry: bool,
    /// The name of the leader, if the leader's `runtime/` directory has no metadata for the version that is
    /// being rolled out. Otherwise `None`.
    #[serde(rename = "lacking", skip_serializing_if = "Option::is_none")]
    pub leader_without_version: Option<String>,
    /// The JSON fields that this struct does not define. They may come from a newer version of verwalter or
    /// from a custom scheduler.
    #[serde(flatten)]
    pub unknown_fields: Map<String, Value>,
}

/// The application version that a node received during a rollout, if a newer rollout superseded that rollout
/// before it finished.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SupersededRolloutVersion {
    /// The name of the version.
    pub version: String,
    /// The node's error count from before the update.
    pub errors: Number,
}

/// Deserializes a map by node name. Also accepts an empty array, which is how Lua encodes an empty table.
fn by_node<'de, D: Deserializer<'de>, T: DeserializeOwned>(input: D) -> Result<MapByNodeName<T>, D::Error> {
    match Value::deserialize(input)? {
        Value::Array(items) if items.is_empty() => Ok(MapByNodeName::new()),
        value => serde_json::from_value(value).map_err(D::Error::custom),
    }
}

impl RoleRolloutProgress {
    /// Reads the rollout state of `role` from the data of a schedule. Returns `None` if the role has no
    /// rollout state.
    pub fn for_role(schedule: &Map<String, Value>, role: &str) -> Result<Option<Self>, String> {
        let value = schedule.get(KEY).and_then(|states| states.get(role));
        value.map(|value| Self::decode(role, value)).transpose()
    }

    /// Reads the rollout state of every role (application) for which the schedule has one.
    pub fn all(schedule: &Map<String, Value>) -> impl Iterator<Item = (&String, Result<Self, String>)> {
        let states = schedule.get(KEY).and_then(Value::as_object);
        states
            .into_iter()
            .flatten()
            .map(|(role, value)| (role, Self::decode(role, value)))
    }

    fn decode(role: &str, value: &Value) -> Result<Self, String> {
        Self::deserialize(value).map_err(|error| {
            format!(
                "cannot read the rollout state of role {role:?}: {error}; fix the code in scheduler/v1 that \
                 sets `{KEY}.{role}` in the schedule"
            )
        })
    }

    /// Converts the rollout state into a summary. The image distribution process uses the summary and sends
    /// it to `verwalter_ctl deploy`.
    pub fn into_summary(self) -> RolloutSummary {
        RolloutSummary {
            from: self.from,
            to: self.to,
            failed: self.failed,
            failure_reason: self.failure_reason,
        }
    }
}

/// The part of [`RoleRolloutProgress`] that nodes report to deployment clients.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RolloutSummary {
    /// The previous version, which is also the target of a rollback.
    pub from: String,
    /// The version being rolled out. Equal to `from` when no rollout is in progress.
    pub to: String,
    /// The version that was rolled back, if any.
    pub failed: Option<String>,
    /// The reason why the `failed` version was rolled back.
    #[serde(rename = "why")]
    pub failure_reason: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(state: &Value) -> Result<Option<RoleRolloutProgress>, String> {
        RoleRolloutProgress::for_role(json!({"upgrades": {"shop": state}}).as_object().unwrap(), "shop")
    }

    #[test]
    fn every_field_survives_a_round_trip() {
        let json = json!({
            "from": "v1", "to": "v3", "failed": "v0", "why": "crash", "missing": ["c"], "waits": "pause",
            "done": {"a": 0}, "at": {"a": 7}, "since": 7, "well": {"a": 8}, "failing": {"a": 9.5},
            "between": {"b": {"version": "v2", "errors": 1}}, "again": true, "lacking": "a", "canary": [1],
        });
        let state = read(&json).unwrap().unwrap();
        assert_eq!(state.unknown_fields.keys().collect::<Vec<_>>(), ["canary"]);
        assert_eq!(json!(state), json);
    }

    #[test]
    fn empty_lua_tables_and_partial_states_are_accepted() {
        let state = read(&json!({"to": "v2", "done": [], "at": {}})).unwrap().unwrap();
        assert_eq!(json!(state), json!({"from": "", "to": "v2"}));
        assert_eq!(RoleRolloutProgress::for_role(&Map::new(), "shop"), Ok(None));
    }

    #[test]
    fn an_invalid_state_is_an_error_that_names_the_role() {
        for state in [json!("v1"), json!({"from": 1}), json!({"done": ["a"]})] {
            let error = read(&state).unwrap_err();
            assert!(
                error.starts_with("cannot read the rollout state of role \"shop\": "),
                "{error}"
            );
        }
    }
}
