//! Failing instances cause a rollback only if the release is at fault.

use super::*;

const OLD_WEB: &str = "a=web.1 b=web.1 c=web.1";

#[test]
fn the_rollback_alert_ends_soon_after_an_immediate_fix() {
    let mut cluster = running(shop(1));
    cluster.upload(shop(1).image("web", "web.crashes"));
    cluster.wait_for_phase(ReleasePhase::Failed);
    cluster.wait_until(|cluster| cluster.status.rolling_back.is_none());
    assert_eq!(cluster.status.recent_rollbacks, ["v2"]);
    assert_eq!(cluster.deploy(shop(3)), Deployed);
    cluster.skip(30);
    assert!(cluster.status.recent_rollbacks.is_empty());
}

#[test]
fn a_crashing_release_is_rolled_back_and_stays_so_after_a_failed_job() {
    let mut cluster = running(shop(1));
    cluster.upload(shop(1).image("web", "web.crashes"));
    assert_eq!(cluster.wait_for_phase(ReleasePhase::Failed), 13);
    assert_eq!(cluster.reason("v2"), "web is in a crash loop on b");
    assert_lacks(cluster.take_changes(), "rolled back");
    assert_eq!(
        (cluster.take_starts(), cluster.images("web")),
        ("web on b".into(), OLD_WEB.into())
    );
    cluster.wait_until(|cluster| cluster.status.rolling_back.is_none());
    assert_contains(cluster.take_changes(), "v2 is rolled back to v1");
    cluster.take_starts();
    assert_eq!(cluster.deploy(shop("fails")), JobFailed);
    assert_eq!(cluster.take_starts(), "migrate on a");
    assert_eq!(cluster.status.recent_rollbacks, ["v2"]);
    cluster.skip(3600);
    assert_eq!(cluster.status.recent_rollbacks, ["v2"]);
    assert_eq!(cluster.status.errors().count(), 0);
    assert_eq!(cluster.deploy(shop(4)), Deployed);
    assert!(cluster.status.recent_rollbacks.is_empty());
}

#[test]
fn a_hanging_release_is_rolled_back() {
    let mut cluster = running(shop(1));
    assert_eq!(cluster.deploy(shop(1).image("web", "web.hangs")), RolledBack);
    assert_eq!(cluster.reason("v2"), "web does not become ready on b");
}

#[test]
fn a_release_that_a_node_cannot_apply_is_rolled_back_unless_that_error_is_older() {
    for (is_older, outcome) in [(false, RolledBack), (true, Deployed)] {
        let mut cluster = running(shop(1));
        cluster.distort(move |input| {
            let is_updated = input.previous.roles["a"].version.as_deref() == Some("v2");
            input.nodes.get_mut("a").unwrap().errors += u32::from(is_older || is_updated);
        });
        assert_eq!(cluster.deploy(shop(2)), outcome);
        assert_eq!(
            cluster.reason("v2").starts_with("new errors appeared on a"),
            !is_older
        );
    }
}

#[test]
fn a_failure_that_ends_within_ten_seconds_causes_no_rollback() {
    let mut cluster = running(shop(1));
    cluster.crash("web.2");
    cluster.upload(shop(2));
    cluster.wait_for_start("web on a");
    cluster.wait(9);
    cluster.end_crashes();
    cluster.wait_for_phase(ReleasePhase::Deployed);
}

#[test]
fn a_release_that_repairs_a_crashing_worker_and_breaks_the_site_is_rolled_back() {
    let mut cluster = running(shop(1));
    cluster.crash("worker.1");
    cluster.wait(5);
    assert_eq!(cluster.deploy(shop(2).image("web", "web.crashes")), RolledBack);
    assert_eq!(cluster.reason("v2"), "web is in a crash loop on a");
}

#[test]
fn an_unchanged_crashing_worker_neither_causes_nor_prevents_a_rollback() {
    for (image, outcome) in [("web.2", Deployed), ("web.crashes", RolledBack)] {
        let mut cluster = running(shop(1));
        cluster.upload(shop(1).image("web", image));
        cluster.wait(1);
        cluster.crash("worker");
        cluster.wait(20);
        assert_eq!(cluster.outcome("v2"), Some(outcome));
    }
}

