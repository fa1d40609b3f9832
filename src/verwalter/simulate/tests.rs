//! Tests of the simulator with schedulers written in Rust. They check the scheduler input and the detection
//! of faulty schedulers.

use serde_json::{json, Map, Value};

use super::histories::Rules;
use super::script::{parse, Histories, Step};
use super::world::World;
use crate::verwalter::scheduler::worker::Report;

fn schedule(nodes: Value) -> Result<Report, String> {
    Ok(Report {
        schedule: json!({ "nodes": nodes }).as_object().cloned(),
        error: None,
        answers: Map::new(),
        log: String::new(),
    })
}

/// Places the role `a` on `count` nodes: the leader, followed by the first reachable peers.
fn first(state: &Value, count: usize) -> Value {
    let leader = state["current_host"].as_str();
    let peers = state["peers"].as_object().into_iter().flat_map(Map::values);
    let alive = peers.filter(|peer| peer["alive"] == true);
    let hosts = leader
        .into_iter()
        .chain(alive.filter_map(|peer| peer["hostname"].as_str()));
    let node = |host: &str| (host.to_string(), json!({ "roles": { "a": {} } }));
    Value::Object(hosts.take(count).map(node).collect())
}

fn steps(script: &str) -> Vec<Step> {
    parse(script).unwrap().into_iter().map(|(_, step)| step).collect()
}

fn cluster(names: &str) -> World {
    World::new(&names.split(' ').map(String::from).collect::<Vec<_>>(), "{}").unwrap()
}

#[test]
fn who_leads_after_a_split_is_given_the_schedules_of_both_sides() {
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
            schedule(first(&state, 2))
        };
        let mut script = "machines m\nsplit m4 m5\nheal\nwait 60".to_string();
        if allowed {
            script = script.replace("split", "allow-minority-cluster\nsplit");
        }
        for step in steps(&script) {
            world.happen(&step, &mut run).unwrap();
        }
        assert_eq!(seen.iter().any(|(host, _)| host == "m4"), allowed);
        assert_eq!(seen.iter().map(|(_, parents)| *parents).max(), Some(parents));
        assert_eq!(seen.last().unwrap(), &(json!("m1"), 1), "both became one");
        assert_eq!(world.count("a"), 2);
    }
}

#[test]
fn a_machine_that_is_cut_off_goes_on_with_what_it_has() {
    let mut world = cluster("a b c");
    let mut run = |state: &str| schedule(first(&serde_json::from_str(state).unwrap(), 3));
    let mut counts = Vec::new();
    for step in steps("machines a\nsplit a\nstop a\nstart a\nheal\nstop b c\nstart c") {
        world.happen(&step, &mut run).unwrap();
        counts.push(world.count("a"));
    }
    assert_eq!(counts, [3, 3, 2, 3, 3, 1, 2]);
}

/// Returns the nodes that ran the scheduler for the last statement of `script`, and the quorum error if there
/// is one.
fn deciders(script: &str) -> (String, Option<String>) {
    let steps = steps(script);
    let Step::Machines(names) = &steps[0] else {
        panic!("{script}")
    };
    let mut world = World::new(names, "{}").unwrap();
    let mut hosts = Vec::new();
    for step in &steps {
        hosts.clear();
        let mut run = |state: &str| {
            let state: Value = serde_json::from_str(state).unwrap();
            let host = state["current_host"].as_str().unwrap().to_string();
            if !hosts.contains(&host) {
                hosts.push(host);
            }
            schedule(first(&state, 9))
        };
        world.happen(step, &mut run).unwrap();
    }
    (hosts.join(" "), world.undecided())
}

