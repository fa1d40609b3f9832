//! The check of the site's root while the site or a dependency is down.

use common::daemon::page_request::REDIRECT_LOOP_STATUS;
use verwalter_model::application::health::ApplicationState;
use verwalter_model::application::requests::{RootCheckReport, RootResult};

use super::*;

/// Waits while the root returns the first status under v1, and the second one after the rollout of v2.
pub fn wait_with_root(cluster: &mut SimulatedCluster, secs: u64, (old, new): (u16, u16)) {
    wait_with_pages(cluster, secs, |cluster| {
        match cluster.images("web").contains("web.2") || cluster.images("api").contains("api.2") {
            true => new,
            false => old,
        }
    });
}

fn wait_with_pages(cluster: &mut SimulatedCluster, secs: u64, status: impl Fn(&SimulatedCluster) -> u16) {
    wait_with_reports(cluster, secs, status, None);
}

/// The nodes that have v2 report the instances of `web` as `counts`, if there are any.
fn wait_with_reports(
    cluster: &mut SimulatedCluster,
    secs: u64,
    status: impl Fn(&SimulatedCluster) -> u16,
    counts: Option<ServiceInstanceCounts>,
) {
    for _ in 0..secs {
        let root = RootResult {
            url: "https://shop.test/".into(),
            status: status(cluster),
            ..RootResult::default()
        };
        let report = cluster.status.root_check.as_ref().map(|request| RootCheckReport {
            since: request.since,
            routes: [("shop.test".into(), root)].into(),
        });
        let images = cluster.images("web");
        cluster.distort(move |input| {
            for (host, node) in &mut input.nodes {
                node.requests.checks_roots = true;
                node.requests.roots.clone_from(&report);
                let counts = counts.filter(|_| images.contains(&format!("{host}=web.2")));
                node.services.extend(counts.map(|counts| ("web".into(), counts)));
            }
        });
        cluster.wait(1);
    }
}

/// The public service is a proxy, so no readiness check covers the home page.
fn with_backend(code: u32) -> TestRelease {
    let api = json!({"image": format!("api.{code}"), "instances": 1, "starts_first": true});
    shop(1).with("api", api).with("web", json!({"after": ["api"]}))
}

fn hotfix_without_database(statuses: (u16, u16)) -> SimulatedCluster {
    let mut cluster = running(with_backend(1));
    cluster.crash("db");
    wait_with_root(&mut cluster, 5, statuses);
    cluster.upload(with_backend(2).marked(json!({"skip_jobs": true})));
    wait_with_root(&mut cluster, 45, statuses);
    cluster
}

#[test]
fn a_hotfix_whose_root_works_or_announces_maintenance_is_deployed_during_an_outage() {
    for statuses in [(200, 200), (500, 200), (500, 503)] {
        assert_eq!(
            hotfix_without_database(statuses).outcome("v2"),
            Some(Deployed),
            "{statuses:?}"
        );
    }
}

#[test]
fn a_root_that_fails_during_an_outage_is_judged_only_after_the_recovery() {
    for (during, after, outcome) in [(500, 200, Deployed), (503, 200, Deployed), (500, 500, Unstable)] {
        let mut cluster = hotfix_without_database((200, during));
        wait_with_root(&mut cluster, 200, (200, during));
        cluster.end_crashes();
        wait_with_root(&mut cluster, 35, (200, during));
        assert_eq!(cluster.outcome("v2"), None);
        wait_with_root(&mut cluster, 30, (200, after));
        assert_eq!(cluster.outcome("v2"), Some(outcome));
    }
}

fn release_with_crash(release: TestRelease, image: &str, old_status: u16) -> SimulatedCluster {
    let mut cluster = running(shop(1));
    cluster.crash(image);
    wait_with_root(&mut cluster, 5, (old_status, 200));
    cluster.upload(release);
    wait_with_root(&mut cluster, 150, (old_status, 200));
    cluster
}

fn new_web_and_worker() -> TestRelease {
    shop(1).image("web", "web.2").image("worker", "worker.2")
}

#[test]
fn a_release_that_cannot_repair_a_broken_site_is_rolled_back() {
    for (release, image) in [
        (new_web_and_worker(), "web.2"),
        (shop(1).image("worker", "worker.2"), "worker.2"),
    ] {
        let cluster = release_with_crash(release, image, 500);
        assert_eq!(cluster.outcome("v2"), Some(RolledBack), "{image}");
    }
}

