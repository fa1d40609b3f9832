//! The scheduler input: the state of the cluster as one JSON document. `/v1/scheduler_input` returns the same
//! document.
//!
//! It has all fields of the original verwalter, so that existing schedulers run unchanged. The additional
//! fields are:
//!
//! * `parent_stamps`: the `timestamp`, `hash` and `origin` of each entry in `parents`, in the same order.
//! * `partition`: the numbers of `known` and `reachable` nodes, including this one. If no peer has ever
//!   responded, `unanswered` counts the configured peer addresses.
//! * `images`: for each image, the fraction (0 to 1) that each node has received.
//! * `errors`, `applied`, `instances`, `zone`, `memory`, `cpus` and `architecture` for this node and each peer.
//! * `role_errors` and `unapplied_roles` for the same nodes. See [`NodeRoleHealthFields`].
//! * `releases` and `persistent`. See `DeployedReleaseCatalog`.
//! * `applications`, and `jobs`, `services` and `wireguard` for each node. See `application::input`.
//! * `applications_unknown`: true while the leader cannot determine which applications exist.
//! * `alive` for each peer, and `since`, the time of its last change in milliseconds.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use cluster::MachineId;
use serde_derive::Serialize;
use serde_json::{Map, Value};
use sys::time::UnixTime;
use verwalter_model::application::input::NodeApplicationReport;
use verwalter_model::distribution::ipc::{DeployedReleaseCatalog, VariablesByRelease};
use verwalter_model::facts::NodeZoneAndCapacity;
use verwalter_model::instances::roles::NodeRoleHealthFields;
use verwalter_model::schedule::order::sort_newest_first;
use verwalter_model::schedule::{ClusterSchedule, ScheduleIdentityStamp, canonical};

/// The state of the cluster at the start of a scheduler run.
#[derive(Debug, Clone)]
pub struct SchedulerClusterSnapshot {
    /// The current time. Schedulers have no other clock.
    pub now: UnixTime,
    /// The short hostname of this node, which is the leader.
    pub current_host: String,
    /// The machine ID of this node.
    pub current_id: MachineId,
    /// The zone and the resources of this node.
    pub facts: NodeZoneAndCapacity,
    /// The previous schedules from which the scheduler computes the next one, in any order. Normally this is
    /// only the latest schedule. After an election, it is every schedule that the new leader has collected
    /// from its peers.
    pub parents: Vec<Rc<ClusterSchedule>>,
    /// All other known nodes, including unreachable ones.
    pub peers: Vec<SchedulerSnapshotPeer>,
    /// The number of seed addresses that this node was configured to join. The value is 0 once any peer has
    /// responded.
    pub unanswered: usize,
    /// Metrics by peer, or an empty object if there are none.
    pub metrics: Value,
    /// For each deployed image, the fraction (0 to 1) that each node has received.
    pub images: BTreeMap<String, BTreeMap<String, f64>>,
    /// The variables of the deployed versions that at least one node can run, by application and version. If
    /// the `runtime/` directory has metadata for the same application and version, that metadata takes
    /// precedence.
    pub versions: VariablesByRelease,
    /// This node's error count plus the number of its roles (applications) that failed to apply.
    pub errors: u64,
    /// True if this node has applied the newest schedule.
    pub applied: bool,
    /// The status of the instances of each role on this node.
    pub instances: Option<Value>,
    /// The health of each role on this node.
    pub role_health: NodeRoleHealthFields,
    /// Metadata of the deployed releases: their deployment order, whether an owner key signed them, and their
    /// persistent volumes.
    pub deployments: DeployedReleaseCatalog,
    /// The jobs, services and WireGuard key of this node.
    pub application_report: NodeApplicationReport,
    /// True if the cluster has had applications, but `deployments` may lack them because the distribution
    /// process has not reported.
    pub applications_unknown: bool,
}

/// Another node of the cluster, as described in the scheduler input.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct SchedulerSnapshotPeer {
    /// The machine ID of the peer.
    pub id: MachineId,
    /// The address of the peer's verwalter daemon, if known.
    pub addr: Option<SocketAddr>,
    /// The full name of the peer.
    pub name: String,
    /// The short hostname of the peer. A schedule uses this name as the peer's key in its `nodes` object.
    pub hostname: String,
    /// The time at which the peer was discovered.
    pub known_since: UnixTime,
    /// The time of the last packet received directly from the peer.
    pub last_report_direct: Option<UnixTime>,
    /// True if the peer is reachable.
    pub alive: bool,
    /// The time at which `alive` last changed.
    pub since: UnixTime,
    /// The zone and the resources of the peer.
    #[serde(flatten)]
    pub facts: NodeZoneAndCapacity,
    /// The identity (timestamp, hash and origin) of the schedule that the peer last reported.
    pub schedule: Option<ScheduleIdentityStamp>,
    /// The peer's error count plus the number of its roles (applications) that failed to apply.
    pub errors: u64,
    /// True if the peer has applied all roles of the newest schedule.
    pub applied: bool,
    /// The status of the instances of each role on the peer, or `None` if it is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instances: Option<Value>,
    /// The health of each role on the peer.
    #[serde(flatten)]
    pub role_health: NodeRoleHealthFields,
    /// The jobs, services and WireGuard key of the peer.
    #[serde(flatten)]
    pub application_report: NodeApplicationReport,
}

