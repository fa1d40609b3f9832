//! Tests of the simulator with schedulers written in Rust. They check the scheduler input and the detection
//! of faulty schedulers.

use serde_json::{Map, Value, json};
use verwalter_node::scheduler::worker::SchedulerRunReport;

use super::scenarios::RandomScenarioRules;
use super::script::{RandomScenarioParams, SimulatorStatement, parse};
use super::world::SimulatedCluster;

fn report_with_nodes(nodes: Value) -> Result<SchedulerRunReport, String> {
    Ok(SchedulerRunReport {
        schedule: json!({ "nodes": nodes }).as_object().cloned(),
        error: None,
        answers: Map::new(),
        log: String::new(),
    })
}

/// Returns a schedule that places the role (application) `a` on `count` nodes: the leader, followed by the
/// first reachable peers.
fn place_on_first_nodes(state: &Value, count: usize) -> Value {
    let leader = state["current_host"].as_str();
    let peers = state["peers"].as_object().into_iter().flat_map(Map::values);
    let alive = peers.filter(|peer| peer["alive"] == true);
    let hosts = leader
        .into_iter()
        .chain(alive.filter_map(|peer| peer["hostname"].as_str()));
    let node = |host: &str| (host.to_string(), json!({ "roles": { "a": {} } }));
    Value::Object(hosts.take(count).map(node).collect())
}

fn parse_statements(script: &str) -> Vec<SimulatorStatement> {
    parse(script).unwrap().into_iter().map(|(_, step)| step).collect()
}

fn cluster(names: &str) -> SimulatedCluster {
    SimulatedCluster::new(&names.split(' ').map(String::from).collect::<Vec<_>>(), "{}").unwrap()
}

#[test]
fn leader_receives_schedules_of_both_partitions_after_heal() {
    for (allowed, parents) in [(false, 1), (true, 2)] {
        let mut world = cluster("m{1..5}");
        let mut seen = Vec::new();
        let mut run = |state: &str| {
            let state: Value = serde_json::from_str(state).unwrap();
            seen.push((
                state["current_host"].clone(),
                state["parents"].as_array().unwrap().len(),
            ));
            assert_eq!(state["partition"]["known"], 5);
            report_with_nodes(place_on_first_nodes(&state, 2))
        };
        let mut script = "machines m\nsplit m4 m5\nheal\nwait 60".to_string();
        if allowed {
            script = script.replace("split", "allow-minority-cluster\nsplit");
        }
        for step in parse_statements(&script) {
            world.apply_and_schedule(&step, &mut run).unwrap();
        }
        assert_eq!(seen.iter().any(|(host, _)| host == "m4"), allowed);
        assert_eq!(seen.iter().map(|(_, parents)| *parents).max(), Some(parents));
        assert_eq!(seen.last().unwrap(), &(json!("m1"), 1), "both became one");
        assert_eq!(world.count("a"), 2);
    }
}

#[test]
fn partitioned_node_keeps_running_its_schedule() {
    let mut world = cluster("a b c");
    let mut run =
        |state: &str| report_with_nodes(place_on_first_nodes(&serde_json::from_str(state).unwrap(), 3));
    let mut counts = Vec::new();
    for step in parse_statements("machines a\nsplit a\nstop a\nstart a\nheal\nstop b c\nstart c") {
        world.apply_and_schedule(&step, &mut run).unwrap();
        counts.push(world.count("a"));
    }
    assert_eq!(counts, [3, 3, 2, 3, 3, 1, 2]);
}

/// Runs the simulator `script`. Returns the names of the nodes that ran the scheduler for the last statement,
/// and an error message if no network partition has a quorum.
fn leaders_after(script: &str) -> (String, Option<String>) {
    let steps = parse_statements(script);
    let SimulatorStatement::DeclareNodes(names) = &steps[0] else {
        panic!("{script}")
    };
    let mut world = SimulatedCluster::new(names, "{}").unwrap();
    let mut hosts = Vec::new();
    for step in &steps {
        hosts.clear();
        let mut run = |state: &str| {
            let state: Value = serde_json::from_str(state).unwrap();
            let host = state["current_host"].as_str().unwrap().to_string();
            if !hosts.contains(&host) {
                hosts.push(host);
            }
            report_with_nodes(place_on_first_nodes(&state, 9))
        };
        world.apply_and_schedule(step, &mut run).unwrap();
    }
    (hosts.join(" "), world.quorum_error())
}