#[test]
fn the_root_of_a_backend_is_compared_with_its_earlier_status() {
    let errors = [400, 500, 503, REDIRECT_LOOP_STATUS];
    let no_response = [0, 502, 504];
    for (before, after, outcome) in [
        (200, &no_response[..], RolledBack),
        (200, &errors, Unstable),
        (200, &[403, 404], Unstable),
        // A login responds with a form, a challenge or a redirect to another host.
        (200, &[200, 204, 401, 302], Deployed),
        (404, &no_response, RolledBack),
        (404, &errors, Unstable),
        (404, &[200, 403, 404], Deployed),
        (401, &[403], Deployed),
        (500, &[200, 404, 500], Deployed),
        (500, &no_response, RolledBack),
    ] {
        for statuses in after.iter().map(|after| (before, *after)) {
            let mut cluster = running(with_backend(1));
            wait_with_root(&mut cluster, 2, statuses);
            cluster.upload(with_backend(2));
            wait_with_root(&mut cluster, 80, statuses);
            assert_eq!(cluster.outcome("v2"), Some(outcome), "{statuses:?}");
            assert_eq!(
                cluster
                    .reason("v2")
                    .contains("`vagga deploy --on shop --accept broken-home-page`"),
                outcome == RolledBack && before != 500
            );
            assert_eq!(
                cluster.reason("v2").contains("`vagga rollback --on shop`"),
                outcome == Unstable
            );
        }
    }
}

#[test]
fn a_first_release_fails_with_an_endless_redirect_but_not_without_a_home_page() {
    for (status, reason) in [
        (REDIRECT_LOOP_STATUS, "https://shop.test/ redirects endlessly"),
        (404, ""),
    ] {
        let mut cluster = SimulatedCluster::new();
        cluster.upload(shop(1));
        wait_with_root(&mut cluster, 40, (status, status));
        assert_eq!(cluster.reason("v1"), reason);
    }
}

#[test]
fn a_public_service_that_has_served_its_root_in_the_readiness_check_has_worked() {
    for before in [200, 404] {
        let mut cluster = running(shop(1));
        wait_with_root(&mut cluster, 2, (before, 500));
        cluster.upload(shop(1).image("web", "web.2"));
        wait_with_root(&mut cluster, 4, (before, 500));
        let check = cluster.entry("b", "web").start_check.clone().unwrap();
        assert_eq!(
            (check.urls.len(), check.served_urls.len()),
            (1, usize::from(before == 200))
        );
        wait_with_root(&mut cluster, 40, (before, 500));
        assert_eq!(cluster.outcome("v2"), Some(Unstable));
    }
}

#[test]
fn a_crashing_worker_leaves_the_new_web_service_running_whatever_the_root_returned_before() {
    for status in [200, 400, 500, 503] {
        let cluster = release_with_crash(new_web_and_worker(), "worker.2", status);
        assert_eq!(cluster.outcome("v2"), Some(Unstable), "{status}");
        assert!(!cluster.status.may_roll_back);
        assert_eq!(cluster.images("web"), "a=web.2 b=web.2 c=web.2");
    }
}

/// Returns a cluster whose first new web instance has been unready for ten seconds, while the root returns `status`.
fn unready_with_root(release: impl Fn(u32) -> TestRelease, status: u16) -> SimulatedCluster {
    let mut cluster = running(release(1));
    wait_with_root(&mut cluster, 2, (200, 200));
    cluster.upload(release(2).image("web", "web.2.hangs"));
    wait_with_root(&mut cluster, 20, (200, status));
    cluster
}

#[test]
fn the_old_instances_keep_the_visitors_only_if_their_home_page_works_now() {
    let mut cluster = unready_with_root(shop, 500);
    wait_with_root(&mut cluster, 30, (200, 500));
    assert_eq!(cluster.outcome("v2"), None);
    assert_contains(cluster.problems(), "`vagga cancel --on shop`");
    wait_with_root(&mut cluster, 8, (200, 200));
    assert_eq!(
        cluster.outcome("v2"),
        None,
        "the new instance gets time to recover too"
    );
    wait_with_root(&mut cluster, 20, (200, 200));
    assert_eq!(cluster.outcome("v2"), Some(RolledBack));
    assert_contains(cluster.reason("v2"), "--accept broken-home-page");
}

