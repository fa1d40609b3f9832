//! A move, a restore and a recovery replace the data directory only while nothing writes to it.

use verwalter_model::application::data::DataOperationKind::{self, Move, Recovery, Restore};
use verwalter_model::application::data::DataOperationPhase::{self, Aborted, Committed, Stopped, Stopping};
use verwalter_model::application::data::{DataAssignment, DataRequest, RetirementReason};

use super::*;

impl SimulatedCluster {
    pub(super) fn operation_phase(&self) -> Option<DataOperationPhase> {
        Some(self.status.data.as_ref()?.operation.as_ref()?.phase)
    }

    /// Begins an operation that no process drives, and returns its ID.
    fn request_operation(&mut self, kind: DataOperationKind, target: &str) -> String {
        let operation = self.operation(kind, target);
        self.send(DataRequest::Begin(operation.clone()));
        self.wait(1);
        operation.id
    }

    fn refusal(&mut self, kind: DataOperationKind, target: &str) -> String {
        let id = self.request_operation(kind, target);
        let outcome = self
            .status
            .data_outcome
            .clone()
            .filter(|outcome| outcome.id == id);
        outcome.and_then(|outcome| outcome.error).unwrap_or_default()
    }

    pub(super) fn complete(&mut self, kind: DataOperationKind, target: &str) {
        self.begin(kind, target);
        self.wait(1);
        self.wait_until(|cluster| cluster.operation_phase().is_none());
        assert_eq!(self.status.data_outcome.as_ref().unwrap().error, None);
    }

    pub(super) fn is_serving(&self) -> bool {
        self.status.data_outcome.as_ref().unwrap().is_serving
    }
}

#[test]
fn a_move_restarts_only_the_services_with_a_volume() {
    for mut cluster in [running(shop(1)), running_with_backups()] {
        cluster.conditions.stop_steps = 5;
        cluster.complete(Move, "c");
        let active = json!({"generation": 1, "source": "1", "is_restored": false, "volumes": ["db"]});
        assert_eq!(json!(cluster.role("c").data), json!({ "active": active }));
        cluster.wait(5);
        assert_eq!(cluster.take_starts(), "db on c");
        assert_eq!(
            (cluster.problems(), cluster.status.needs_jobs),
            (String::new(), false)
        );
        assert!(cluster.node("b").directory.is_none() && cluster.is_serving());
    }
}

#[test]
fn the_sandbox_cannot_undo_a_move_but_can_follow_it() {
    let mut cluster = running_with_backups();
    cluster.complete(Move, "c");
    for (data, has_warning) in [("b", false), ("c", false), ("a", true)] {
        cluster.settings().data = Some(data.into());
        cluster.wait(2);
        assert_eq!(cluster.images("db"), "c=db.1");
        assert_eq!(cluster.problems().contains("verwalter move shop a"), has_warning);
    }
}

#[test]
fn a_restore_restarts_all_services_and_requires_the_jobs() {
    let mut cluster = running_with_backups();
    cluster.complete(Restore, "b");
    assert_eq!(
        cluster.take_starts(),
        "web on a, worker on a, db on b, web on b, web on c"
    );
    assert_eq!(json!(cluster.role("b").data)["active"]["is_restored"], true);
    assert!(cluster.status.needs_jobs && !cluster.status.jobs.contains_key("migrate"));
}

#[test]
fn an_operation_is_refused_unless_it_fits_the_state_of_the_data() {
    let mut cluster = running_with_backups();
    assert_eq!(cluster.refusal(Restore, "a"), "a is not the data node of shop");
    assert_contains(cluster.refusal(Recovery, "a"), "b is reachable again");
    assert_contains(cluster.refusal(Move, "x"), "x cannot run shop now");
    cluster.node("c").is_drained = true;
    assert_contains(cluster.refusal(Move, "c"), "c is drained");
    cluster.node("b").is_isolated = true;
    assert_contains(cluster.refusal(Move, "a"), "the leader cannot reach b");
    cluster.reconnect_nodes();
    cluster.settings().replica_nodes = vec!["b".into()];
    assert_contains(cluster.refusal(Move, "a"), "has replicated services");
    cluster.settings().replica_nodes.clear();

    let outdated = cluster.operation(Move, "a");
    cluster.node("b").is_drained = true;
    cluster.complete(Restore, "b");
    cluster.send(DataRequest::Begin(outdated));
    cluster.wait(1);
    assert_eq!(cluster.operation_phase(), None);
    assert_eq!(cluster.refusal(Move, "a"), "");
    assert_contains(
        cluster.refusal(Restore, "b"),
        "another restore or move of shop has begun",
    );
}

