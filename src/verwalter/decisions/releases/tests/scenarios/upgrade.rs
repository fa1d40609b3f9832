//! A leader of 0.13 stores no phase, and drops the fields that it does not know.

use serde_json::Value;

use super::*;
use crate::releases::output::ApplicationSchedule;
use crate::releases::state::Phase;

/// The keys of `application_state.applications.APP` in 0.13.0.
const RELEASED_KEYS: &str = "candidate released failure candidate_since unhealthy_since stability releases \
    variable_sets early skips_jobs results archived_results rolled_back_at ready_images restored_release outage runs \
    succeeded needs_jobs timers command_failures vacated_nodes replicas replica_restarts data data_confirmation \
    data_operation data_outcome backups connected numbers slots last_slot draining seen_by missing_since is_removed \
    emptied_at retained";

fn drop_unknown_fields(input: &mut StepInput) {
    let mut state = json!(input.previous.state);
    if let Value::Object(fields) = &mut state {
        fields.retain(|key, _| RELEASED_KEYS.split(' ').any(|known| known == key));
    }
    input.previous.state = serde_json::from_value(state).unwrap();
}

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
        let (state, records) = stored::load(&schedule);
        assert_eq!((&state.phase, &*state.running), (&phase, running));
        assert_eq!(records.stabilization.is_some(), phase == Phase::Stabilizing);
        let has_result = !running.is_empty() && phase != Phase::Stabilizing;
        assert_eq!(records.results.contains_key(running), has_result);
        assert_eq!(json!(stored::save(state, records).state)["phase"], json!(phase));
    }
}

#[test]
fn a_success_that_release_0_13_has_recorded_too_early_is_withdrawn() {
    let state = json!({"candidate": "v1", "released": "v1", "results": {"v1": {"result": "deployed"}}});
    let schedule =
        serde_json::from_value(json!({"state": state, "rollout": {"from": "v1", "to": "v1"}})).unwrap();
    assert!(stored::load(&schedule).1.results.is_empty());
}

/// Returns the container starts and the results. The steps for which `is_old` holds read a state of 0.13.
fn play(is_old: fn(u64) -> bool) -> (String, Value) {
    let mut cluster = SimulatedCluster::new();
    cluster.distort(move |input| {
        if is_old(input.now.as_millis() / 1000) {
            drop_unknown_fields(input);
        }
    });
    let rollback = shop(1).marked(json!({"rollback_of": "v1"}));
    for release in [
        shop(1),
        shop(2).image("db", "db.2"),
        shop(3).image("web", "web.crashes").image("db", "db.2"),
        shop("fails"),
        rollback,
    ] {
        cluster.deploy(release);
    }
    // Only newer leaders add sentences about the data.
    let results =
        cluster.status.results.iter().map(|(version, result)| {
            json!([version, result.result, cluster.reason(version).split(". ").next()])
        });
    let results = results.collect();
    (cluster.take_starts(), results)
}

#[test]
fn releases_are_unaffected_when_the_leader_alternates_with_release_0_13() {
    let expected = play(|_| false);
    for is_old in [|_| true, |secs| secs % 2 == 0, |secs| secs / 5 % 2 == 0] {
        assert_eq!(play(is_old), expected);
    }
}

#[test]
fn a_failure_from_before_the_rollout_is_still_excused_after_a_step_of_release_0_13() {
    let mut cluster = running(shop(1));
    cluster.crash("worker");
    cluster.wait(3);
    cluster.upload(shop(2));
    cluster.wait_for_start("web on a");
    cluster.distort(drop_unknown_fields);
    cluster.wait(30);
    assert_eq!(cluster.phase(), Some(ReleasePhase::RollingOut));
}