#[test]
fn the_home_page_needs_only_to_match_the_old_one_once_it_has_failed_in_both_releases_for_a_minute() {
    for old in [500, 502] {
        let mut cluster = unready_with_root(shop, old);
        assert!(requires_home_page(&cluster));
        wait_with_root(&mut cluster, 55, (200, old));
        let entry = cluster.entry("a", "web");
        assert!(!requires_home_page(&cluster) && entry.revision.is_some());
        // The old instance keeps the visitors until the restarted one responds.
        assert_eq!(entry.start_check.is_some(), old == 500);
        // This instance still fails its own check.
        wait_with_root(&mut cluster, 60, (200, old));
        assert_eq!(
            cluster.status.recent_rollbacks.len() + cluster.status.rolling_back.iter().len(),
            1
        );
    }
}

#[test]
fn a_home_page_that_has_worked_once_gets_a_minute_if_it_already_fails_before_the_release() {
    for (worker, after, outcome) in [
        ("worker.1", 200, Deployed),
        ("worker.1", 500, Unstable),
        ("worker.crashes", 200, Deployed),
    ] {
        let mut cluster = SimulatedCluster::new();
        cluster.upload(shop(1).image("worker", worker));
        wait_with_root(&mut cluster, 90, (200, 200));
        cluster.upload(shop(2));
        wait_with_root(&mut cluster, 45, (500, 500));
        assert_eq!(cluster.outcome("v2"), None);
        wait_with_root(&mut cluster, 45, (after, after));
        assert_eq!(cluster.outcome("v2"), Some(outcome));
    }
}

/// Returns a cluster whose home page had the status `first` after v1, and fails before and after the start of v2.
fn released_during_outage(first: u16, release: TestRelease) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::new();
    cluster.upload(shop(1));
    wait_with_root(&mut cluster, 40, (first, first));
    cluster.upload(release);
    while !cluster.images("web").contains("web.2") {
        wait_with_root(&mut cluster, 1, (500, 500));
    }
    cluster
}

fn requires_home_page(cluster: &SimulatedCluster) -> bool {
    let check = cluster.entry("a", "web").start_check.as_ref();
    check.is_some_and(|check| !check.urls.is_empty() && !check.accepts_any_status)
}

#[test]
fn the_old_instances_keep_the_visitors_while_a_home_page_that_failed_before_the_release_may_recover() {
    let unready = Some(ServiceInstanceCounts {
        unready: 1,
        ..counts(1, 0, 0, 1)
    });
    for outcome in [Deployed, RolledBack, Unstable] {
        let mut cluster = released_during_outage(200, shop(2));
        wait_with_reports(&mut cluster, 45, |_| 500, unready);
        assert!(requires_home_page(&cluster));
        assert_eq!(cluster.images("web"), "a=web.2 b=web.1 c=web.1");
        assert_contains(cluster.problems(), "fails with the previous release too");
        if outcome == RolledBack {
            wait_with_reports(&mut cluster, 14, |_| 200, unready);
        } else if outcome == Unstable {
            wait_with_reports(&mut cluster, 20, |_| 500, unready);
            assert!(!requires_home_page(&cluster));
        }
        let status = if outcome == Unstable { 500 } else { 200 };
        wait_with_root(&mut cluster, 30, (status, status));
        assert_eq!(cluster.outcome("v2"), Some(outcome));
        let reason = cluster.reason("v2");
        assert_eq!(
            reason.contains("--accept broken-home-page"),
            outcome == RolledBack
        );
        assert_eq!(
            reason.ends_with("because that page failed with the previous release too"),
            outcome == Unstable,
            "{reason}"
        );
    }
}

/// The node has requested the root, which has not responded yet.
fn wait_without_response(cluster: &mut SimulatedCluster, secs: u64) {
    for _ in 0..secs {
        let report = cluster.status.root_check.as_ref().map(|request| RootCheckReport {
            since: request.since,
            routes: [].into(),
        });
        cluster.distort(move |input| {
            for node in input.nodes.values_mut() {
                node.requests.checks_roots = true;
                node.requests.roots.clone_from(&report);
            }
        });
        cluster.wait(1);
    }
}

#[test]
fn a_release_waits_for_a_home_page_that_has_worked_although_it_was_too_slow_for_the_comparison() {
    let mut cluster = SimulatedCluster::new();
    cluster.upload(shop(1));
    wait_with_root(&mut cluster, 40, (200, 200));
    cluster.upload(shop(2));
    wait_without_response(&mut cluster, 55);
    assert_eq!(cluster.outcome("v2"), None);
    wait_with_root(&mut cluster, 90, (500, 500));
    assert_eq!(cluster.outcome("v2"), Some(Unstable));
}

