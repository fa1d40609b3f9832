//! By default, a release that has worked stays, because the old code may not fit its data.

use verwalter_model::application::requests::BrokenPage;
use verwalter_model::application::verdict::{FailureCause, RollbackVeto};

use super::root_checks::wait_with_root;
use super::*;

const NEW_WEB: &str = "a=web.2 b=web.2 c=web.2";
const RESTORE: &str = "If the data is damaged, `vagga restore --on shop backup-1";

#[test]
fn a_crashing_worker_does_not_excuse_failing_requests() {
    for fields in [json!({}), json!({"drains": true})] {
        let mut cluster = running_with_backups();
        let release = shop(2).image("worker", "worker.crashes").with("worker", fields);
        assert_eq!(cluster.deploy(release.image("web", "web.errors")), Unstable);
        cluster.wait(15);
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
    cluster.upload(shop(2).with("worker", json!({"instances": 2})));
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
    for (fail, release) in failures
        .iter()
        .flat_map(|fail| [(fail, shop(2)), (fail, without_new_job(2))])
    {
        let mut cluster = running_with_backups();
        assert_eq!(cluster.deploy(release), Deployed);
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
fn a_crashing_worker_does_not_hold_back_the_web_service_and_raises_an_alert() {
    // A port does not make a service public. Without a job, the web service may have migrated at its start.
    for (release, fields) in [
        (shop(2), json!({"starts_first": true})),
        (without_new_job(2), json!({})),
    ] {
        let mut cluster = running_with_backups();
        cluster.upload(release.image("worker", "worker.crashes").with("worker", fields));
        cluster.wait_for_start("web on a");
        assert!(cluster.wait_for_start("web on c") <= 4);
        cluster.wait_for_phase(ReleasePhase::Failed);
        assert_contains(cluster.problems(), "v2 is unstable: worker is in a crash loop");
        assert_contains(cluster.problems(), "`vagga rollback --on shop`");
        assert_contains(cluster.problems(), RESTORE);
        cluster.wait(200);
        assert_eq!(cluster.images("web"), NEW_WEB);
    }
}

#[test]
fn a_release_of_only_a_worker_is_rolled_back_unless_it_has_run_a_job_or_has_been_stable() {
    let release = shop(1).image("worker", "worker.2");
    for (release, is_late, outcome) in [
        (release.clone(), false, RolledBack),
        (release.clone().image("migrate", "migrate.2"), false, Unstable),
        (release, true, Unstable),
    ] {
        let mut cluster = running(shop(1));
        cluster.upload(release);
        cluster.wait(if is_late { 20 } else { 0 });
        cluster.crash("worker.2");
        cluster.wait(40);
        assert_eq!(cluster.outcome("v2"), Some(outcome));
    }
}

#[test]
fn a_crashing_worker_does_not_revert_a_backend_that_declares_no_port() {
    let release = |code| {
        let api = json!({"image": format!("api.{code}"), "instances": 1});
        shop(1).with("api", api).with("web", json!({"after": ["api"]}))
    };
    let mut cluster = running(release(1));
    assert_eq!(
        cluster.deploy(release(2).image("worker", "worker.crashes")),
        Unstable
    );
}

/// Returns a cluster in which v2 has served visitors on a, and waits for its image on the other nodes.
fn partly_rolled_out() -> SimulatedCluster {
    let mut cluster = running(shop(1));
    cluster.transfer("web.2", [1.0, 0.0, 0.0]);
    cluster.upload(shop(2));
    cluster.wait(20);
    cluster
}

#[test]
fn a_release_that_has_worked_on_one_node_holds_its_rollout_while_it_crashes() {
    let mut cluster = partly_rolled_out();
    cluster.crash("web.2");
    cluster.wait(3);
    cluster.input.images.clear();
    cluster.wait(30);
    assert_eq!(
        (cluster.outcome("v2"), cluster.images("web")),
        (Some(Unstable), "a=web.2 b=web.1 c=web.1".into())
    );
    cluster.end_crashes();
    cluster.wait_for_phase(ReleasePhase::Deployed);
}

#[test]
fn a_failure_returns_to_a_release_that_has_worked_although_its_rollout_was_unfinished() {
    let mut cluster = partly_rolled_out();
    cluster.upload(shop(2).image("web", "web.crashes"));
    cluster.wait(5);
    assert_eq!(cluster.images("web"), "a=web.2 b=web.crashes c=web.1");
    cluster.input.images.clear();
    cluster.wait(30);
    assert_eq!(
        (cluster.outcome("v2"), cluster.outcome("v3")),
        (Some(Deployed), Some(RolledBack))
    );
    assert_eq!(cluster.images("web"), NEW_WEB);
}

#[test]
fn the_pages_of_the_running_release_are_checked_after_a_failed_job() {
    for (status, outcome) in [(200, Deployed), (500, Unstable)] {
        let mut cluster = running_with_backups();
        wait_with_root(&mut cluster, 2, (200, 200));
        cluster.upload(shop("fails"));
        while cluster.outcome("v2").is_none() {
            wait_with_root(&mut cluster, 1, (200, 200));
        }
        assert_eq!(cluster.status.rolling_back.as_deref(), Some("v2"));
        wait_with_root(&mut cluster, 15, (status, status));
        assert_eq!(
            (
                cluster.outcome("v1"),
                cluster.outcome("v2"),
                &cluster.status.rolling_back
            ),
            (Some(outcome), Some(JobFailed), &None)
        );
        assert_contains(cluster.reason("v2"), RESTORE);
        assert_eq!(
            cluster
                .problems()
                .contains("https://shop.test/ returns status 500"),
            status == 500
        );
        assert!(cluster.status.recent_rollbacks.is_empty());
    }
}

/// All nodes report that the checkout has disappeared with the newest release.
fn lose_checkout(cluster: &mut SimulatedCluster) {
    let page = BrokenPage {
        watch: cluster.status.request_watch.unwrap(),
        page: "POST /checkout".into(),
        status: 404,
        is_conclusive: true,
    };
    cluster.distort(move |input| {
        for node in input.nodes.values_mut() {
            node.requests.broken_pages = vec![page.clone()];
        }
    });
    cluster.wait(2);
}

#[test]
fn a_broken_page_raises_one_alert_until_it_works_or_a_later_release_succeeds() {
    let endings: [fn(&mut SimulatedCluster); 2] = [
        |cluster| cluster.distortion = None,
        |cluster| assert_eq!(cluster.deploy(shop(5)), Deployed),
    ];
    for end in endings {
        let mut cluster = running_with_backups();
        cluster.deploy(shop(2));
        cluster.wait_minutes(30);
        lose_checkout(&mut cluster);
        let verdict = cluster.status.results["v2"].verdict.clone().unwrap();
        assert_eq!(
            (
                verdict.cause,
                verdict.page.as_deref(),
                verdict.veto,
                verdict.backup.is_some()
            ),
            (
                FailureCause::BrokenPage { status: 404 },
                Some("POST /checkout"),
                Some(RollbackVeto::ChangedData),
                true
            )
        );
        let alert = cluster.problems();
        assert_eq!(
            (alert.lines().count(), cluster.images("web")),
            (1, NEW_WEB.into())
        );
        assert_contains(&alert, "v2 is unstable: POST /checkout returns status 404");
        for failing in [shop("fails"), shop(4).image("web", "web.crashes")] {
            cluster.deploy(failing);
            cluster.wait(30);
            assert_eq!(cluster.problems(), alert);
        }
        end(&mut cluster);
        cluster.wait(10);
        assert_eq!(cluster.problems(), "");
    }
}

#[test]
fn with_always_a_broken_page_causes_a_rollback_for_three_minutes() {
    for (minutes, outcome) in [(2, RolledBack), (4, Unstable)] {
        let mut cluster = running(shop(1));
        cluster.deploy(shop(2).always_rolled_back());
        cluster.wait_minutes(minutes);
        lose_checkout(&mut cluster);
        assert_eq!(cluster.outcome("v2"), Some(outcome));
    }
}

#[test]
fn a_manual_rollback_may_remove_pages_and_is_never_undone_after_it_has_worked() {
    let mut cluster = running(shop(1));
    cluster.deploy(shop(2));
    cluster.deploy(shop(1).always_rolled_back().marked(json!({"rollback_of": "v1"})));
    lose_checkout(&mut cluster);
    assert_eq!(cluster.outcome("v3"), Some(Deployed));
    cluster.crash("web.1");
    cluster.wait(20);
    assert_eq!(cluster.outcome("v3"), Some(Unstable));
}