#[test]
fn an_operation_is_refused_while_a_job_runs_on_a_reachable_node() {
    let mut cluster = running_with_backups();
    cluster.upload(shop("hangs"));
    cluster.wait_for_start("migrate on a");
    assert_contains(cluster.refusal(Move, "c"), "the job migrate is running");
    cluster.node("a").power_off();
    assert_eq!(cluster.refusal(Move, "c"), "");
}

#[test]
fn releases_commands_and_confirmations_wait_during_an_operation() {
    let mut cluster = running_with_backups();
    cluster.request_operation(Move, "c");
    cluster.upload(shop(2).without("migrate"));
    cluster.act(json!({"action": "data", "host": "b"}));
    cluster.wait(10);
    assert_eq!(
        (cluster.take_starts(), cluster.images("dump")),
        (String::new(), String::new())
    );
    assert_lacks(cluster.take_changes(), "confirmed");
}

#[test]
fn an_operation_waits_until_the_services_have_stopped() {
    let obstacles: [fn(&mut SimulatedCluster); 8] = [
        |cluster| cluster.distort(|input| input.is_replicated = false),
        |cluster| cluster.report_counts("b", "db", counts(0, 0, 1, 0)),
        |cluster| cluster.report_counts("b", "removed", counts(0, 0, 1, 0)),
        |cluster| cluster.report_counts("c", "web", counts(1, 0, 0, 0)),
        |cluster| cluster.distort_report("b", |node| node.has_reported = false),
        |cluster| cluster.distort_report("b", |node| (node.is_applied, node.errors) = (false, 1)),
        |cluster| cluster.distort_report("c", |node| node.is_applied = false),
        |cluster| cluster.distort_report("c", |node| node.has_reported = false),
    ];
    for obstacle in obstacles {
        let mut cluster = running_with_backups();
        obstacle(&mut cluster);
        let id = cluster.request_operation(Restore, "b");
        cluster.send(DataRequest::Commit(id));
        cluster.wait(5);
        assert_eq!(cluster.operation_phase(), Some(Stopping));
        cluster.distort_report("c", |node| (node.is_applied, node.errors) = (false, 1));
        cluster.wait(1);
        assert_eq!(cluster.operation_phase(), Some(Stopped));
    }
}

#[test]
fn a_move_waits_for_a_source_that_has_become_unreachable() {
    let mut cluster = running_with_backups();
    cluster.request_operation(Move, "c");
    cluster.node("b").is_isolated = true;
    cluster.wait(5);
    assert_eq!(cluster.operation_phase(), Some(Stopping));
}

#[test]
fn an_operation_is_aborted_when_its_lease_expires() {
    let mut cluster = running_with_backups();
    let id = cluster.request_operation(Move, "c");
    assert_eq!(cluster.next_step_in(), 30);
    cluster.wait(20);
    cluster.send(DataRequest::Renew(id));
    cluster.wait(5);
    cluster.send(DataRequest::Renew("other".into()));
    cluster.send(DataRequest::Commit("other".into()));
    assert_eq!(
        cluster.wait_until(|cluster| cluster.operation_phase() == Some(Aborted)),
        26
    );
    cluster.wait(1);
    assert_contains(
        cluster.take_changes(),
        "the move was interrupted, and the data is unchanged",
    );
    assert_eq!(cluster.take_starts(), "db on b");
}

#[test]
fn an_operation_is_aborted_when_its_target_is_lost() {
    let losses: [fn(&mut SimulatedCluster); 2] = [
        |cluster| cluster.node("c").power_off(),
        |cluster| cluster.reinstall("c"),
    ];
    for lose in losses {
        let mut cluster = running_with_backups();
        cluster.request_operation(Move, "c");
        lose(&mut cluster);
        cluster.wait(1);
        assert_eq!(cluster.operation_phase(), Some(Aborted));
    }
}

