//! A snapshot precedes each release, and stale backups are reported.

use super::*;

fn without_snapshots(node: &mut ObservedNode) {
    if let Some(outcome) = &mut node.data.as_mut().unwrap().requested_snapshot {
        outcome.id = "earlier".into();
    }
}

fn is_backed_up(cluster: &SimulatedCluster) -> bool {
    cluster.status.data.as_ref().unwrap().is_backed_up
}

#[test]
fn a_migration_waits_for_its_snapshot_without_a_deadline() {
    let mut cluster = running_with_backups();
    for code in [2, 3] {
        cluster.distort_report("b", without_snapshots);
        cluster.upload(shop(code));
        cluster.wait_minutes(40);
        assert_eq!(cluster.take_starts(), "");
        let request = cluster.status.data.clone().unwrap().snapshot_request.unwrap();
        assert!(request.job == "migrate" && request.id.starts_with(&format!("v{code}@")));
        cluster.distortion = None;
        cluster.wait_for_phase(ReleasePhase::Deployed);
        assert_contains(cluster.take_starts(), "migrate");
        assert_eq!(cluster.status.data.as_ref().unwrap().snapshot_request, None);
    }
}

#[test]
fn a_failed_snapshot_stops_the_release_unless_the_user_skips_it() {
    let mut cluster = running_with_backups();
    cluster.data.snapshot_error = Some("the disk is full".into());
    assert_eq!(cluster.deploy(shop(2)), JobFailed);
    assert_contains(
        cluster.reason("v2"),
        "the backup before it failed: the disk is full",
    );
    assert_eq!(cluster.take_starts(), "");
    assert_eq!(
        cluster.deploy(shop(3).marked(json!({"skip_backup": true}))),
        Deployed
    );
    assert_eq!(cluster.deploy(shop(4)), JobFailed);
    cluster.data.snapshot_error = None;
    cluster.retry();
    cluster.wait_for_phase(ReleasePhase::Deployed);
}

#[test]
fn a_migration_does_not_run_without_a_snapshot_while_the_data_node_does_not_report() {
    let mut cluster = running_with_backups();
    cluster.distort_report("b", |node| node.data = None);
    cluster.upload(shop(2));
    cluster.wait_minutes(32);
    assert_eq!(
        (cluster.outcome("v2"), cluster.take_starts()),
        (Some(JobFailed), String::new())
    );
}

#[test]
fn a_snapshot_precedes_every_change_of_the_code() {
    let jobless = |code| shop(code).without("migrate");
    for (release, job) in [
        (jobless(2), Some("release")),
        (
            jobless(1).with("web", json!({"environ": {"A": "b"}})),
            Some("release"),
        ),
        (shop(2).marked(json!({"rollback_of": "v0"})), Some("release")),
        (
            shop(2).with("a", json!({"kind": "job", "image": "a", "after": ["migrate"]})),
            Some("migrate"),
        ),
        (jobless(2).marked(json!({"skip_backup": true})), None),
        (shop(1).with("web", json!({"instances": 5})), None),
        (
            shop(1)
                .with("web", json!({"restart": "v2"}))
                .marked(json!({"restart_of": "v1"})),
            None,
        ),
    ] {
        let mut cluster = running_with_backups();
        cluster.distort_report("b", without_snapshots);
        cluster.upload(release);
        cluster.wait(5);
        let request = cluster.status.data.clone().unwrap().snapshot_request;
        assert_eq!(request.as_ref().map(|request| &*request.job), job);
        assert_eq!(cluster.take_starts().is_empty(), job.is_some());
        cluster.distortion = None;
        cluster.wait_for_phase(ReleasePhase::Deployed);
        assert_eq!(cluster.data.backups.len(), usize::from(job.is_some()));
    }
}

#[test]
fn a_failed_snapshot_stops_a_deployment_without_jobs() {
    let mut cluster = running_with_backups();
    cluster.data.snapshot_error = Some("the disk is full".into());
    assert_eq!(cluster.deploy(shop(2).without("migrate")), JobFailed);
    assert_contains(cluster.reason("v2"), "pass --no-backup");
    assert_eq!(cluster.take_starts(), "");
}

