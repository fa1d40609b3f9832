//! After a job, only a failure that visitors meet before the verdict brings the old code back.

use super::root_checks::wait_with_root;
use super::*;

const NEW_WEB: &str = "a=web.2 b=web.2 c=web.2";
const RESTORE: &str = "may have changed the data; to return to the backup from before it, run `vagga restore --on shop backup-1";

#[test]
fn a_crashing_worker_lets_the_rollout_go_on_and_raises_an_alert() {
    // A port does not make a service public.
    for fields in [json!({}), json!({"starts_first": true})] {
        let mut cluster = running_with_backups();
        let release = shop(2).image("worker", "worker.crashes").with("worker", fields);
        assert_eq!(cluster.deploy(release), Unstable);
        assert_contains(cluster.problems(), "v2 is unstable: worker is in a crash loop");
        assert_contains(cluster.problems(), RESTORE);
        assert!(!cluster.status.may_roll_back);
        cluster.wait(200);
        assert_eq!(cluster.images("web"), NEW_WEB);
    }
}

#[test]
fn a_crashing_worker_does_not_excuse_failing_requests() {
    for fields in [json!({}), json!({"drains": true})] {
        let mut cluster = running_with_backups();
        let release = shop(2).image("worker", "worker.crashes").with("worker", fields);
        assert_eq!(cluster.deploy(release.image("web", "web.errors")), RolledBack);
        assert_contains(cluster.reason("v2"), "of the requests fail");
    }
}

#[test]
fn a_public_service_or_its_backend_that_crashes_is_rolled_back_with_the_backup_in_the_reason() {
    let release = |code| {
        let api = json!({"image": format!("api.{code}"), "instances": 1, "starts_first": true});
        shop(code)
            .with("api", api)
            .with("web", json!({"after": ["migrate", "api"]}))
    };
    for service in ["web", "api"] {
        let mut cluster = running(release(1));
        cluster.enable_backups();
        cluster.wait(3);
        assert_eq!(cluster.deploy(release(2).image(service, "crashes")), RolledBack);
        cluster.wait_until(|cluster| cluster.status.rolling_back.is_none());
        assert_contains(cluster.reason("v2"), RESTORE);
        // `deploy` prints this copy of the reason.
        assert_eq!(
            json!(cluster.output().schedule.rollout)["why"],
            cluster.reason("v2")
        );
    }
}

#[test]
fn a_node_that_is_lost_during_the_rollout_causes_no_rollback() {
    let mut cluster = running_with_backups();
    cluster.upload(shop(2));
    cluster.wait_for_start("web on a");
    cluster.node("a").power_off();
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.running_version(), "v2");
}

#[test]
fn a_failure_after_the_verdict_stays_and_its_alert_names_the_rollback_and_the_backup() {
    let failures: [fn(&mut SimulatedCluster); 2] = [
        |cluster| cluster.crash("web.2"),
        |cluster| cluster.traffic.failure_percent = 100,
    ];
    for fail in failures {
        let mut cluster = running_with_backups();
        assert_eq!(cluster.deploy(shop(2)), Deployed);
        assert!(!cluster.status.may_roll_back);
        fail(&mut cluster);
        cluster.wait(250);
        assert_eq!(
            (cluster.outcome("v2"), cluster.images("web")),
            (Some(Unstable), NEW_WEB.into())
        );
        assert_contains(cluster.problems(), "`vagga rollback --on shop`");
        assert_contains(cluster.problems(), RESTORE);
    }
}

#[test]
fn the_job_of_a_superseded_release_counts_until_the_next_verdict() {
    let skipping = |code| {
        shop(code)
            .image("worker", "worker.crashes")
            .marked(json!({"skip_jobs": true}))
    };
    for (phase, outcome) in [
        (ReleasePhase::RollingOut, Unstable),
        (ReleasePhase::Deployed, RolledBack),
    ] {
        let mut cluster = running_with_backups();
        cluster.upload(shop(2));
        cluster.wait(1);
        cluster.wait_for_phase(phase);
        assert_eq!(cluster.deploy(skipping(3)), outcome);
    }
}

#[test]
fn a_job_that_blocks_its_predecessor_does_not_revert_it() {
    for phase in [
        ReleasePhase::RollingOut,
        ReleasePhase::Stabilizing,
        ReleasePhase::Deployed,
    ] {
        let mut cluster = running(shop(1));
        cluster.upload(without_new_job(2));
        cluster.wait(1);
        cluster.wait_for_phase(phase);
        cluster.conditions.job_steps = 90;
        cluster.upload(shop("fails"));
        cluster.wait(3);
        cluster.traffic.failure_percent = 100;
        cluster.report_counts("a", "worker", counts(0, 0, 0, 1));
        cluster.wait_until(|cluster| cluster.outcome("v3").is_some());
        (cluster.distortion, cluster.traffic.failure_percent) = (None, 0);
        cluster.wait(60);
        assert_eq!(
            (cluster.outcome("v2"), cluster.images("web")),
            (Some(Deployed), NEW_WEB.into())
        );
    }
}

#[test]
fn the_result_of_a_failed_job_says_whether_the_old_pages_work() {
    for (status, sentence) in [
        (
            200,
            "The home page of v1 still works, and visitors get no new errors",
        ),
        (500, "v1 fails too: https://shop.test/ returns status 500"),
    ] {
        let mut cluster = running_with_backups();
        wait_with_root(&mut cluster, 2, (200, 200));
        cluster.upload(shop("fails"));
        while cluster.outcome("v2").is_none() {
            wait_with_root(&mut cluster, 1, (200, 200));
        }
        assert_eq!(cluster.status.rolling_back.as_deref(), Some("v2"));
        wait_with_root(&mut cluster, 15, (status, status));
        assert_eq!(
            (cluster.outcome("v2"), &cluster.status.rolling_back),
            (Some(JobFailed), &None)
        );
        assert_contains(cluster.reason("v2"), sentence);
        assert_contains(cluster.reason("v2"), RESTORE);
        assert!(cluster.status.recent_rollbacks.is_empty());
    }
}

#[test]
fn a_restored_release_that_fails_a_tenth_of_the_requests_gives_way_to_one_that_failed_none() {
    let mut cluster = running(shop(1));
    cluster.upload(without_new_job(2).image("worker", "worker.crashes"));
    cluster.wait_for_phase(ReleasePhase::Failed);
    (cluster.traffic.requests_per_step, cluster.traffic.failure_percent) = (20, 10);
    cluster.wait_until(|cluster| cluster.outcome("v2") == Some(Unstable));
    assert_contains(cluster.reason("v2"), "a rollback to v1 did not help");
}
