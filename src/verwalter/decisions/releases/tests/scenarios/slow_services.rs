//! A service that is slow to start or to respond has not failed.

use super::*;

fn with_start_timeout(code: u32) -> TestRelease {
    shop(code).with("web", json!({"traits": {"start_timeout_secs": 600}}))
}

fn report_on_all_nodes(cluster: &mut SimulatedCluster, counts: ServiceInstanceCounts, is_serving: bool) {
    cluster.distort(move |input| {
        for node in input.nodes.values_mut() {
            node.services.insert("web".into(), counts);
            node.errors = counts.failing;
            node.requests
                .serving_services
                .extend(is_serving.then(|| "web".into()));
        }
    });
}

fn starting_for(starting_secs: u32) -> ServiceInstanceCounts {
    ServiceInstanceCounts {
        starting_secs,
        ..counts(0, 1, 0, 0)
    }
}

#[test]
fn visitors_who_wait_for_a_minute_are_an_error() {
    let mut cluster = running(with_start_timeout(1));
    report_on_all_nodes(&mut cluster, starting_for(55), false);
    cluster.wait(2);
    assert_eq!(cluster.problems(), "");
    report_on_all_nodes(&mut cluster, starting_for(60), false);
    cluster.wait(2);
    assert_contains(cluster.problems(), "Error web: visitors have waited");
}

#[test]
fn a_release_is_not_blamed_for_the_age_of_the_instance_that_it_replaces() {
    let mut cluster = running(with_start_timeout(1));
    report_on_all_nodes(&mut cluster, starting_for(900), false);
    cluster.upload(with_start_timeout(2));
    cluster.wait_for_phase(ReleasePhase::RollingOut);
    cluster.wait_minutes(9);
    assert_eq!(cluster.outcome("v2"), None);
    cluster.wait_minutes(2);
    assert_contains(cluster.reason("v2"), "web has not responded");
}

#[test]
fn the_reason_of_a_slow_start_has_its_readiness_check() {
    let mut cluster = running(with_start_timeout(1));
    cluster.upload(with_start_timeout(2));
    cluster.wait_for_start("web on a");
    cluster.distort_report("a", |node| {
        node.services.insert("web".into(), starting_for(600));
        node.pending_checks
            .insert("web".into(), "it listens on port 8000".into());
    });
    cluster.wait_minutes(11);
    assert_contains(
        cluster.reason("v2"),
        "web has not responded on a within 10m; it listens on port 8000",
    );
}

#[test]
fn the_last_instances_are_not_rolled_back_while_they_complete_requests() {
    let release = |code| {
        without_new_job(code)
            .always_rolled_back()
            .with("web", json!({"on_unhealthy": "restart"}))
    };
    for (is_serving, outcome) in [(true, Deployed), (false, RolledBack)] {
        let mut cluster = running(release(1));
        assert_eq!(cluster.deploy(release(2)), Deployed);
        report_on_all_nodes(&mut cluster, counts(0, 0, 0, 1), is_serving);
        cluster.wait(3);
        // Only lithos decides whether a restart is safe.
        assert!(cluster.entry("a", "web").restarts_unhealthy);
        cluster.wait(12);
        assert_eq!(cluster.outcome("v2"), Some(outcome));
    }
}

#[test]
fn a_release_is_not_deployed_while_its_instances_restart_between_two_reports() {
    let mut cluster = running(shop(1));
    cluster.distort(|input| {
        let nodes = input.nodes.values_mut();
        for web in nodes.filter_map(|node| node.services.get_mut("web")) {
            web.restarted = web.ready;
        }
    });
    cluster.upload(shop(2));
    cluster.wait(120);
    assert_eq!((&*cluster.running_version(), cluster.outcome("v2")), ("v2", None));
    cluster.distortion = None;
    cluster.wait(10);
    assert_eq!(cluster.outcome("v2"), Some(ApplicationReleaseOutcome::Deployed));
}