#[test]
fn more_than_half_of_all_machines_decide() {
    for (script, expected) in [
        ("machines m{1..4}\nsplit m3 m4", ""),
        ("machines m{1..5}\nsplit m1 m2", "m3"),
        ("machines m{1..5}\nsplit m3 m4 m5", "m3"),
        // Stopped nodes count towards the total. The partition with two of five nodes is the largest, but has
        // no quorum.
        ("machines m{1..5}\nstop m1 m2\nsplit m3", ""),
        ("machines m{1..5}\nstop m1 m2 m3", ""),
        ("machines m{1..5}\nstop m1 m2 m3\nstart m2", "m2"),
        ("machines m{1..5}\nsplit m1 m2 | m3 m4", ""),
        ("machines m{1..5}\nsplit m1 | m2", "m3"),
    ] {
        let (hosts, why) = deciders(script);
        assert_eq!(
            (hosts.as_str(), why.is_some()),
            (expected, expected.is_empty()),
            "{script}"
        );
    }
    let (_, why) = deciders("machines m{1..4}\nsplit m3 m4");
    assert_eq!(
        why.unwrap(),
        "no quorum: 2 of 4 nodes are connected, 3 are needed"
    );
}

#[test]
fn where_minorities_are_allowed_each_side_decides_until_they_meet() {
    let split = "machines m{1..5}\nallow-minority-cluster\nsplit m1 | m2";
    assert_eq!(deciders(split), ("m3 m1 m2".into(), None));
    assert_eq!(
        deciders(&format!("{split}\nheal")),
        ("m3".into(), None),
        "it had the majority"
    );
}

#[test]
fn mistakes_are_named() {
    let mut world = cluster("a b c");
    let mut now = |state: &str| {
        let state: Value = serde_json::from_str(state).unwrap();
        schedule(json!({ "a": { "time": state["now"] } }))
    };
    let why = world.happen(&Step::Wait(0), &mut now).unwrap_err();
    assert!(
        why.contains("in each of 100 runs; the last difference is schedule.nodes.a.time: 18934"),
        "{why}"
    );
    for (script, part) in [
        ("split a | b a", "node \"a\" cannot be in two partitions"),
        ("stop d", "unknown node \"d\""),
    ] {
        let why = world
            .begin(&steps(&format!("machines a\n{script}"))[1])
            .unwrap_err();
        assert!(why.contains(part), "{why}");
    }
    let twice = World::new(&["m{1..3}".into(), "m2".into()], "{}").unwrap_err();
    assert_eq!(twice, "duplicate node name \"m2\"");
}

/// The test scheduler has a bug: it drops the second instance if an action arrives while a node is
/// unreachable.
#[test]
fn a_random_history_is_found_shortened_and_repeated() {
    let world = cluster("a b c d");
    let mut run = |state: &str| {
        let state: Value = serde_json::from_str(state).unwrap();
        let is_pressed = !state["actions"].as_object().unwrap().is_empty();
        let is_missing = state["partition"]["reachable"] != 4;
        let was_bad = state["parents"][0]["nodes"]
            .as_object()
            .is_some_and(|nodes| nodes.len() == 1);
        schedule(first(
            &state,
            if is_pressed && is_missing || was_bad { 1 } else { 2 },
        ))
    };
    let (always, perhaps) = (
        steps("machines a\nalways a >= 2"),
        steps("machines a\naction 5\nsplit a"),
    );
    let Step::Always(condition) = &always[1] else {
        panic!()
    };
    let rules = Rules {
        always: std::slice::from_ref(condition),
        perhaps: &perhaps[1..],
    };
    let histories = |count, seed, down| Histories {
        count,
        seed: Some(seed),
        down,
    };
    let broken = rules
        .play(&world, &histories(50, 3, Some(1)), &mut run, &mut |_| {})
        .unwrap_err();
    assert_eq!(broken.why, "a is 1");
    let [Step::Switch(..) | Step::Split(_), Step::Action(_)] = &broken.lines[..] else {
        panic!("{broken:?}")
    };
    let again = rules.play(&world, &histories(1, broken.seed, Some(1)), &mut run, &mut |_| {});
    assert_eq!(again, Err(broken));
    // The bug never occurs if no node goes down.
    let mut done = 0;
    let all = rules.play(&world, &histories(5, 3, Some(0)), &mut run, &mut |number| {
        done = number
    });
    assert_eq!((all, done), (Ok(()), 5));
}
