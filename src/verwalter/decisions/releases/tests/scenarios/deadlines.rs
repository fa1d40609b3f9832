//! Every phase ends after 30 minutes without progress.

use verwalter_model::application::data::DataOperationKind::Move;

use super::*;

#[track_caller]
fn assert_ends_after_30_minutes(cluster: &mut SimulatedCluster, outcome: ApplicationReleaseOutcome) {
    cluster.wait_minutes(29);
    assert_eq!(cluster.outcome("v2"), None);
    assert_eq!(cluster.next_step_in(), 60);
    cluster.wait_minutes(1);
    assert_eq!(
        (cluster.outcome("v2"), cluster.phase()),
        (Some(outcome), Some(ReleasePhase::Failed))
    );
    assert_contains(cluster.reason("v2"), "it made no progress for 30 minutes");
}

/// Returns a cluster in which v2 has reached a, and waits for its image on the other nodes.
fn stalled_rollout() -> SimulatedCluster {
    let mut cluster = running(shop(1));
    cluster.transfer("web.2", [1.0, 0.1, 0.1]);
    cluster.upload(shop(2).always_rolled_back());
    cluster.wait(10);
    cluster
}

#[test]
fn a_release_whose_job_cannot_start_fails() {
    let mut cluster = running(shop(1));
    cluster.node("b").power_off();
    cluster.upload(shop(2));
    cluster.wait(5);
    assert_ends_after_30_minutes(&mut cluster, JobFailed);
    assert_contains(cluster.reason("v2"), "it was waiting for service db");
}

#[test]
fn an_announced_job_does_not_start_after_the_deadline() {
    let mut cluster = running(shop(1));
    cluster.distort_report("a", |node| node.is_network_applied = false);
    cluster.upload(shop(2));
    cluster.wait(5);
    assert_ends_after_30_minutes(&mut cluster, JobFailed);
    cluster.distortion = None;
    cluster.wait(5);
    assert_eq!(cluster.take_starts(), "");
}

#[test]
fn a_stalled_rollout_is_rolled_back() {
    let mut cluster = stalled_rollout();
    assert_ends_after_30_minutes(&mut cluster, RolledBack);
    assert_contains(cluster.reason("v2"), "image web.2 is not on b");
    assert_eq!(cluster.images("web"), "a=web.1 b=web.1 c=web.1");
}

#[test]
fn a_release_that_never_settles_is_unstable() {
    let mut cluster = running(shop(1));
    cluster.upload(shop(2));
    cluster.wait_for_phase(ReleasePhase::Stabilizing);
    cluster.report_counts("c", "web", counts(0, 1, 0, 0));
    assert_ends_after_30_minutes(&mut cluster, Unstable);
    assert_eq!(cluster.running_version(), "v2");
}

#[test]
fn a_clock_jump_counts_as_one_minute() {
    let mut cluster = stalled_rollout();
    cluster.skip(3 * 3600);
    cluster.input.now = cluster.input.now - Duration::from_secs(DAY);
    cluster.wait(100);
    cluster.wait_minutes(27);
    assert_eq!(cluster.outcome("v2"), None);
    cluster.wait_minutes(1);
    assert_eq!(cluster.outcome("v2"), Some(RolledBack));
}

#[test]
fn progress_restarts_the_deadline() {
    let kinds: [fn(&mut SimulatedCluster); 4] = [
        |cluster| cluster.transfer("web.2", [1.0, 0.1, 0.12]),
        |cluster| cluster.transfer("web.2", [1.0, 0.1, 1.0]),
        |cluster| cluster.report_counts("a", "worker", counts(1, 0, 1, 0)),
        |cluster| cluster.begin(Move, "a"),
    ];
    for progress in kinds {
        let mut cluster = stalled_rollout();
        cluster.wait_minutes(20);
        progress(&mut cluster);
        cluster.wait(45);
        cluster.distortion = None;
        cluster.wait(1);
        cluster.wait_minutes(28);
        assert_eq!(cluster.outcome("v2"), None);
        cluster.wait_minutes(2);
        assert_eq!(cluster.outcome("v2"), Some(RolledBack));
    }
}

#[test]
fn an_updated_node_is_progress() {
    let mut cluster = running(shop(1));
    cluster.report_counts("a", "web", counts(1, 1, 0, 0));
    cluster.upload(shop(2).always_rolled_back());
    cluster.wait(10);
    cluster.wait_minutes(20);
    cluster.report_counts("c", "web", counts(1, 1, 0, 0));
    cluster.wait(5);
    assert_ends_after_30_minutes(&mut cluster, RolledBack);
}

#[test]
fn a_running_migration_has_no_deadline() {
    let mut cluster = running(shop(1));
    cluster.upload(shop("hangs"));
    cluster.wait_minutes(60);
    assert_eq!(cluster.phase(), Some(ReleasePhase::Preparing));
}

#[test]
fn neither_a_scheduled_run_nor_the_restarts_of_a_failing_service_are_progress() {
    let mut cluster = running(shop(1).image("report", "report.hangs"));
    cluster.skip(DAY);
    cluster.report_counts("a", "worker", counts(0, 0, 1, 1));
    cluster.transfer("web.2", [0.0; 3]);
    cluster.upload(shop(1).image("web", "web.2"));
    cluster.wait(5);
    assert_ends_after_30_minutes(&mut cluster, RolledBack);
}

#[test]
fn a_stalled_rollout_that_has_served_visitors_is_unstable_until_it_continues() {
    let mut cluster = running(shop(1));
    cluster.transfer("web.2", [1.0, 0.1, 0.1]);
    cluster.upload(shop(2));
    cluster.wait(20);
    cluster.wait_minutes(31);
    assert_contains(cluster.problems(), "v2 is unstable: it made no progress");
    cluster.input.images.clear();
    cluster.wait_for_phase(ReleasePhase::Deployed);
}
