//! The schedules and releases of earlier versions. A leader of 0.13 stored no phase.

use super::*;
use crate::releases::output::ApplicationSchedule;
use crate::releases::rollout::Phase;

#[test]
fn the_phase_of_a_state_of_release_0_13_is_derived_from_its_other_fields() {
    let failed = |reason: &str| Phase::Failed {
        reason: reason.into(),
    };
    let time = sys::time::UnixTime::from_millis;
    let rolled_out = |is_stable| json!({"candidate": "v2", "released": "v2", "stability": {"version": "v2", "is_stable": is_stable}});
    for (state, rollout, phase, running) in [
        (json!({}), json!(null), Phase::Empty, ""),
        (
            json!({"candidate": "v2", "released": "v1", "candidate_since": 5, "unhealthy_since": 7}),
            json!({"from": "v1", "to": "v1"}),
            Phase::Preparing {
                since: time(5),
                unhealthy_since: Some(time(7)),
            },
            "v1",
        ),
        (
            json!({"candidate": "v2", "released": "v2"}),
            json!({"from": "v1", "to": "v2", "done": {"a": 0}}),
            Phase::RollingOut,
            "v1",
        ),
        (
            rolled_out(false),
            json!({"from": "v2", "to": "v2"}),
            Phase::Stabilizing,
            "v2",
        ),
        (
            rolled_out(true),
            json!({"from": "v2", "to": "v2"}),
            Phase::Deployed,
            "v2",
        ),
        (
            json!({"candidate": "v2", "released": "v1", "failure": "job"}),
            json!({"from": "v1", "to": "v1", "failed": "v2", "why": "job"}),
            failed("job"),
            "v1",
        ),
        (
            json!({"candidate": "v2", "released": "v2"}),
            json!({"from": "v1", "to": "v1", "failed": "v2", "why": "crash"}),
            failed("crash"),
            "v1",
        ),
    ] {
        let schedule: ApplicationSchedule =
            serde_json::from_value(json!({"state": state, "rollout": rollout})).unwrap();
        // A leader that has not read its sandboxes passes the state on without loading it.
        let schedule = serde_json::from_value(json!(schedule)).unwrap();
        let (state, records) = stored::load(&schedule);
        assert_eq!((state.phase(), &**state.running()), (&phase, running));
        assert_eq!(
            json!(records)["stabilization"].is_object(),
            phase == Phase::Stabilizing
        );
        let has_result = !running.is_empty() && phase != Phase::Stabilizing;
        assert_eq!(records.rollout.results().contains_key(running), has_result);
        assert_eq!(json!(stored::save(state, records).state)["phase"], json!(phase));
    }
}

#[test]
fn a_success_that_release_0_13_has_recorded_too_early_is_withdrawn() {
    let state = json!({"candidate": "v1", "released": "v1", "results": {"v1": {"result": "deployed"}}});
    let schedule =
        serde_json::from_value(json!({"state": state, "rollout": {"from": "v1", "to": "v1"}})).unwrap();
    assert!(stored::load(&schedule).1.rollout.results().is_empty());
}

#[test]
fn a_failure_from_before_a_rollout_of_release_0_13_is_still_excused() {
    let releases = json!({"v1": {"worker": {"instances": 1}}});
    let state = json!({"candidate": "v2", "released": "v2", "releases": releases});
    let rollout = json!({"from": "v1", "to": "v2", "done": {"a": 1, "b": 0}});
    let schedule = serde_json::from_value(json!({"state": state, "rollout": rollout})).unwrap();
    let failures = json!({"a": {"services": ["worker"], "has_other_errors": true}});
    assert_eq!(json!(stored::load(&schedule).1)["failures_before"], failures);
}

#[test]
fn a_root_that_worked_under_release_0_15_is_part_of_the_baseline() {
    let state = json!({"phase": {"name": "deployed"}, "roots": {"working": ["shop.test"]}});
    let schedule = serde_json::from_value(json!({ "state": state })).unwrap();
    let records = json!(stored::load(&schedule).1);
    assert_eq!(records["roots"]["statuses"], json!({"shop.test": 300}));
}

#[test]
fn the_rules_of_0_11_keep_the_instance_numbers() {
    for rules in [json!({}), json!({"rules": "0.11"})] {
        let cluster = running(shop(1).marked(rules));
        let web = cluster.entry("a", "web");
        assert!(web.surge && !web.keeps_surge);
    }
}

/// Replaces the records that a leader of 0.16 does not write with `fields`.
fn continue_from_0_16(cluster: &mut SimulatedCluster, fields: serde_json::Value) {
    cluster.distort(move |input| {
        let mut schedule = json!(input.previous);
        let state = schedule["state"].as_object_mut().unwrap();
        for key in [
            "trial",
            "always_rolls_back",
            "failing_since",
            "rolling_back",
            "stabilization",
            "rolled_back_at",
        ] {
            state.remove(key);
        }
        state.extend(fields.as_object().unwrap().clone());
        input.previous = serde_json::from_value(schedule).unwrap();
    });
    cluster.wait(1);
    cluster.distortion = None;
}

fn rollback_of_0_16(is_complete: bool) -> serde_json::Value {
    json!({
        "rollback": {
            "abandoned": "v2", "restored": "v1", "changed": ["web"], "failed": ["web"], "was_serving": true,
            "failure_percent": 30, "since": 5, "failing_since": 6, "is_complete": is_complete,
        },
        "data_change": {"job": "migrate", "backup": "b1"},
        "request_observation": {
            "version": "v1", "watch": {"baseline_at": 5, "since": 5}, "impaired_before": ["worker"],
            "excuse": {"recovering_since": 5},
        },
    })
}

#[test]
fn a_rollback_that_release_0_16_was_checking_is_completed_and_never_undone() {
    for is_complete in [false, true] {
        let mut cluster = running(shop(1));
        cluster.upload(shop(2).image("web", "web.crashes"));
        cluster.wait_until(|cluster| cluster.outcome("v2").is_some());
        cluster.traffic.failure_percent = 100;
        continue_from_0_16(&mut cluster, rollback_of_0_16(is_complete));
        cluster.wait(90);
        assert_eq!(
            (cluster.outcome("v2"), cluster.running_version()),
            (Some(RolledBack), "v1".into())
        );
        assert_eq!(
            (
                &cluster.status.rolling_back,
                cluster.status.recent_rollbacks.is_empty()
            ),
            (&None, is_complete)
        );
    }
}

#[test]
fn a_release_that_0_16_has_brought_back_stays_and_keeps_its_alert() {
    let mut cluster = running(shop(1));
    cluster.deploy(shop(2));
    cluster.wait_minutes(4);
    let reason = "a rollback to v1 did not help";
    let results = json!({"v1": {"result": "deployed"}, "v2": {"result": "unstable", "reason": reason}});
    let phase = json!({"name": "failed", "reason": reason});
    continue_from_0_16(
        &mut cluster,
        json!({"results": results, "phase": phase, "withheld_rollback": "v2"}),
    );
    cluster.wait(30);
    assert_contains(cluster.problems(), &format!("v2 is unstable: {reason}"));
    assert_eq!(cluster.deploy(shop(3)), Deployed);
    assert_eq!(cluster.problems(), "");
}

#[test]
fn a_release_that_0_16_was_watching_has_worked() {
    let mut cluster = running(shop(1));
    cluster.deploy(without_new_job(2));
    cluster.crash("web.2");
    continue_from_0_16(&mut cluster, json!({}));
    cluster.wait(30);
    assert_eq!(cluster.outcome("v2"), Some(Unstable));
}
