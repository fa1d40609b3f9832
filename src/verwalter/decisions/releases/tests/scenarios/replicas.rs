//! Tests replicated services on four simulated nodes, of which a, b and c have the replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, from_value, json};

use super::{assert_contains, assert_lacks};
use crate::releases;
use crate::releases::input::StepInput;
use crate::releases::placement::{PlacementRequest, ServicePlacement};
use crate::releases::tests::node::{Conditions, SimulatedNode};

pub fn place_on_all_hosts(request: &PlacementRequest) -> ServicePlacement {
    let placed = BTreeMap::from_iter(request.hosts.iter().map(|host| (host.clone(), 1)));
    ServicePlacement {
        serving: placed.clone(),
        placed,
    }
}

fn replicated(image: &str) -> Value {
    json!({"image": image, "instances": 1, "has_volume": true, "is_replicated": true})
}

struct Cluster {
    input: StepInput,
    nodes: BTreeMap<&'static str, SimulatedNode>,
    conditions: Conditions,
    problems: String,
}

impl Cluster {
    fn new() -> Cluster {
        let nodes = BTreeMap::from(["a", "b", "c", "d"].map(|host| (host, SimulatedNode::default())));
        let members = BTreeMap::from_iter(
            nodes
                .keys()
                .zip(1..)
                .map(|(host, number)| (host, json!({"number": number, "id": host}))),
        );
        let settings = json!({"network": "10.201.0.0/16", "data": "a", "replica_nodes": ["a", "b", "c"]});
        let input = from_value(
            json!({"name": "shop", "settings": settings, "members": members, "is_replicated": true}),
        )
        .unwrap();
        let mut cluster = Cluster {
            input,
            nodes,
            conditions: Conditions::default(),
            problems: String::new(),
        };
        cluster.deploy("one");
        assert_eq!(cluster.replicas(), "a=db-0:one b=db-1:one c=db-2:one");
        cluster
    }

    /// Returns the lowest number of ready replicas in any step.
    fn run(&mut self) -> usize {
        (0..30).map(|_| self.step()).min().unwrap()
    }

    fn step(&mut self) -> usize {
        let input = &mut self.input;
        input.now += Duration::from_secs(3);
        for (host, node) in &self.nodes {
            let id = input.members[*host].id.as_ref().unwrap();
            let report = node.is_reachable().then(|| node.report(id, true, input.now));
            input.nodes.insert(host.to_string(), report.unwrap_or_default());
        }
        let output = releases::step(input, &mut place_on_all_hosts).unwrap();
        for (host, node) in self.nodes.iter_mut().filter(|(_, node)| node.is_reachable()) {
            node.apply(
                &output
                    .schedule
                    .roles
                    .get(*host)
                    .cloned()
                    .unwrap_or_default()
                    .entries,
                &self.conditions,
                input.now,
            );
        }
        self.problems = format!("{:?}", output.effects.problems);
        input.previous = from_value(json!(output.schedule)).unwrap();
        input.actions.clear();
        self.nodes.values().filter(|node| node.is_ready("db")).count()
    }

    fn deploy(&mut self, image: &str) -> usize {
        self.upload(image, json!({"processes": {"db": replicated(image)}}));
        self.run()
    }

    fn upload(&mut self, version: &str, release: Value) {
        self.input.versions.push(version.into());
        self.input
            .uploaded
            .insert(version.into(), from_value(release).unwrap());
    }

    fn node(&mut self, host: &str) -> &mut SimulatedNode {
        self.nodes.get_mut(host).unwrap()
    }

    fn wait_reason(&self) -> String {
        json!(self.input.previous.rollout)["waits"].to_string()
    }

    fn list(&mut self, nodes: &[&str]) {
        self.input.settings.as_mut().unwrap().replica_nodes = nodes.iter().map(ToString::to_string).collect();
        self.run();
    }

    fn confirm(&mut self, host: &str) {
        self.input
            .actions
            .push(from_value(json!({"action": "replica", "host": host})).unwrap());
        self.run();
    }

    fn replicas(&self) -> String {
        let running = self.nodes.iter().filter_map(|(host, node)| {
            let entry = &node.services.get("db")?.entry;
            Some(format!(
                "{host}={}:{}",
                entry.environ["INSTANCE_NAME"], entry.image
            ))
        });
        Vec::from_iter(running).join(" ")
    }
}

#[test]
fn updates_and_rollbacks_keep_a_quorum() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.deploy("two"), 2);
    assert_eq!(cluster.deploy("crashes"), 2);
    assert_eq!(cluster.replicas(), "a=db-0:two b=db-1:two c=db-2:two");
}