#[test]
fn a_service_that_was_failing_everywhere_is_not_blamed_on_the_node_to_which_it_spreads() {
    let mut cluster = running(shop(1));
    cluster.crash("worker");
    cluster.wait(5);
    assert_eq!(
        cluster.deploy(shop(2).with("worker", json!({"instances": 3}))),
        Unstable
    );
}

#[test]
fn a_service_that_was_failing_on_one_node_is_still_judged_on_the_others() {
    let mut cluster = running(shop(1));
    cluster.report_counts("c", "web", counts(0, 0, 0, 1));
    cluster.wait(2);
    assert_eq!(cluster.deploy(shop(1).image("web", "web.crashes")), RolledBack);
}

#[test]
fn the_failures_of_a_rolled_back_release_do_not_excuse_the_next_one() {
    let mut cluster = running(shop(1));
    for version in ["v2", "v3", "v4"] {
        cluster.upload(shop(1).image("web", &format!("{version}.crashes")));
        cluster.wait_until(|cluster| cluster.outcome(version).is_some());
        assert_eq!(cluster.outcome(version), Some(RolledBack));
    }
}

#[test]
fn an_outage_of_a_dependency_excuses_failures_until_30_seconds_after_its_end() {
    let cache = json!({"image": "cache", "instances": 1});
    let release = |code| {
        shop(code)
            .with("cache", cache.clone())
            .with("worker", json!({"after": ["cache"]}))
    };
    for dependency in ["db", "cache"] {
        let mut cluster = running(release(1));
        cluster.upload(release(1).image("worker", "worker.crashes"));
        cluster.wait(1);
        cluster.crash(dependency);
        cluster.wait_minutes(40);
        assert_contains(cluster.wait_reason(), &format!("an outage of {dependency}"));
        cluster.end_crashes();
        assert_eq!(cluster.wait_for_phase(ReleasePhase::Failed), 42);
    }
}

#[test]
fn a_report_that_the_leader_lacks_is_not_an_outage() {
    let mut cluster = running(shop(1));
    cluster.distort_report("b", |node| node.has_reported = false);
    assert_eq!(
        cluster.deploy(shop(1).image("worker", "worker.crashes")),
        RolledBack
    );
}

#[test]
fn with_always_a_crash_loop_within_three_minutes_after_the_verdict_causes_a_rollback_even_after_a_job() {
    for (delay, outcome) in [(175, RolledBack), (178, Deployed)] {
        let mut cluster = running(shop(1));
        cluster.upload(shop(2).always_rolled_back());
        cluster.wait_until(|cluster| cluster.outcome("v2").is_some());
        assert!(cluster.status.may_roll_back);
        cluster.skip(delay);
        cluster.crash("worker.2");
        cluster.wait(15);
        assert_eq!(cluster.outcome("v2"), Some(outcome));
        assert_eq!(cluster.images("web") == OLD_WEB, outcome == RolledBack);
    }
}

#[test]
fn with_always_a_stable_release_is_rolled_back_for_unhealthy_instances_only_if_none_is_ready() {
    for (service, outcome) in [("web", Deployed), ("worker", RolledBack)] {
        let mut cluster = running(shop(1));
        cluster.deploy(without_new_job(2).always_rolled_back());
        cluster.report_counts("a", service, counts(0, 0, 0, 1));
        cluster.wait(15);
        assert_eq!(cluster.outcome("v2"), Some(outcome));
    }
}

#[test]
fn a_release_that_is_not_stable_yet_fails_for_one_unhealthy_instance() {
    for (release, outcome) in [(shop(2), Unstable), (shop(2).always_rolled_back(), RolledBack)] {
        let mut cluster = running(shop(1));
        cluster.upload(release);
        cluster.wait_for_phase(ReleasePhase::Stabilizing);
        cluster.report_counts("c", "web", counts(0, 0, 0, 1));
        assert_eq!(cluster.wait_for_phase(ReleasePhase::Failed), 11);
        assert_eq!(cluster.outcome("v2"), Some(outcome));
    }
}

