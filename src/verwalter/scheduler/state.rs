//! What a scheduler is given: the state of the cluster as one JSON text, which is also what
//! `/v1/scheduler_input` answers.
//!
//! The fields are those of the original, so that its schedulers run as they are. In addition there are
//!
//! * `parent_stamps`: for each of `parents`, in the same order, its `timestamp`, `hash` and `origin`;
//! * `partition`: how many of the `known` machines are `reachable`, this one included; `unanswered` addresses of others, if none was heard;
//! * `images`: by name how much of it each machine has, up to 1;
//! * `errors`, `applied`, `instances`, `zone`, `memory` and `cpus` of this machine and of each peer;
//! * `role_errors` and `unapplied_roles` of the same nodes, see [`RoleHealth`];
//! * `releases` and `persistent`, see [`Deployments`];
//! * of each peer `alive`, and `since`, the moment (ms) from which on that has been so.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use serde_derive::Serialize;
use serde_json::{Map, Value};

use super::super::schedule::{canonical, Schedule, Stamp};
use crate::carrier::lines::Deployments;
use crate::cluster::MachineId;
use crate::verwalter::facts::Facts;
use crate::verwalter::instances::roles::RoleHealth;

/// What the daemon knows when a run begins. All times are ms since the epoch.
#[derive(Debug, Clone)]
pub struct State {
    /// Now: the only clock that schedulers have.
    pub now: u64,
    /// Short name of this machine, the leader.
    pub current_host: String,
    /// Its identity.
    pub current_id: MachineId,
    /// Where it stands, and what it has.
    pub facts: Facts,
    /// The schedules to go on from, in any order: normally the last one; after an election all that were
    /// found.
    pub parents: Vec<Rc<Schedule>>,
    /// All machines known but this one, dead ones included.
    pub peers: Vec<Peer>,
    /// Addresses of others that this machine was told of, if it has never heard one.
    pub unanswered: usize,
    /// Measurements by peer; an empty object without any.
    pub metrics: Value,
    /// By the name of an image how much of it machines have, up to 1, if it was deployed.
    pub images: BTreeMap<String, BTreeMap<String, f64>>,
    /// Variables of versions that were deployed and that some machine can run, by application and version. What is in the
    /// runtime metadata under the same names goes before them.
    pub versions: BTreeMap<String, Map<String, Value>>,
    /// What is wrong on this machine, as for peers.
    pub errors: u64,
    /// The newest schedule is in force here, as for peers.
    pub applied: bool,
    /// How the instances of each role fare here, as for peers.
    pub instances: Option<Value>,
    /// The health of each role on this node.
    pub role_health: RoleHealth,
    /// The order, authority and volumes of deployed releases.
    pub deployments: Deployments,
}

/// Another machine.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Peer {
    /// Its identity.
    pub id: MachineId,
    /// Where its verwalter listens, if known.
    pub addr: Option<SocketAddr>,
    /// Its full name.
    pub name: String,
    /// Its short name, the key in `nodes` of a schedule.
    pub hostname: String,
    /// Since when it is known, ms.
    pub known_since: u64,
    /// When it was last heard directly, ms.
    pub last_report_direct: Option<u64>,
    /// It answers now.
    pub alive: bool,
    /// Since when `alive` is what it is, ms.
    pub since: u64,
    /// Where it stands, and what it has.
    #[serde(flatten)]
    pub facts: Facts,
    /// The schedule it has told of.
    pub schedule: Option<Stamp>,
    /// What is wrong there: roles that failed, and errors of the daemon.
    pub errors: u64,
    /// The newest schedule is in force there, with all roles.
    pub applied: bool,
    /// How the instances of each role fare there; `None`: nothing is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instances: Option<Value>,
    /// The health of each role on that node.
    #[serde(flatten)]
    pub role_health: RoleHealth,
}

/// The fields that are not JSON yet; `parents` and `runtime` follow.
#[derive(Serialize)]
struct Text<'a> {
    now: u64,
    current_host: &'a str,
    current_id: MachineId,
    #[serde(flatten)]
    facts: &'a Facts,
    errors: u64,
    applied: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    instances: Option<&'a Value>,
    #[serde(flatten)]
    role_health: &'a RoleHealth,
    #[serde(flatten)]
    deployments: &'a Deployments,
    parent_stamps: Vec<&'a Stamp>,
    partition: Partition,
    peers: BTreeMap<MachineId, &'a Peer>,
    metrics: &'a Value,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    images: &'a BTreeMap<String, BTreeMap<String, f64>>,
    actions: &'a BTreeMap<u64, Value>,
}