#[test]
fn the_backup_of_an_unstable_release_is_still_named_during_its_rollback_and_after_a_cancellation() {
    let mut cluster = running_with_backups();
    let broken = || shop(2).image("worker", "worker.crashes");
    assert_eq!(cluster.deploy(broken()), Unstable);
    let backup = |cluster: &SimulatedCluster, version: &str| {
        cluster.status.results[version]
            .verdict
            .clone()
            .unwrap()
            .backup
            .unwrap()
    };
    let before = backup(&cluster, "v2");
    cluster.upload(
        shop(1)
            .image("web", "web.hangs")
            .marked(json!({"rollback_of": "v1"})),
    );
    cluster.wait_for_phase(ReleasePhase::RollingOut);
    cluster.wait_until(|cluster| cluster.problems().contains("does not undo migrations"));
    let problems = cluster.problems();
    assert_contains(&problems, "v2 is unstable: worker is in a crash loop");
    assert_contains(&problems, &before);
    assert_lacks(&problems, "keeps running");
    assert_lacks(&problems, "vagga rollback");
    assert_eq!(
        cluster.deploy(broken().marked(json!({"restart_of": "v2", "cancel": true}))),
        Unstable
    );
    assert_eq!(backup(&cluster, "v4"), before);
}

#[test]
fn a_rollback_from_a_stable_release_names_its_backup_only_if_the_older_code_does_not_start() {
    for (image, is_named) in [("web.1", false), ("web.hangs", true)] {
        let mut cluster = running_with_backups();
        assert_eq!(cluster.deploy(shop(2)), Deployed);
        cluster.upload(shop(1).image("web", image).marked(json!({"rollback_of": "v1"})));
        let mut problems = String::new();
        while cluster.outcome("v3").is_none() {
            cluster.wait(1);
            problems += &cluster.problems();
        }
        let advice = "does not start on the data, `vagga restore --on shop backup-1";
        assert_eq!(problems.contains(advice), is_named, "{problems}");
    }
}

#[test]
fn a_rollback_that_has_failed_is_not_recommended_again() {
    let mut cluster = running_with_backups();
    assert_eq!(cluster.deploy(shop(2).image("worker", "crashes")), Unstable);
    assert_contains(cluster.problems(), "vagga rollback");
    let rollback = shop(1).image("web", "web.crashes");
    assert_eq!(
        cluster.deploy(rollback.marked(json!({"rollback_of": "v1"}))),
        RolledBack
    );
    cluster.wait(150);
    assert_contains(
        cluster.problems(),
        "v2 is unstable, and the rollback v3 has failed",
    );
    assert_contains(cluster.problems(), "vagga restore");
    assert_lacks(cluster.problems(), "vagga rollback");
    assert_lacks(cluster.reason("v2"), "vagga rollback");
}

#[test]
fn an_unstable_rollback_recommends_no_further_rollback() {
    let mut cluster = running_with_backups();
    cluster.deploy(shop(2));
    cluster.crash("worker.1");
    assert_eq!(
        cluster.deploy(shop(1).marked(json!({"rollback_of": "v1"}))),
        Unstable
    );
    assert_lacks(cluster.problems(), "vagga rollback");
}

#[test]
fn a_failed_snapshot_stops_no_rollback_or_cancellation() {
    for markers in [
        json!({"rollback_of": "v0"}),
        json!({"rollback_of": "v0", "downgrade_data_stores": true}),
        json!({"restart_of": "v0", "cancel": true}),
    ] {
        let mut cluster = running_with_backups();
        cluster.data.snapshot_error = Some("the disk is full".into());
        cluster.upload(shop(2).image("db", "db.2").marked(markers));
        cluster.wait_for_phase(ReleasePhase::RollingOut);
        assert_contains(
            cluster.problems(),
            "v2 continues without a backup: the disk is full",
        );
        cluster.wait_for_phase(ReleasePhase::Deployed);
        assert_eq!(cluster.problems(), "");
    }
}

