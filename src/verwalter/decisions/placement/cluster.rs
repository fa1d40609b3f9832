//! The nodes, the operator's actions and the previous placements, as the scheduler's input describes them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_derive::Deserialize;
use serde_json::Value;
use sys::time::UnixTime;
use verwalter_model::application::input::NodeApplicationReport;

use super::{InstanceCounts, PlacementRecords};
use crate::json::{decode, fields, items};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ClusterNode {
    pub id: String,
    pub addr: Option<SocketAddr>,
    #[serde(rename = "alive")]
    pub is_up: bool,
    /// The time at which `is_up` last changed.
    pub since: UnixTime,
    pub zone: String,
    /// In MiB.
    pub memory: Option<f64>,
    pub cpus: Option<f64>,
    /// Whether the node has applied all roles of the newest schedule. A handwritten input may omit it.
    pub applied: Option<bool>,
    unapplied_roles: Option<BTreeMap<String, bool>>,
    pub errors: u32,
    pub role_errors: Option<BTreeMap<String, u32>>,
    pub instances: BTreeMap<String, RoleInstances>,
    #[serde(skip)]
    pub applications: NodeApplicationReport,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RoleInstances {
    pub total: u32,
    pub ready: u32,
    pub crashing: u32,
}

impl ClusterNode {
    fn decode(report: &Value) -> Result<ClusterNode, String> {
        Ok(ClusterNode {
            applications: decode(report)?,
            ..decode(report)?
        })
    }

    pub fn has_confirmed(&self, role: &str) -> bool {
        let unapplied = self.unapplied_roles.as_ref();
        self.applied == Some(true) || unapplied.is_some_and(|roles| !roles.contains_key(role))
    }

    /// Unlike `has_confirmed`, does not wait for a node that never reports its progress.
    pub fn has_applied(&self, role: &str) -> bool {
        self.applied.is_none() || self.has_confirmed(role)
    }
}

/// The placements of a previous schedule.
#[derive(Debug, Default)]
pub struct PreviousPlacement {
    /// Indexed by `ROLE/SERVICE`.
    pub instances: BTreeMap<String, InstanceCounts>,
    pub records: PlacementRecords,
}

#[derive(Debug)]
pub struct ClusterState {
    pub now: UnixTime,
    pub leader_id: String,
    /// Indexed by host name.
    pub nodes: BTreeMap<String, ClusterNode>,
    /// The parameters of the operator's actions, oldest first.
    pub actions: Vec<Value>,
    /// The newest schedule, which is empty in a new cluster.
    pub parent: PreviousPlacement,
    /// The other schedules that a new leader has collected.
    pub older_parents: Vec<PreviousPlacement>,
    /// Whether a majority of the nodes has `parent`, so that every later leader continues from it.
    pub is_replicated: bool,
    /// Whether the leader was told to join other nodes, and none has responded yet.
    pub is_alone: bool,
}

impl ClusterState {
    pub fn decode(input: &Value) -> Result<ClusterState, String> {
        let mut nodes: BTreeMap<String, ClusterNode> = BTreeMap::new();
        for peer in items(&input["peers"]) {
            let host: String = decode(&peer["hostname"])?;
            // A reinstalled node is also listed as unreachable under its former machine ID.
            if !nodes.get(&host).is_some_and(|node| node.is_up) {
                nodes.insert(host, ClusterNode::decode(peer)?);
            }
        }
        let leader_id = input["current_id"].as_str().unwrap_or_default();
        let leader = ClusterNode {
            id: leader_id.into(),
            is_up: true,
            ..ClusterNode::decode(input)?
        };
        nodes.insert(decode(&input["current_host"])?, leader);

        let mut parents = Vec::new();
        for parent in items(&input["parents"]).filter(|parent| parent.is_object()) {
            parents.push(PreviousPlacement {
                instances: scheduled_instances(&parent["nodes"]),
                records: decode(parent)?,
            });
        }
        let hash = &input["parent_stamps"][0]["hash"];
        let followers = items(&input["peers"]).filter(|peer| peer["schedule"]["hash"] == *hash);
        let has_majority = 2 * (followers.count() + 1) > items(&input["peers"]).count() + 1;
        let actions = items(&input["actions"]).map(|action| action["button"].clone());
        Ok(ClusterState {
            now: decode::<Option<UnixTime>>(&input["now"])?.unwrap_or_default(),
            leader_id: leader_id.into(),
            nodes,
            actions: actions.collect(),
            is_replicated: parents.len() == 1 && !hash.is_null() && has_majority,
            is_alone: input["partition"]["unanswered"].as_u64() > Some(0),
            older_parents: parents.split_off(parents.len().min(1)),
            parent: parents.pop().unwrap_or_default(),
        })
    }

    pub fn node_if_up(&self, host: &str) -> Option<&ClusterNode> {
        self.nodes.get(host).filter(|node| node.is_up)
    }

    pub fn is_up(&self, host: &str) -> bool {
        self.node_if_up(host).is_some()
    }

    pub fn up_nodes(&self) -> impl Iterator<Item = (&String, &ClusterNode)> {
        self.nodes.iter().filter(|(_, node)| node.is_up)
    }

    pub fn actions_named(&self, name: &str) -> impl Iterator<Item = &Value> {
        self.actions.iter().filter(move |action| action["action"] == name)
    }

    /// Returns the previous schedules, newest first.
    pub fn parents(&self) -> impl Iterator<Item = &PreviousPlacement> {
        [&self.parent].into_iter().chain(&self.older_parents)
    }
}

/// Returns the instances in the `nodes` of a schedule, by `ROLE/SERVICE`. A custom role can have any variables.
pub fn scheduled_instances(nodes: &Value) -> BTreeMap<String, InstanceCounts> {
    let mut all: BTreeMap<String, InstanceCounts> = BTreeMap::new();
    for (host, node) in fields(nodes) {
        for (role, variables) in fields(&node["roles"]) {
            for (service, settings) in fields(&variables["daemons"]) {
                if let Some(count) = settings["instances"].as_f64() {
                    let counts = all.entry(format!("{role}/{service}")).or_default();
                    counts.insert(host.clone(), count as u32);
                }
            }
        }
    }
    all
}