#[test]
fn a_slow_first_response_still_shows_that_the_home_page_works() {
    let mut cluster = SimulatedCluster::new();
    cluster.upload(shop(1));
    wait_without_response(&mut cluster, 30);
    assert_eq!(cluster.outcome("v1"), None);
    wait_with_root(&mut cluster, 20, (200, 200));
    cluster.upload(shop(2));
    while !cluster.images("web").contains("web.2") {
        wait_with_root(&mut cluster, 1, (500, 500));
    }
    assert!(requires_home_page(&cluster));
}

#[test]
fn a_home_page_that_has_never_worked_delays_no_release() {
    for first in [404, 500] {
        let mut cluster = released_during_outage(first, shop(2));
        assert!(!requires_home_page(&cluster));
        wait_with_root(&mut cluster, 30, (500, 500));
        assert!(cluster.outcome("v2").is_some());
    }
}

#[test]
fn a_home_page_that_already_fails_is_not_required_with_always_or_during_the_outage_of_a_service() {
    assert!(!requires_home_page(&released_during_outage(
        200,
        shop(2).always_rolled_back()
    )));
    let mut cluster = released_during_outage(200, shop(2));
    cluster.crash("db");
    wait_with_root(&mut cluster, 2, (500, 500));
    assert!(!requires_home_page(&cluster));
}

#[test]
fn a_slow_start_stays_if_the_old_home_page_looks_like_one_too() {
    let release = |code| shop(code).with("web", json!({"traits": {"start_timeout_secs": 30}}));
    let starting = ServiceInstanceCounts {
        starting_secs: 30,
        ..counts(1, 1, 0, 0)
    };
    for (status, outcome) in [
        (502, Unstable),
        (503, Unstable),
        (504, Unstable),
        (200, RolledBack),
        (0, RolledBack),
    ] {
        let mut cluster = running(release(1));
        wait_with_root(&mut cluster, 2, (200, 200));
        cluster.upload(release(2));
        while !cluster.images("web").contains("web.2") {
            wait_with_root(&mut cluster, 1, (200, 200));
        }
        wait_with_reports(&mut cluster, 100, |_| status, Some(starting));
        wait_with_root(&mut cluster, 40, (status, status));
        assert_eq!(cluster.outcome("v2"), Some(outcome), "{status}");
    }
}

#[test]
fn an_unready_instance_whose_predecessor_had_to_stop_stays_if_it_responds() {
    let release = |code| shop(code).with("web", json!({"instances": 1, "once": true}));
    for (status, outcome) in [(500, Unstable), (200, Unstable), (502, RolledBack)] {
        let mut cluster = unready_with_root(release, status);
        wait_with_root(&mut cluster, 30, (200, status));
        assert_eq!(cluster.outcome("v2"), Some(outcome), "{status}");
    }
}

#[test]
fn a_restored_release_is_failing_until_it_responds() {
    let mut cluster = running(with_backend(1));
    wait_with_root(&mut cluster, 2, (200, 200));
    cluster.upload(with_backend(2).image("api", "api.crashes"));
    while cluster.status.rolling_back.is_none() {
        wait_with_root(&mut cluster, 1, (200, 200));
    }
    wait_with_root(&mut cluster, 10, (0, 0));
    for _ in 0..200 {
        wait_with_root(&mut cluster, 1, (0, 0));
        assert_eq!(cluster.status.state, Some(ApplicationState::Failing));
    }
    assert_eq!(cluster.outcome("v1"), Some(Unstable));
    assert_eq!(
        cluster.reason("v1"),
        "https://shop.test does not respond, but worked before"
    );
    wait_with_root(&mut cluster, 10, (200, 200));
    assert_eq!(cluster.outcome("v1"), Some(Deployed));
    assert_eq!(cluster.status.state, Some(ApplicationState::ReleaseFailed));
}

#[test]
fn a_manual_rollback_does_not_succeed_without_a_response() {
    for (before, outcome) in [(500, RolledBack), (0, Unstable)] {
        let mut cluster = running(with_backend(1));
        wait_with_root(&mut cluster, 2, (200, 200));
        cluster.upload(with_backend(2));
        wait_with_root(&mut cluster, 40, (200, 500));
        wait_with_root(&mut cluster, 1, (0, before));
        cluster.upload(with_backend(1).marked(json!({"rollback_of": "v1"})));
        wait_with_root(&mut cluster, 100, (0, before));
        assert_eq!(cluster.outcome("v3"), Some(outcome), "{before}");
    }
}