/// The fields of the scheduler input that must be serialized to JSON. The previous schedules (`parents`) and
/// the application metadata (`runtime`) are already JSON text, and are appended afterwards.
#[derive(Serialize)]
struct SchedulerSnapshotJson<'a> {
    now: UnixTime,
    current_host: &'a str,
    current_id: MachineId,
    #[serde(flatten)]
    facts: &'a NodeZoneAndCapacity,
    errors: u64,
    applied: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    instances: Option<&'a Value>,
    #[serde(flatten)]
    role_health: &'a NodeRoleHealthFields,
    #[serde(flatten)]
    deployments: &'a DeployedReleaseCatalog,
    #[serde(flatten)]
    application_report: &'a NodeApplicationReport,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    applications_unknown: bool,
    parent_stamps: Vec<&'a ScheduleIdentityStamp>,
    partition: ReachableNodeCounts,
    peers: BTreeMap<MachineId, &'a SchedulerSnapshotPeer>,
    metrics: &'a Value,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    images: &'a BTreeMap<String, BTreeMap<String, f64>>,
    actions: &'a BTreeMap<u64, Value>,
}

#[derive(Serialize)]
struct ReachableNodeCounts {
    reachable: usize,
    known: usize,
    #[serde(skip_serializing_if = "is_zero")]
    unanswered: usize,
}

/// The fields of a JSON object, each as JSON text.
type TextFields<'a> = BTreeMap<&'a String, Cow<'a, str>>;

fn text_fields(object: &Map<String, Value>) -> TextFields<'_> {
    let fields = object.iter();
    fields
        .map(|(key, value)| (key, canonical::to_json(value).into()))
        .collect()
}