#[test]
fn replicas_wait_for_their_dependencies_and_still_restart_one_at_a_time() {
    let release = |image: &str, last: &str| {
        let mut db = replicated(image);
        db["after"] = json!(["second"]);
        db["traits"] = json!({"healthy_dependencies": ["second"]});
        let first = json!({"image": image, "instances": 1, "port": 80});
        let second = json!({"image": last, "instances": 1, "port": 80, "after": ["first"]});
        json!({"processes": {"db": db, "first": first, "second": second}})
    };
    let mut cluster = Cluster::new();
    cluster.upload("v2", release("one", "one"));
    cluster.run();
    cluster.upload("v3", release("two", "crashes"));
    cluster.run();
    assert_eq!(cluster.replicas(), "a=db-0:one b=db-1:one c=db-2:one");
    cluster.upload("v4", release("two", "two"));
    while json!(cluster.input.previous.rollout)["from"] != "v4" {
        assert!(cluster.step() >= 2);
        assert!(cluster.input.now.as_secs() < 1000);
    }
    assert_eq!(cluster.replicas(), "a=db-0:two b=db-1:two c=db-2:two");
}

#[test]
fn an_update_waits_while_the_data_node_is_down() {
    let mut cluster = Cluster::new();
    cluster.nodes.get_mut("a").unwrap().power_off();
    assert_eq!(cluster.deploy("two"), 2);
    assert_eq!(cluster.replicas(), "b=db-1:one c=db-2:one");
    cluster.nodes.get_mut("a").unwrap().is_off = false;
    assert_eq!(cluster.run(), 2);
    assert_eq!(cluster.replicas(), "a=db-0:two b=db-1:two c=db-2:two");
}

#[test]
fn a_wrong_list_changes_nothing() {
    let mut cluster = Cluster::new();
    for (nodes, problem) in [
        (&["a", "c"][..], "c has the volumes of replica 2"),
        (&[], "no `replica-nodes`"),
        (&["a", "b", "x"], "x is not in the cluster"),
    ] {
        cluster.list(nodes);
        assert!(cluster.problems.contains(problem), "{}", cluster.problems);
        assert_eq!(cluster.replicas(), "a=db-0:one b=db-1:one c=db-2:one");
    }
}

#[test]
fn a_replacement_needs_a_confirmation_and_keeps_the_address() {
    let mut cluster = Cluster::new();
    let hosts = |cluster: &Cluster| cluster.input.previous.variables.clone().unwrap().hosts;
    let before = hosts(&cluster);
    cluster.input.members.get_mut("c").unwrap().id = Some("reinstalled".into());
    cluster.list(&["a", "d", "c"]);
    assert_eq!(cluster.replicas(), "a=db-0:one b=db-1:one");
    cluster.confirm("c");
    cluster.confirm("d");
    assert_eq!(cluster.replicas(), "a=db-0:one c=db-2:one d=db-1:one");
    assert_eq!(hosts(&cluster), before);
    cluster.list(&["a", "d", "c", "b"]);
    assert!(
        cluster
            .problems
            .contains("b may have outdated volumes of replica 1")
    );
}

#[test]
fn each_replica_has_a_name_that_leads_to_its_node() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.problems, "[]");
    assert_eq!(json!(cluster.input.previous.state)["data"]["host"], "a");
    let names = |cluster: &Cluster| {
        let services = cluster.input.previous.network.clone().unwrap().services;
        let nodes = services
            .into_iter()
            .map(|(name, service)| format!("{name}={}", String::from_iter(service.nodes.into_keys())));
        Vec::from_iter(nodes).join(" ")
    };
    assert_eq!(names(&cluster), "db=abc db-0=a db-1=b db-2=c");
    cluster.list(&[]);
    assert_eq!(names(&cluster), "db=abc db-0=a db-1=b db-2=c");
    cluster.list(&["a", "b"]);
    assert_eq!(names(&cluster), "db=ab db-0=a db-1=b");
    cluster.list(&["a", "b", "c"]);
    assert_contains(&cluster.problems, "c may have outdated volumes of replica 2");
    assert_eq!(names(&cluster), "db=ab db-0=a db-1=b db-2=");
}

#[test]
fn a_replica_stays_on_a_drained_or_unreachable_node() {
    let mut cluster = Cluster::new();
    cluster.node("b").is_drained = true;
    cluster.node("c").is_isolated = true;
    cluster.run();
    assert_contains(&cluster.problems, "a replica is on b, which is drained");
    assert_contains(&cluster.problems, "replica 2 is on c, which is unreachable");
    assert_lacks(&cluster.problems, "a replica is on a");
    assert!(
        ["b", "c"]
            .iter()
            .all(|host| cluster.input.previous_entry(host, "db").is_some())
    );
}

#[test]
fn a_changed_data_node_stops_no_replica_and_starts_none_without_a_confirmation() {
    let mut cluster = Cluster::new();
    cluster.input.settings.as_mut().unwrap().data = Some("b".into());
    cluster.run();
    assert_contains(&cluster.problems, "run: verwalter action shop data host=b");
    assert_eq!(cluster.replicas(), "a=db-0:one b=db-1:one c=db-2:one");
    cluster.input.settings.as_mut().unwrap().data = Some("d".into());
    cluster.list(&["a", "b", "c", "d"]);
    assert_eq!(cluster.replicas(), "a=db-0:one b=db-1:one c=db-2:one");
}