#[test]
fn an_outage_does_not_use_up_the_watch_period_of_a_release_that_has_never_been_stable() {
    let mut cluster = running(shop(1));
    cluster.upload(shop(1).image("worker", "worker.2"));
    cluster.wait_for_phase(ReleasePhase::Stabilizing);
    cluster.crash("db");
    cluster.crash("worker.2");
    cluster.wait(2);
    cluster.wait_minutes(5);
    cluster.conditions.crashing.remove("db");
    cluster.wait(45);
    assert_eq!(cluster.outcome("v2"), Some(RolledBack));
}

#[test]
fn a_first_release_that_does_not_work_is_unstable_until_it_recovers() {
    let mut cluster = SimulatedCluster::new();
    cluster.crash("web");
    cluster.upload(shop(1));
    cluster.wait_for_phase(ReleasePhase::Stabilizing);
    assert_eq!(cluster.wait_for_phase(ReleasePhase::Failed), 62);
    assert_eq!(
        (cluster.outcome("v1"), cluster.images("web")),
        (Some(Unstable), OLD_WEB.into())
    );
    cluster.end_crashes();
    assert_eq!(cluster.wait_for_phase(ReleasePhase::Deployed), 7);
    assert_eq!(cluster.outcome("v1"), Some(Deployed));
    assert_eq!(
        cluster.status.results["v1"].unstable_reason.as_deref(),
        Some("web is in a crash loop on a")
    );
    assert_eq!(json!(cluster.output().schedule.rollout)["failed"], json!(null));
}

#[test]
fn a_first_release_that_never_worked_does_not_count_as_deployed_after_its_fix() {
    for (secs, outcome) in [(20, Superseded), (90, Unstable)] {
        let mut cluster = SimulatedCluster::new();
        cluster.upload(shop(1).image("web", "web.crashes"));
        cluster.wait(secs);
        assert_eq!(cluster.deploy(shop(2)), Deployed);
        assert_eq!(cluster.outcome("v1"), Some(outcome));
    }
}

#[test]
fn a_copy_of_a_release_that_never_worked_does_not_count_as_deployed() {
    let (mut cluster, release) = (SimulatedCluster::new(), shop(1).image("web", "web.crashes"));
    assert_eq!(cluster.deploy(release.clone()), Unstable);
    assert_eq!(cluster.deploy(release.clone()), Unstable);
    assert_eq!(
        cluster.deploy(release.marked(json!({"restart_of": "v2", "cancel": true}))),
        Unstable
    );
}

#[test]
fn a_failure_returns_to_the_last_stable_release() {
    for (phase, restored) in [(ReleasePhase::Stabilizing, "v1"), (ReleasePhase::Deployed, "v2")] {
        let mut cluster = running(shop(1));
        cluster.upload(shop(1).image("worker", "worker.2"));
        cluster.wait(1);
        cluster.wait_for_phase(phase);
        assert_eq!(
            cluster.deploy(shop(1).image("worker", "worker.crashes")),
            RolledBack
        );
        assert_eq!(cluster.running_version(), restored);
        assert_eq!(
            cluster.outcome("v2"),
            Some(if restored == "v1" { Superseded } else { Deployed })
        );
    }
}

#[test]
fn a_release_with_a_verdict_is_no_longer_judged_once_its_successor_has_begun() {
    let mut cluster = running(shop(1));
    cluster.deploy(shop(1).image("worker", "worker.2"));
    cluster.crash("worker.2");
    cluster.wait(4);
    assert_eq!(
        cluster.deploy(shop(1).image("worker", "worker.crashes")),
        Unstable
    );
    assert_eq!(cluster.outcome("v2"), Some(Deployed));
}

#[test]
fn a_manual_rollback_runs_no_job_and_holds_on_a_leader_that_lacks_it() {
    let mut cluster = running(shop(1));
    cluster.deploy(shop(2));
    cluster.take_starts();
    cluster.upload(shop(1).marked(json!({"rollback_of": "v1"})));
    cluster.wait(2);
    cluster.elect(index_of("c"));
    cluster.input.versions.pop();
    cluster.wait(12);
    assert_eq!(
        (cluster.running_version(), cluster.take_starts()),
        ("v3".into(), ROLLOUT.into())
    );
}

