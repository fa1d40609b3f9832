//! The check of the site's root while the site or a dependency is down.

use verwalter_model::application::requests::{RootCheckReport, RootResult};

use super::*;

/// Waits while the root returns the first status under v1, and the second one after the rollout of v2.
pub fn wait_with_root(cluster: &mut SimulatedCluster, secs: u64, (old, new): (u16, u16)) {
    for _ in 0..secs {
        let root = RootResult {
            url: "https://shop.test/".into(),
            status: if cluster.images("web").contains("web.2") {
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

fn hotfix_without_database(statuses: (u16, u16)) -> SimulatedCluster {
    let mut cluster = running(shop(1));
    cluster.crash("db");
    wait_with_root(&mut cluster, 5, statuses);
    cluster.upload(shop(1).image("web", "web.2").marked(json!({"skip_jobs": true})));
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
fn the_fix_for_a_broken_site_stays_although_its_worker_crashes() {
    for status in [500, 502] {
        let mut cluster = release_with_crash(new_web_and_worker(), "worker.2", status);
        assert_eq!(cluster.outcome("v2"), Some(Unstable), "{status}");
        // The crash loop must not keep the release under watch for ever.
        assert!(cluster.status.may_roll_back);
        cluster.wait_minutes(4);
        assert!(!cluster.status.may_roll_back);
        assert_eq!(cluster.reason("v2"), "worker is in a crash loop on a");
        assert_eq!(cluster.images("web"), "a=web.2 b=web.2 c=web.2");
    }
}

#[test]
fn a_crashing_worker_is_rolled_back_if_the_root_shows_no_outage() {
    // An API may reject a request for its root, and status 503 announces maintenance.
    for status in [200, 400, 503] {
        let cluster = release_with_crash(new_web_and_worker(), "worker.2", status);
        assert_eq!(cluster.outcome("v2"), Some(RolledBack), "{status}");
        assert_lacks(cluster.reason("v2"), "fails too");
    }
}

#[test]
fn a_release_that_cannot_repair_a_broken_site_is_rolled_back_and_reports_the_outage() {
    for (release, image) in [
        (new_web_and_worker(), "web.2"),
        (shop(1).image("worker", "worker.2"), "worker.2"),
    ] {
        let cluster = release_with_crash(release, image, 500);
        assert_eq!(cluster.outcome("v2"), Some(RolledBack), "{image}");
        assert_contains(cluster.reason("v2"), "v1 fails too");
    }
}

#[test]
fn a_root_that_was_served_must_not_disappear_but_may_need_a_login() {
    for (statuses, outcome) in [
        ((200, 404), RolledBack),
        ((200, 401), Deployed),
        ((404, 404), Deployed),
    ] {
        let mut cluster = running(shop(1));
        wait_with_root(&mut cluster, 2, statuses);
        cluster.upload(shop(1).image("web", "web.2"));
        wait_with_root(&mut cluster, 4, statuses);
        let check = cluster.entry("b", "web").start_check.clone().unwrap();
        assert_eq!(
            (check.urls.len(), check.served_urls.len()),
            (1, usize::from(statuses.0 == 200))
        );
        wait_with_root(&mut cluster, 40, statuses);
        assert_eq!(cluster.outcome("v2"), Some(outcome));
        assert_eq!(
            cluster.reason("v2").contains("`rollback-on-errors: false`"),
            outcome == RolledBack
        );
    }
}