#[test]
fn the_next_replica_restarts_when_the_last_one_has_been_ready_for_five_seconds() {
    let mut cluster = Cluster::new();
    cluster.upload("two", json!({"processes": {"db": replicated("two")}}));
    let updated = (0..9).map(|_| {
        cluster.step();
        cluster.replicas().matches("two").count()
    });
    assert_eq!(Vec::from_iter(updated), [1, 1, 1, 1, 2, 2, 2, 2, 3]);
}

#[test]
fn only_a_change_of_the_replicated_service_waits_for_a_missing_replica() {
    let mut cluster = Cluster::new();
    let release = |db, web| json!({"processes": {"db": replicated(db), "web": {"image": web, "instances": 1, "port": 80}}});
    cluster.upload("two", release("one", "web.1"));
    cluster.run();
    cluster.node("c").power_off();
    cluster.upload("three", release("one", "web.2"));
    cluster.run();
    assert_eq!(cluster.node("a").services["web"].entry.image, "web.2");
    cluster.upload("four", release("four", "web.3"));
    cluster.run();
    assert_contains(
        cluster.wait_reason(),
        "db-2 on c must be ready before another replica restarts",
    );
    let images = ["a", "b", "d"].map(|host| cluster.node(host).services["web"].entry.image.clone());
    assert_eq!(images, ["web.2", "web.2", "web.3"]);
}

#[test]
fn replicas_that_are_all_down_are_updated_together() {
    let mut cluster = Cluster::new();
    cluster.conditions.crashing.insert("one".into());
    cluster.run();
    cluster.upload("two", json!({"processes": {"db": replicated("two")}}));
    cluster.step();
    assert_eq!(cluster.replicas(), "a=db-0:two b=db-1:two c=db-2:two");
}

#[test]
fn a_rollback_keeps_the_newer_image_only_if_every_replica_has_it() {
    for (steps, expected) in [
        (3, "a=db-0:one b=db-1:one c=db-2:one"),
        (30, "a=db-0:two b=db-1:two c=db-2:two"),
    ] {
        let mut cluster = Cluster::new();
        cluster.upload("two", json!({"processes": {"db": replicated("two")}}));
        (0..steps).for_each(|_| _ = cluster.step());
        cluster.upload(
            "back",
            json!({"processes": {"db": replicated("one")}, "rollback_of": "one"}),
        );
        assert_eq!(
            (cluster.run(), &*cluster.replicas()),
            (2 + usize::from(steps == 30), expected)
        );
    }
}

#[test]
fn an_automatic_rollback_restarts_one_replica_at_a_time() {
    let mut cluster = Cluster::new();
    let mut db = replicated("one");
    db["environ"] = json!({"A": "new"});
    cluster.upload(
        "two",
        json!({"processes": {"db": db, "web": {"image": "web", "instances": 1, "port": 80}}, "rollback_on_errors": true}),
    );
    (0..20).for_each(|_| _ = cluster.step());
    cluster.conditions.crashing.insert("web".into());
    assert_eq!(cluster.run(), 2);
    assert!(
        ["a", "b", "c"]
            .iter()
            .all(|host| !cluster.node(host).services["db"].entry.environ.contains_key("A"))
    );
}

#[test]
fn a_rollout_updates_one_of_four_replicas_at_a_time() {
    let mut cluster = Cluster::new();
    cluster.list(&["a", "b", "c", "d"]);
    cluster.upload("two", json!({"processes": {"db": replicated("two")}}));
    for _ in 0..20 {
        assert!(cluster.step() >= 3);
        let roles = cluster.input.previous.roles.values();
        let updated = roles.filter(|role| role.version.as_deref() == Some("two"));
        assert_eq!(updated.count(), cluster.replicas().matches("two").count());
    }
}

#[test]
fn regrouping_the_variables_of_the_replicas_does_not_wait_for_a_missing_one() {
    let mut cluster = Cluster::new();
    let mut db = replicated("one");
    db["environ"] = json!({"A": "a"});
    cluster.upload("two", json!({"processes": {"db": db}}));
    cluster.run();
    cluster.node("c").power_off();
    (db["environ"], db["variable_sets"]) = (json!({}), json!(["set"]));
    let sets = json!({"set": {"field": "environ", "values": {"A": "a"}}});
    cluster.upload("three", json!({"processes": {"db": db}, "variable_sets": sets}));
    cluster.run();
    assert_lacks(&cluster.problems, "must be ready");
}

#[test]
fn the_address_of_a_replica_is_not_given_to_a_new_service_in_a_full_network() {
    let mut cluster = Cluster::new();
    let before = cluster.input.previous.variables.clone().unwrap().hosts;
    crate::releases::tests::faults::edit(cluster.input.previous.state.as_mut().unwrap(), |state| {
        for byte in 6..=254 {
            state["numbers"][format!("removed{byte}")] = byte.into();
        }
    });
    let release = json!({"processes": {"db": replicated("one"), "web": {"image": "web", "instances": 1}}});
    cluster.upload("two", release);
    cluster.run();
    let mut hosts = cluster.input.previous.variables.clone().unwrap().hosts;
    assert_eq!(hosts.remove("web"), Some([10, 201, 0, 6].into()));
    assert_eq!(hosts, before);
}
