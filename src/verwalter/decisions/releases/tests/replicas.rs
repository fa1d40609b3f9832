//! Tests replicated services on four simulated nodes, of which a, b and c have the replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{from_value, json};

use super::node::SimulatedNode;
use crate::releases;
use crate::releases::input::StepInput;
use crate::releases::placement::{PlacementRequest, ServicePlacement, ServicePlacer};

struct PinnedPlacer;

impl ServicePlacer for PinnedPlacer {
    fn place(&mut self, request: &PlacementRequest) -> Result<ServicePlacement, String> {
        let placed = BTreeMap::from_iter(request.hosts.iter().map(|host| (host.clone(), 1)));
        Ok(ServicePlacement {
            serving: placed.clone(),
            placed,
        })
    }
}

struct Cluster {
    input: StepInput,
    nodes: BTreeMap<&'static str, SimulatedNode>,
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
        let output = releases::step(input, &mut PinnedPlacer).unwrap();
        for (host, node) in self.nodes.iter_mut().filter(|(_, node)| node.is_reachable()) {
            node.apply(
                &output
                    .schedule
                    .roles
                    .get(*host)
                    .cloned()
                    .unwrap_or_default()
                    .entries,
                false,
            );
        }
        self.problems = format!("{:?}", output.effects.problems);
        input.previous = from_value(json!(output.schedule)).unwrap();
        input.actions.clear();
        self.nodes.values().filter(|node| node.is_ready("db")).count()
    }

    fn deploy(&mut self, image: &str) -> usize {
        let db = json!({"image": image, "instances": 1, "has_volume": true, "is_replicated": true});
        self.input.versions.push(image.into());
        self.input.uploaded.insert(
            image.into(),
            from_value(json!({"processes": {"db": db}})).unwrap(),
        );
        self.run()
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
            let (entry, _) = node.services.get("db")?;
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
    assert!(cluster
        .problems
        .contains("b may have outdated volumes of replica 1"));
}