#[test]
fn a_cancellation_ends_the_rollout_and_the_release_that_waits_behind_it() {
    let mut cluster = running(shop(1));
    cluster.transfer("web.2", [1.0, 0.0, 0.0]);
    cluster.upload(shop(2));
    cluster.wait_for_start("web on a");
    cluster.upload(shop("hangs"));
    cluster.wait(5);
    assert_eq!(
        cluster.deploy(shop(1).marked(json!({"restart_of": "v1", "cancel": true}))),
        Deployed
    );
    assert_eq!(
        (cluster.outcome("v2"), cluster.outcome("v3")),
        (Some(Cancelled), Some(Cancelled))
    );
    assert_contains(cluster.take_changes(), "v2 was cancelled");
    assert_eq!(cluster.images("web"), OLD_WEB);
}

#[test]
fn a_stable_release_is_not_replaced_with_one_that_never_worked() {
    let mut cluster = SimulatedCluster::new();
    cluster.deploy(shop(1).image("web", "web.crashes"));
    assert_eq!(cluster.deploy(shop(2).always_rolled_back()), Deployed);
    cluster.crash("worker");
    cluster.wait(20);
    assert_eq!(cluster.running_version(), "v2");
}

#[test]
fn the_retry_of_an_unstable_release_gets_a_new_verdict() {
    let mut cluster = running(shop(1));
    cluster.crash("worker");
    cluster.wait(3);
    assert_eq!(cluster.deploy(shop(1).image("worker", "worker.2")), Unstable);
    cluster.retry();
    assert_eq!(cluster.wait_for_phase(ReleasePhase::Failed), 62);
    assert_eq!(
        (cluster.outcome("v2"), cluster.running_version()),
        (Some(Unstable), "v2".into())
    );
}

#[test]
fn an_outage_of_the_data_node_does_not_count_against_a_release_that_has_changed_the_database() {
    let mut cluster = running(shop(1));
    cluster.deploy(shop(2).image("db", "db.2"));
    cluster.conditions.clients_need_database = true;
    cluster.node("b").power_off();
    cluster.wait(30);
    assert_eq!(cluster.outcome("v2"), Some(Deployed));
}

#[test]
fn a_crash_loop_still_predates_a_release_after_the_service_has_restarted() {
    let mut cluster = running(shop(1));
    cluster.crash("worker");
    cluster.wait(3);
    cluster.report_counts("a", "worker", counts(0, 1, 0, 0));
    cluster.upload(shop(2));
    cluster.wait_for_start("worker on a");
    cluster.distortion = None;
    cluster.wait_for_phase(ReleasePhase::Failed);
    assert_eq!(cluster.outcome("v2"), Some(Unstable));
}

#[test]
fn a_worker_that_was_already_failing_does_not_delay_the_rollout() {
    let mut cluster = running(shop(1));
    cluster.crash("worker");
    cluster.wait(5);
    cluster.upload(without_new_job(2));
    cluster.wait_for_start("web on a");
    assert!(cluster.wait_for_start("web on c") <= 4);
    cluster.wait_for_phase(ReleasePhase::Failed);
    assert_eq!(cluster.outcome("v2"), Some(Unstable));
    assert_contains(cluster.reason("v2"), "worker is in a crash loop on a");
    assert_eq!(cluster.images("web"), "a=web.2 b=web.2 c=web.2");
}

#[test]
fn a_restored_release_that_fails_too_is_reported_and_stays() {
    let mut cluster = running_with_backups();
    cluster.upload(shop(2).image("web", "web.crashes"));
    cluster.wait_for_start("web on a");
    // The migration has made the old web service unusable.
    cluster.crash("web.1");
    cluster.traffic.requests_per_step = 0;
    cluster.wait_until(|cluster| cluster.outcome("v2").is_some() && cluster.status.rolling_back.is_none());
    cluster.wait(5);
    assert_eq!(
        (cluster.outcome("v1"), cluster.outcome("v2")),
        (Some(Unstable), Some(RolledBack))
    );
    assert_contains(cluster.problems(), "v1 is unstable: web is in a crash loop");
    assert_contains(cluster.problems(), "`vagga restore --on shop backup-");
    assert_lacks(cluster.problems(), "vagga rollback");
    cluster.wait_minutes(10);
    assert_eq!(cluster.images("web"), OLD_WEB);
}