#[test]
fn scheduling_requires_majority_of_all_nodes() {
    for (script, expected) in [
        ("machines m{1..4}\nsplit m3 m4", ""),
        ("machines m{1..5}\nsplit m1 m2", "m3"),
        ("machines m{1..5}\nsplit m3 m4 m5", "m3"),
        // Stopped nodes still count towards the cluster size. The largest network partition has two running
        // nodes out of five, which is not a quorum.
        ("machines m{1..5}\nstop m1 m2\nsplit m3", ""),
        ("machines m{1..5}\nstop m1 m2 m3", ""),
        ("machines m{1..5}\nstop m1 m2 m3\nstart m2", "m2"),
        ("machines m{1..5}\nsplit m1 m2 | m3 m4", ""),
        ("machines m{1..5}\nsplit m1 | m2", "m3"),
    ] {
        let (hosts, error) = leaders_after(script);
        assert_eq!(
            (hosts.as_str(), error.is_some()),
            (expected, expected.is_empty()),
            "{script}"
        );
    }
    let (_, error) = leaders_after("machines m{1..4}\nsplit m3 m4");
    assert_eq!(
        error.unwrap(),
        "no quorum: 2 of 4 nodes are connected, 3 are needed"
    );
}

#[test]
fn minority_partitions_schedule_until_healed_if_allowed() {
    let split = "machines m{1..5}\nallow-minority-cluster\nsplit m1 | m2";
    assert_eq!(leaders_after(split), ("m3 m1 m2".into(), None));
    assert_eq!(
        leaders_after(&format!("{split}\nheal")),
        ("m3".into(), None),
        "it had the majority"
    );
}

#[test]
fn reports_non_convergence_and_invalid_node_names() {
    let mut world = cluster("a b c");
    let mut unstable_scheduler = |state: &str| {
        let state: Value = serde_json::from_str(state).unwrap();
        report_with_nodes(json!({ "a": { "time": state["now"] } }))
    };
    let error = world
        .apply_and_schedule(
            &SimulatorStatement::Wait(std::time::Duration::ZERO),
            &mut unstable_scheduler,
        )
        .unwrap_err();
    assert!(
        error.contains("in each of 100 runs; the last difference is schedule.nodes.a.time: 18934"),
        "{error}"
    );
    for (script, part) in [
        ("split a | b a", "node \"a\" cannot be in two partitions"),
        ("stop d", "unknown node \"d\""),
    ] {
        let error = world
            .apply(&parse_statements(&format!("machines a\n{script}"))[1])
            .unwrap_err();
        assert!(error.contains(part), "{error}");
    }
    let duplicate_error = SimulatedCluster::new(&["m{1..3}".into(), "m2".into()], "{}").unwrap_err();
    assert_eq!(
        duplicate_error,
        "duplicate node name \"m2\"; give each node its own name"
    );
}

/// Checks that random scenarios find a deliberate bug in a scheduler. The buggy scheduler drops an
/// application's second instance if an operator action arrives while a node is unreachable.
#[test]
fn failing_random_scenario_is_found_shrunk_and_reproducible() {
    let world = cluster("a b c d");
    let mut run = |state: &str| {
        let state: Value = serde_json::from_str(state).unwrap();
        let has_action = !state["actions"].as_object().unwrap().is_empty();
        let is_missing = state["partition"]["reachable"] != 4;
        let was_bad = state["parents"][0]["nodes"]
            .as_object()
            .is_some_and(|nodes| nodes.len() == 1);
        report_with_nodes(place_on_first_nodes(
            &state,
            if has_action && is_missing || was_bad { 1 } else { 2 },
        ))
    };
    let (always, perhaps) = (
        parse_statements("machines a\nalways a >= 2"),
        parse_statements("machines a\naction 5\nsplit a"),
    );
    let SimulatorStatement::Always(condition) = &always[1] else {
        panic!()
    };
    let rules = RandomScenarioRules {
        invariants: std::slice::from_ref(condition),
        optional_events: &perhaps[1..],
    };
    let params = |count, seed, down| RandomScenarioParams {
        count,
        seed: Some(seed),
        max_down: down,
    };
    let failing = rules
        .run_scenarios(&world, &params(50, 3, Some(1)), &mut run, &mut |_| {})
        .unwrap_err();
    assert_eq!(failing.error, "a is 1");
    let [
        SimulatorStatement::SetPower(..) | SimulatorStatement::Split(_),
        SimulatorStatement::Action(_),
    ] = &failing.events[..]
    else {
        panic!("{failing:?}")
    };
    let replayed = rules.run_scenarios(&world, &params(1, failing.seed, Some(1)), &mut run, &mut |_| {});
    assert_eq!(replayed, Err(failing));
    // The test scheduler's deliberate bug is triggered only when a node goes down, so scenarios without node
    // failures pass.
    let mut done = 0;
    let result = rules.run_scenarios(&world, &params(5, 3, Some(0)), &mut run, &mut |number| {
        done = number
    });
    assert_eq!((result, done), (Ok(()), 5));
}
