//! The check of the site's root while the site or a dependency is down.

use common::daemon::page_request::REDIRECT_LOOP_STATUS;
use verwalter_model::application::requests::{RootCheckReport, RootResult};

use super::*;

/// Waits while the root returns the first status under v1, and the second one after the rollout of v2.
pub fn wait_with_root(cluster: &mut SimulatedCluster, secs: u64, (old, new): (u16, u16)) {
    for _ in 0..secs {
        let root = RootResult {
            url: "https://shop.test/".into(),
            status: if cluster.images("web").contains("web.2") || cluster.images("api").contains("api.2") {
                new
            } else {
                old
            },
            ..RootResult::default()
        };
        let report = cluster.status.root_check.as_ref().map(|request| RootCheckReport {
            since: request.since,
            routes: [("shop.test".into(), root)].into(),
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
    for (during, after, outcome) in [(500, 200, Deployed), (503, 200, Deployed), (500, 500, RolledBack)] {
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
    let always_worse = [400, 500, 502, 503, REDIRECT_LOOP_STATUS, 0];
    for (before, after, outcome) in [
        (200, &always_worse[..], RolledBack),
        (200, &[403, 404], RolledBack),
        // A login responds with a form, a challenge or a redirect to another host.
        (200, &[200, 204, 401, 302], Deployed),
        (404, &always_worse, RolledBack),
        (404, &[200, 403, 404], Deployed),
        (401, &[403], Deployed),
        (500, &[200, 404, 500, 502], Deployed),
    ] {
        for statuses in after.iter().map(|after| (before, *after)) {
            let mut cluster = running(with_backend(1));
            wait_with_root(&mut cluster, 2, statuses);
            cluster.upload(with_backend(2));
            wait_with_root(&mut cluster, 80, statuses);
            assert_eq!(cluster.outcome("v2"), Some(outcome), "{statuses:?}");
            assert_eq!(
                cluster.reason("v2").contains("`rollback-on-errors: false`"),
                outcome == RolledBack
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
