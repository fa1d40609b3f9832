//! Scheduled commands run once for each due time.

use super::*;

#[test]
fn a_scheduled_command_runs_once_and_its_failure_stays_until_a_success() {
    let mut cluster = running(shop(1));
    let job = &cluster.status.jobs["report"];
    assert_eq!(
        job.next_run_at.unwrap().as_millis() / 1000 % DAY,
        3 * 3600 + 30 * 60
    );
    assert_eq!(cluster.output().effects.next_run_at, job.next_run_at);
    assert_eq!(job.version, "v1");
    cluster.crash("report");
    cluster.skip(3 * DAY);
    cluster.elect(index_of("b"));
    cluster.wait(6);
    assert_eq!(cluster.take_starts(), "report-scheduled on b");
    assert_contains(
        cluster.problems(),
        "Warning report: the scheduled job report failed on b with exit code 3",
    );
    cluster.end_crashes();
    cluster.skip(DAY);
    cluster.wait(1);
    assert_contains(cluster.problems(), "report failed");
    cluster.wait(3);
    assert_eq!(cluster.problems(), "");
}

#[test]
fn the_leader_starts_the_runs_until_all_nodes_have_timers_and_none_is_repeated() {
    let mut cluster = running(shop(1));
    cluster.input.members.get_mut("c").unwrap().has_timers = false;
    cluster.wait(3);
    cluster.skip(cluster.next_step_in() - 1);
    assert!(!cluster.status.jobs["report"].is_active());
    cluster.wait(1);
    assert!(cluster.status.jobs["report"].is_active());
    assert_eq!(cluster.next_step_in(), DAY);
    cluster.wait(5);
    cluster.input.now = cluster.input.now - Duration::from_secs(20);
    cluster.wait(5);
    cluster.input.members.get_mut("c").unwrap().has_timers = true;
    cluster.wait(30);
    assert_eq!(cluster.take_starts(), "report-scheduled on a");
    cluster.skip(DAY);
    assert_eq!(cluster.take_starts(), "report-scheduled on b");
}

#[test]
fn a_changed_schedule_applies_from_its_deployment() {
    for change in [json!({"schedule": "04:30"}), json!({"time_zone": "UTC0"})] {
        let mut cluster = running(shop(1));
        cluster.deploy(shop(1).with("report", change.clone()));
        let timer = &json!(cluster.output().schedule.state)["timers"]["report"];
        assert_eq!(timer["schedule"], change["schedule"].as_str().unwrap_or("03:30"));
        assert_eq!(timer["time_zone"], change["time_zone"]);
    }
}

#[test]
fn an_overdue_run_is_reported_and_its_predecessor_can_be_cancelled() {
    let release = shop(1).image("report", "report.hangs");
    let mut cluster = running(release.clone());
    cluster.skip(DAY);
    cluster.wait(3);
    assert_eq!(cluster.problems(), "");
    cluster.skip(DAY);
    assert_contains(
        cluster.problems(),
        "overdue, because the previous run has not ended on b",
    );
    cluster.deploy(release.marked(json!({"restart_of": "v1", "cancel_job": "report"})));
    assert_contains(cluster.problems(), "report was cancelled on b");
    assert_eq!(
        cluster.take_starts(),
        "report-scheduled on b, report-scheduled on b"
    );
}

#[test]
fn a_rollback_does_not_stop_a_scheduled_run() {
    let release = shop(1).image("report", "report.hangs");
    let mut cluster = running(release.clone());
    cluster.skip(DAY);
    cluster.wait(3);
    assert_eq!(
        cluster.deploy(release.marked(json!({"rollback_of": "v1"}))),
        Deployed
    );
    assert_eq!(cluster.job_state("report"), ApplicationJobState::Running);
}

#[test]
fn a_command_that_cannot_run_is_only_a_warning() {
    let mut cluster = running(shop(1).with("dump", json!({"schedule": "03:30"})));
    cluster.node("b").power_off();
    cluster.skip(DAY);
    assert_contains(
        cluster.problems(),
        "Warning dump: a scheduled run is overdue, because no node can run it",
    );
    assert_contains(cluster.problems(), "Warning dump: its data node b is unreachable");
    assert_contains(cluster.problems(), "Error db: its data node b is unreachable");
}