fn join_fields(fields: &TextFields<'_>) -> String {
    let fields = fields
        .iter()
        .map(|(key, text)| format!("{}:{text}", canonical::to_json(key)));
    format!("{{{}}}", Vec::from_iter(fields).join(","))
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl SchedulerClusterSnapshot {
    /// Serializes the scheduler input, including the given `actions` and the JSON text of the runtime
    /// metadata.
    pub fn to_json(&self, actions: &BTreeMap<u64, Value>, runtime: &str) -> String {
        let mut parents: Vec<&ClusterSchedule> = self.parents.iter().map(Rc::as_ref).collect();
        sort_newest_first(&mut parents);
        let mut text = canonical::to_json(&SchedulerSnapshotJson {
            now: self.now,
            current_host: &self.current_host,
            current_id: self.current_id,
            facts: &self.facts,
            errors: self.errors,
            applied: self.applied,
            instances: self.instances.as_ref(),
            role_health: &self.role_health,
            deployments: &self.deployments,
            application_report: &self.application_report,
            applications_unknown: self.applications_unknown,
            parent_stamps: parents.iter().map(|parent| parent.stamp()).collect(),
            partition: ReachableNodeCounts {
                reachable: self.peers.iter().filter(|peer| peer.alive).count() + 1,
                known: self.peers.len() + 1,
                unanswered: self.unanswered,
            },
            peers: self.peers.iter().map(|peer| (peer.id, peer)).collect(),
            metrics: &self.metrics,
            images: &self.images,
            actions,
        });
        text.pop();
        text.push_str(",\"parents\":[");
        for (index, parent) in parents.iter().enumerate() {
            text.push_str(if index > 0 { "," } else { "" });
            text.push_str(parent.text());
        }
        text.push_str("],\"runtime\":");
        text.push_str(&self.with_versions(if runtime.is_empty() { "{}" } else { runtime }));
        text.push('}');
        text
    }

    /// Adds the deployed versions to the application metadata in `runtime`, and returns the resulting JSON
    /// text.
    ///
    /// The text `runtime` starts with the metadata as a JSON object. Further fields of the scheduler input
    /// may follow that object, and they are preserved.
    fn with_versions<'a>(&self, runtime: &'a str) -> Cow<'a, str> {
        let mut values = serde_json::Deserializer::from_str(runtime).into_iter::<Map<String, Value>>();
        let (false, Some(Ok(files))) = (self.versions.is_empty(), values.next()) else {
            return runtime.into();
        };
        let mut tree = text_fields(&files);
        for (application, versions) in &self.versions {
            let mut merged = match files.get(application) {
                None => BTreeMap::new(),
                Some(Value::Object(existing_versions)) => text_fields(existing_versions),
                Some(_) => continue,
            };
            for (version, variables) in versions {
                merged.entry(version).or_insert(variables.as_str().into());
            }
            tree.insert(application, join_fields(&merged).into());
        }
        let rest = runtime.get(values.byte_offset()..).unwrap_or_default();
        (join_fields(&tree) + rest).into()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;

    pub fn id(digit: char) -> MachineId {
        digit.to_string().repeat(32).parse().unwrap()
    }

    pub fn peer(digit: char, hostname: &str, alive: bool) -> SchedulerSnapshotPeer {
        SchedulerSnapshotPeer {
            id: id(digit),
            addr: Some(([10, 1, 0, 2], 8379).into()),
            name: format!("{hostname}.example.net"),
            hostname: hostname.into(),
            known_since: UnixTime::from_millis(1_900_000_000_000),
            last_report_direct: None,
            alive,
            since: UnixTime::from_millis(1_900_000_100_000),
            facts: NodeZoneAndCapacity::default(),
            schedule: None,
            errors: 0,
            applied: true,
            instances: None,
            role_health: NodeRoleHealthFields::default(),
            application_report: NodeApplicationReport::default(),
        }
    }

    pub fn state() -> SchedulerClusterSnapshot {
        SchedulerClusterSnapshot {
            now: UnixTime::from_millis(1_900_000_205_000),
            current_host: "alpha".into(),
            current_id: id('1'),
            facts: NodeZoneAndCapacity::default(),
            parents: Vec::new(),
            peers: vec![peer('3', "gamma", false), peer('2', "beta", true)],
            unanswered: 0,
            metrics: json!({}),
            images: BTreeMap::new(),
            versions: BTreeMap::new(),
            errors: 0,
            applied: true,
            instances: None,
            role_health: NodeRoleHealthFields::default(),
            deployments: DeployedReleaseCatalog::default(),
            application_report: NodeApplicationReport::default(),
            applications_unknown: false,
        }
    }

    #[test]
    fn json_has_expected_fields_and_newest_parent_first() {
        let parent = |n: u64| {
            let data = json!({ "n": n }).as_object().cloned().unwrap();
            Rc::new(ClusterSchedule::new(data, UnixTime::from_millis(n), id('2')))
        };
        let mut state = state();
        state.parents = vec![parent(1), parent(3), parent(2)];
        let actions = BTreeMap::from([(1_900_000_203_000, json!({"button": {"role": "shop"}}))]);
        let text = state.to_json(&actions, r#"{"shop":{"v1":null}}"#);
        let value: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(value["parents"], json!([{"n": 3}, {"n": 2}, {"n": 1}]));
        assert_eq!(value["parent_stamps"][0], json!(state.parents[1].stamp()));
        assert_eq!(value["partition"], json!({"reachable": 2, "known": 3}));
        assert_eq!(value["actions"]["1900000203000"]["button"]["role"], "shop");
        assert_eq!(value["runtime"], json!({"shop": {"v1": null}}));
        let beta = &value["peers"]["22222222222222222222222222222222"];
        assert_eq!(
            (&beta["addr"], &beta["alive"], &beta["since"]),
            (
                &json!("10.1.0.2:8379"),
                &json!(true),
                &json!(1_900_000_100_000_u64)
            )
        );
    }

    #[test]
    fn deployed_versions_merge_into_metadata_without_overriding_it() {
        let mut state = state();
        let versions = json!({"v1": {"image": "shop.1"}, "v2": {"image": "shop.2"}});
        let texts = json!({"v1": versions["v1"].to_string(), "v2": versions["v2"].to_string()});
        state.versions = serde_json::from_value(json!({"shop": texts, "new": texts, "text": texts})).unwrap();
        state.images = BTreeMap::from([("shop.1".into(), BTreeMap::from([("alpha".into(), 0.5)]))]);
        let text = state.to_json(
            &BTreeMap::new(),
            r#"{"shop":{"v1":1},"blog":{},"text":"x"},"unread":[["x"]]"#,
        );
        let value: Value = serde_json::from_str(&text).unwrap();
        let expected =
            json!({"shop": {"v1": 1, "v2": {"image": "shop.2"}}, "blog": {}, "new": versions, "text": "x"});
        assert_eq!(
            (&value["runtime"], &value["unread"]),
            (&expected, &json!([["x"]]))
        );
        assert_eq!(value["images"], json!({"shop.1": {"alpha": 0.5}}));
    }
}
