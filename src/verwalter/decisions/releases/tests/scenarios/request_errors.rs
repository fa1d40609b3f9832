//! Failing requests count against a release only if nothing else explains them. With `always`, they cause a rollback.

use verwalter_model::application::data::DataOperationKind::Restore;
use verwalter_model::application::requests::{ReleaseRequests, RequestCounts};

use super::*;

fn with_errors() -> TestRelease {
    shop(1).image("web", "web.errors").always_rolled_back()
}

/// Returns a cluster that has just deployed a good release as v2.
fn watching() -> SimulatedCluster {
    let mut cluster = running(shop(1));
    assert_eq!(
        cluster.deploy(shop(1).image("web", "web.2").always_rolled_back()),
        Deployed
    );
    cluster
}

fn requests(failures: u64, requests: u64) -> RequestCounts {
    RequestCounts { requests, failures }
}

/// Returns the result of v2 after the nodes have sent these changes of a report that just justifies a rollback.
fn verdict(reports: &[fn(&mut ReleaseRequests)]) -> ApplicationReleaseOutcome {
    let mut cluster = watching();
    let (watch, reports) = (cluster.status.request_watch.unwrap(), reports.to_vec());
    cluster.distort(move |input| {
        for (node, change) in input.nodes.values_mut().zip(&reports) {
            change(node.requests.release.insert(ReleaseRequests {
                watch,
                before: requests(0, 100),
                after: requests(10, 50),
                failing_secs: 10,
                waited_secs: 0,
                is_ongoing: true,
                is_conclusive: true,
            }));
        }
    });
    cluster.wait(2);
    cluster.outcome("v2").unwrap()
}

#[test]
fn a_release_that_fails_every_request_is_rolled_back_without_ever_being_deployed() {
    for release in [
        with_errors(),
        shop(2).image("web", "web.errors").always_rolled_back(),
    ] {
        let mut cluster = running(shop(1));
        cluster.upload(release);
        assert!(cluster.wait_until(|cluster| cluster.outcome("v2").is_some()) <= 25);
        assert_eq!(cluster.outcome("v2"), Some(RolledBack));
        assert_contains(cluster.reason("v2"), "% of the requests fail (");
        assert_contains(cluster.reason("v2"), "compared with 0% before");
        assert_eq!(cluster.images("web"), "a=web.1 b=web.1 c=web.1");
        cluster.wait(20);
        assert_eq!(cluster.outcome("v1"), Some(Deployed));
    }
}

#[test]
fn the_rate_must_reach_20_percent_and_three_times_the_earlier_rate() {
    assert_eq!(verdict(&[|_| {}]), RolledBack);
    assert_eq!(verdict(&[|report| report.after = requests(10, 51)]), Deployed);
    assert_eq!(
        verdict(&[|report| (report.before, report.after) = (requests(10, 100), requests(30, 100))]),
        RolledBack
    );
    assert_eq!(
        verdict(&[|report| (report.before, report.after) = (requests(10, 100), requests(29, 100))]),
        Deployed
    );
}

#[test]
fn a_few_failures_on_a_quiet_site_cause_no_rollback() {
    assert_eq!(verdict(&[|report| report.after = requests(9, 9)]), Deployed);
    let mut cluster = running(shop(1));
    cluster.traffic.requests_per_step = 0;
    assert_eq!(cluster.deploy(with_errors()), Deployed);
}

#[test]
fn a_short_burst_of_failures_causes_no_rollback() {
    assert_eq!(
        verdict(&[|report| (report.after, report.failing_secs) = (requests(500, 500), 9)]),
        Deployed
    );
}

#[test]
fn the_reports_of_the_nodes_are_summed_if_they_belong_to_the_watch() {
    let half: fn(&mut ReleaseRequests) = |report| report.after = requests(5, 5);
    assert_eq!(verdict(&[half, half]), RolledBack);
    assert_eq!(
        verdict(&[|_| {}, |report| report.is_conclusive = false]),
        RolledBack
    );
    assert_eq!(
        verdict(&[|_| {}, |report| report.after = requests(1, 100)]),
        Deployed
    );
    assert_eq!(
        verdict(&[|_| {}, |report| report.before = requests(100, 100)]),
        Deployed
    );
    assert_eq!(
        verdict(&[|report| report.watch.since += Duration::from_secs(1)]),
        Deployed
    );
}

#[test]
fn errors_that_predate_the_release_neither_cause_nor_prevent_a_rollback() {
    for (release, outcome) in [(shop(2), Deployed), (with_errors(), RolledBack)] {
        let mut cluster = running(shop(1));
        cluster.traffic.failure_percent = 25;
        cluster.wait(20);
        cluster.upload(release);
        cluster.wait(60);
        assert_eq!(cluster.outcome("v2"), Some(outcome));
    }
}

#[test]
fn one_client_that_repeats_a_failing_url_causes_no_rollback() {
    let mut cluster = running(shop(1));
    cluster.upload(shop(2));
    cluster.wait_for_start("web on a");
    (cluster.traffic.failure_percent, cluster.traffic.is_single_client) = (50, true);
    cluster.wait(30);
    assert_eq!(cluster.waiting_for(), "the visitors' requests to succeed");
    cluster.wait_for_phase(ReleasePhase::Failed);
    assert_eq!(
        (cluster.outcome("v2"), cluster.running_version()),
        (Some(Unstable), "v2".into())
    );
    cluster.traffic.failure_percent = 0;
    cluster.wait_for_phase(ReleasePhase::Deployed);
}