#[derive(Serialize)]
struct Partition {
    reachable: usize,
    known: usize,
    #[serde(skip_serializing_if = "is_none")]
    unanswered: usize,
}

fn is_none(number: &usize) -> bool {
    *number == 0
}

impl State {
    /// The JSON text, with the actions to be looked at and the text of the runtime metadata.
    pub fn to_json(&self, actions: &BTreeMap<u64, Value>, runtime: &str) -> String {
        let mut parents: Vec<&Schedule> = self.parents.iter().map(Rc::as_ref).collect();
        parents.sort_by(|a, b| newest_first(a.stamp(), b.stamp()));
        let mut text = canonical::text(&Text {
            now: self.now,
            current_host: &self.current_host,
            current_id: self.current_id,
            facts: &self.facts,
            errors: self.errors,
            applied: self.applied,
            instances: self.instances.as_ref(),
            role_health: &self.role_health,
            deployments: &self.deployments,
            parent_stamps: parents.iter().map(|parent| parent.stamp()).collect(),
            partition: Partition {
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

    /// The metadata with the versions that were deployed. More fields of the state may follow it in the text.
    fn with_versions<'a>(&self, runtime: &'a str) -> Cow<'a, str> {
        let mut values = serde_json::Deserializer::from_str(runtime).into_iter::<Map<String, Value>>();
        let (false, Some(Ok(mut tree))) = (self.versions.is_empty(), values.next()) else {
            return runtime.into();
        };
        for (application, versions) in &self.versions {
            let known = tree
                .entry(application)
                .or_insert_with(|| Value::Object(Map::new()));
            let Value::Object(known) = known else { continue };
            for (version, variables) in versions {
                known.entry(version).or_insert_with(|| variables.clone());
            }
        }
        let rest = runtime.get(values.byte_offset()..).unwrap_or_default();
        (canonical::text(&tree) + rest).into()
    }
}

fn newest_first(a: &Stamp, b: &Stamp) -> std::cmp::Ordering {
    (b.timestamp, &b.hash, b.origin).cmp(&(a.timestamp, &a.hash, a.origin))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use serde_json::json;

    pub fn id(digit: char) -> MachineId {
        digit.to_string().repeat(32).parse().unwrap()
    }

    pub fn peer(digit: char, hostname: &str, alive: bool) -> Peer {
        Peer {
            id: id(digit),
            addr: Some(([10, 1, 0, 2], 8379).into()),
            name: format!("{hostname}.example.net"),
            hostname: hostname.into(),
            known_since: 1_900_000_000_000,
            last_report_direct: None,
            alive,
            since: 1_900_000_100_000,
            facts: Facts::default(),
            schedule: None,
            errors: 0,
            applied: true,
            instances: None,
            role_health: RoleHealth::default(),
        }
    }

    pub fn state() -> State {
        State {
            now: 1_900_000_205_000,
            current_host: "alpha".into(),
            current_id: id('1'),
            facts: Facts::default(),
            parents: Vec::new(),
            peers: vec![peer('3', "gamma", false), peer('2', "beta", true)],
            unanswered: 0,
            metrics: json!({}),
            images: BTreeMap::new(),
            versions: BTreeMap::new(),
            errors: 0,
            applied: true,
            instances: None,
            role_health: RoleHealth::default(),
            deployments: Deployments::default(),
        }
    }

    #[test]
    fn the_text_has_the_known_fields_and_the_newest_parent_first() {
        let parent = |n: u64| {
            let data = json!({ "n": n }).as_object().cloned().unwrap();
            Rc::new(Schedule::new(data, n, id('2')))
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
    fn deployed_versions_stand_among_the_metadata_which_goes_before_them() {
        let mut state = state();
        let versions = json!({"v1": {"image": "shop.1"}, "v2": {"image": "shop.2"}});
        state.versions = BTreeMap::from([("shop".into(), versions.as_object().cloned().unwrap())]);
        state.images = BTreeMap::from([("shop.1".into(), BTreeMap::from([("alpha".into(), 0.5)]))]);
        let text = state.to_json(
            &BTreeMap::new(),
            r#"{"shop":{"v1":1},"blog":{}},"unread":[["x"]]"#,
        );
        let value: Value = serde_json::from_str(&text).unwrap();
        let expected = json!({"shop": {"v1": 1, "v2": {"image": "shop.2"}}, "blog": {}});
        assert_eq!(
            (&value["runtime"], &value["unread"]),
            (&expected, &json!([["x"]]))
        );
        assert_eq!(value["images"], json!({"shop.1": {"alpha": 0.5}}));
    }
}