#[test]
fn a_decision_is_final_and_takes_effect_when_a_majority_has_stored_it() {
    for (phase, requests) in [
        (Committed, [DataRequest::Commit, DataRequest::Abort]),
        (Aborted, [DataRequest::Abort, DataRequest::Commit]),
    ] {
        let mut cluster = running_with_backups();
        let id = cluster.request_operation(Move, "c");
        cluster.wait(2);
        cluster.distort(|input| input.is_replicated = false);
        for request in requests {
            cluster.send(request(id.clone()));
            cluster.wait_minutes(1 - u64::from(cluster.operation_phase() == Some(Stopped)));
            cluster.wait(1);
        }
        assert_eq!(
            (cluster.operation_phase(), cluster.take_starts()),
            (Some(phase), String::new())
        );
    }
}

#[test]
fn the_source_of_a_move_keeps_its_directory_until_the_target_has_activated_the_copy() {
    let mut cluster = running_with_backups();
    cluster.distort_report("c", |node| node.data.as_mut().unwrap().generation = 0);
    cluster.complete(Move, "c");
    cluster.wait(5);
    assert_eq!(cluster.role("b").data, None);
    cluster.distortion = None;
    cluster.wait(1);
    assert_eq!(
        cluster.role("b").data,
        Some(DataAssignment::Retired(RetirementReason::Moved))
    );
}

#[test]
fn a_node_is_retired_until_it_has_applied_that_and_has_no_volumes() {
    let obstacles: [fn(&mut ObservedNode); 2] = [
        |node| node.is_applied = false,
        |node| node.data.as_mut().unwrap().volumes = ["db".into()].into(),
    ];
    for obstacle in obstacles {
        let mut cluster = running_with_backups();
        cluster.complete(Move, "c");
        cluster.distort_report("b", obstacle);
        cluster.wait(5);
        assert_eq!(
            cluster.role("b").data,
            Some(DataAssignment::Retired(RetirementReason::Moved))
        );
    }
}

#[test]
fn the_source_of_a_move_is_kept_as_superseded_if_the_target_is_lost() {
    let mut cluster = running_with_backups();
    cluster.complete(Move, "c");
    cluster.node("c").power_off();
    cluster.complete(Recovery, "a");
    assert_eq!(
        cluster.role("b").data,
        Some(DataAssignment::Retired(RetirementReason::Superseded))
    );
    assert_eq!(json!(cluster.role("a").data)["active"]["is_restored"], false);
}

#[test]
fn the_outcome_reports_when_all_services_are_serving_again() {
    let obstacles: [fn(&mut SimulatedCluster); 5] = [
        |cluster| cluster.distort_report("b", |node| node.data = None),
        |cluster| cluster.distort_report("c", |node| node.is_applied = false),
        |cluster| cluster.distort_report("c", |node| node.is_network_applied = false),
        |cluster| cluster.report_counts("c", "web", counts(0, 1, 0, 0)),
        |cluster| cluster.report_counts("c", "web", counts(1, 0, 0, 1)),
    ];
    for obstacle in obstacles {
        let mut cluster = running_with_backups();
        cluster.complete(Restore, "b");
        obstacle(&mut cluster);
        cluster.wait(5);
        assert!(!cluster.is_serving());
        cluster.distortion = None;
        cluster.wait(1);
        obstacle(&mut cluster);
        cluster.wait(1);
        assert!(cluster.is_serving());
    }
    let mut cluster = running_with_backups();
    cluster.complete(Restore, "b");
    cluster.wait_until(|cluster| cluster.weights("db") == "b=1");
    assert!(!cluster.is_serving());
}

#[test]
fn a_request_cannot_skip_the_wait_for_the_services() {
    let mut cluster = running_with_backups();
    let mut operation = cluster.operation(Move, "c");
    operation.phase = Committed;
    cluster.send(DataRequest::Begin(operation));
    cluster.wait(1);
    assert_eq!(cluster.operation_phase(), Some(Stopping));
}