#[test]
fn failures_during_an_outage_or_maintenance_do_not_count_even_afterwards() {
    let outages: [fn(&mut SimulatedCluster); 3] = [
        |cluster| cluster.settings().maintenance = Some("Back soon".into()),
        |cluster| cluster.crash("db"),
        |cluster| cluster.node("b").is_isolated = true,
    ];
    for begin in outages {
        let mut cluster = watching();
        let watch = cluster.status.request_watch.unwrap();
        begin(&mut cluster);
        cluster.traffic.failure_percent = 100;
        cluster.wait(20);
        (cluster.settings().maintenance, cluster.distortion) = (None, None);
        cluster.end_crashes();
        cluster.reconnect_nodes();
        cluster.wait(25);
        cluster.traffic.failure_percent = 0;
        cluster.wait(15);
        assert_eq!(cluster.outcome("v2"), Some(Deployed));
        let restarted = cluster.status.request_watch.unwrap();
        assert!(restarted.baseline_at == watch.baseline_at && restarted.since > watch.since);
        cluster.traffic.failure_percent = 100;
        cluster.wait(13);
        assert_eq!(cluster.outcome("v2"), Some(RolledBack));
    }
}

#[test]
fn failures_on_the_instances_of_an_unreachable_node_do_not_count() {
    let mut cluster = watching();
    cluster.node("c").is_isolated = true;
    cluster.traffic.failure_percent = 100;
    cluster.wait(25);
    assert_eq!(cluster.outcome("v2"), Some(Deployed));
}

#[test]
fn a_worker_that_was_already_crashing_excuses_nothing() {
    let mut cluster = running(shop(1));
    cluster.crash("worker");
    cluster.wait(20);
    assert_eq!(cluster.deploy(with_errors()), RolledBack);
}

#[test]
fn failures_do_not_count_while_a_changed_service_is_starting() {
    for (service, fields) in [
        (
            "web",
            json!({"instances": 1, "has_volume": true, "stops_first": true}),
        ),
        ("db", json!({})),
        ("api", json!({"image": "api", "instances": 1, "drains": true})),
    ] {
        let release = shop(1).with(service, fields);
        let mut cluster = running(release.clone());
        cluster.upload(release.with(service, json!({"restart": "1"})));
        cluster.wait(1);
        cluster.report_counts(
            if service == "api" { "a" } else { "b" },
            service,
            counts(0, 1, 0, 0),
        );
        cluster.traffic.failure_percent = 100;
        cluster.wait(40);
        (cluster.distortion, cluster.traffic.failure_percent) = (None, 0);
        cluster.wait_for_phase(ReleasePhase::Deployed);
    }
}

#[test]
fn a_starting_worker_excuses_nothing() {
    let mut cluster = running(shop(1));
    cluster.report_counts("a", "worker", counts(1, 0, 0, 0));
    cluster.upload(with_errors().image("worker", "worker.2"));
    cluster.wait(1);
    cluster.report_counts("a", "worker", counts(0, 1, 0, 0));
    // The worker delays the rollout for a minute.
    cluster.wait(80);
    assert_eq!(cluster.outcome("v2"), Some(RolledBack));
}

#[test]
fn failures_of_the_old_code_after_a_migration_do_not_count() {
    let mut cluster = running(shop(1));
    cluster.transfer("web.2", [1.0, 0.0, 0.0]);
    cluster.upload(shop(2));
    cluster.wait_for_start("web on a");
    cluster.traffic.failure_percent = 60;
    cluster.wait(40);
    cluster.input.images.clear();
    cluster.traffic.failure_percent = 0;
    cluster.wait_for_phase(ReleasePhase::Deployed);
}

#[test]
fn failures_during_and_after_a_restore_do_not_count() {
    let mut cluster = watching();
    cluster.conditions.stop_steps = 15;
    cluster.begin(Restore, "b");
    cluster.traffic.failure_percent = 100;
    cluster.wait(60);
    assert_eq!(cluster.outcome("v2"), Some(Deployed));
}

#[test]
fn one_key_turns_the_rollback_on_errors_off() {
    let mut cluster = running(shop(1));
    assert_eq!(
        cluster.deploy(with_errors().marked(json!({"rollback_on_errors": false}))),
        Deployed
    );
    cluster.wait(30);
    assert_eq!(
        (cluster.outcome("v2"), cluster.status.request_watch),
        (Some(Deployed), None)
    );
}

#[test]
fn requests_are_watched_for_a_day_after_a_deployment_or_rollback_that_changes_a_service() {
    let restarted = shop(1).with("web", json!({"restart": "1"}));
    for (release, is_watched) in [
        (shop(2), true),
        (shop(2).marked(json!({"rollback_of": "v0"})), true),
        (shop(1), false),
        (restarted.marked(json!({"restart_of": "v1"})), false),
    ] {
        let mut cluster = running(shop(1));
        assert_eq!(cluster.status.request_watch, None);
        cluster.deploy(release);
        cluster.skip(DAY - 60);
        assert_eq!(cluster.status.request_watch.is_some(), is_watched);
        cluster.skip(60);
        assert_eq!(cluster.status.request_watch, None);
    }
}

#[test]
fn a_fix_that_also_fails_requests_is_compared_with_the_last_stable_release() {
    let mut cluster = running(shop(1));
    cluster.upload(with_errors());
    cluster.wait(11);
    let baseline_at = cluster.status.request_watch.unwrap().baseline_at;
    cluster.upload(with_errors().image("web", "web.more-errors"));
    cluster.wait(1);
    assert_eq!(cluster.status.request_watch.unwrap().baseline_at, baseline_at);
    cluster.wait_for_phase(ReleasePhase::Failed);
    assert_eq!(
        (cluster.outcome("v3"), cluster.running_version()),
        (Some(RolledBack), "v1".into())
    );
}