#[test]
fn a_snapshot_that_hangs_delays_a_rollback_briefly_and_a_lost_data_node_delays_only_a_deployment() {
    let mut cluster = running_with_backups();
    cluster.distort_report("b", without_snapshots);
    cluster.upload(shop(2).marked(json!({"rollback_of": "v0"})));
    assert_eq!(cluster.wait_for_phase(ReleasePhase::RollingOut), 11);
    cluster.wait_for_phase(ReleasePhase::Deployed);
    cluster.distortion = None;
    cluster.node("b").power_off();
    cluster.upload(shop(3).without("migrate"));
    cluster.wait_minutes(15);
    let waiting_for = cluster.status.newest.clone().unwrap().waiting_for;
    assert_contains(waiting_for.unwrap(), "pass --no-backup");
    cluster.upload(shop(1).marked(json!({"rollback_of": "v1"})));
    assert_eq!(cluster.wait_for_phase(ReleasePhase::RollingOut), 1);
}

#[test]
fn backups_start_when_the_first_database_is_ready_and_continue_while_it_restarts() {
    let mut cluster = SimulatedCluster::new();
    cluster.enable_backups();
    cluster.report_counts("b", "db", counts(0, 1, 0, 0));
    cluster.upload(shop(1).without("migrate"));
    cluster.wait(10);
    assert!(!is_backed_up(&cluster));
    cluster.report_counts("a", "worker", counts(0, 1, 0, 0));
    cluster.wait(1);
    assert!(is_backed_up(&cluster));
    cluster.report_counts("b", "db", counts(0, 1, 0, 0));
    cluster.wait(1);
    assert!(is_backed_up(&cluster));
}

#[test]
fn backups_need_a_volume_a_prepared_node_and_the_sandbox_s_consent() {
    let mut cluster = running(shop(1));
    assert!(!is_backed_up(&cluster));
    cluster.crash("db");
    cluster.wait(2);
    cluster.enable_backups();
    cluster.wait(1);
    assert!(is_backed_up(&cluster));
    cluster.settings().backup = serde_json::from_value(json!({"mode": "off"})).unwrap();
    cluster.wait(1);
    assert!(!is_backed_up(&cluster) && cluster.status.data.as_ref().unwrap().backup.is_off());
    cluster.settings().backup = None;
    cluster.deploy(shop(1).without("db").without("dump"));
    assert!(!is_backed_up(&cluster));
}

#[test]
fn a_destination_is_stale_after_three_intervals() {
    let mut cluster = running_with_backups();
    cluster.wait_minutes(179);
    assert_eq!(cluster.problems(), "");
    cluster.wait_minutes(1);
    assert_contains(
        cluster.problems(),
        "no backup has reached any destination for more than 3",
    );

    let (now, earlier) = (cluster.input.now, cluster.input.now - Duration::from_secs(3600));
    cluster.node("b").data.copies = [("a".into(), now), ("s3".into(), earlier)].into();
    cluster.node("b").data.backup_errors = vec!["s3 is down".into()];
    cluster.wait(1);
    assert_eq!(cluster.problems(), "Warning volume backups: s3 is down");
    cluster.node("b").power_off();
    cluster.skip(2 * 3600);
    assert_contains(cluster.problems(), "no backup has reached s3 for");
    let data = cluster.status.data.as_ref().unwrap();
    assert_eq!(
        (data.last_backup_at, &data.backup_copies),
        (Some(now), &["a".into()].into())
    );
}

#[test]
fn the_data_counts_as_migrating_from_before_the_first_job_until_the_new_release_is_on_all_nodes() {
    let is_migrating = |cluster: &SimulatedCluster| cluster.status.data.as_ref().unwrap().is_migrating;
    for release in [shop(2), without_new_job(2)] {
        let mut cluster = running_with_backups();
        assert!(!is_migrating(&cluster));
        cluster.upload(release);
        cluster.wait_until(is_migrating);
        assert_eq!(cluster.take_starts(), "");
        cluster.wait_until(|cluster| !is_migrating(cluster));
        assert_eq!(cluster.status.data.as_ref().unwrap().release, "v2");
    }
}
