//! Releases that change the files of a checkout, or the volume of a service.

use super::*;

/// Returns a release whose `web`, `worker` and `migrate` share a checkout.
fn with_checkout(code: u32) -> TestRelease {
    let fields = json!({
        "instances": 1, "stops_first": true, "has_volume": true,
        "volumes": {"/app": "work-"}, "checkouts": {"work-": code.to_string()},
    });
    let names = ["web", "worker", "migrate"].into_iter();
    names.fold(shop(code), |release, name| release.with(name, fields.clone()))
}

/// Returns the images of the entries that share the checkout and should run.
fn checkout_users(cluster: &SimulatedCluster) -> String {
    let entries = cluster
        .output()
        .schedule
        .roles
        .values()
        .flat_map(|role| &role.entries);
    let users = entries
        .filter(|(name, entry)| ["web", "worker", "migrate"].contains(&&***name) && entry.instances > 0);
    Vec::from_iter(users.map(|(_, entry)| &*entry.image)).join(" ")
}

#[test]
fn the_old_services_pause_for_a_job_that_updates_their_checkout() {
    for first in [with_checkout(1), shop(1)] {
        let mut cluster = running(first);
        cluster.upload(with_checkout(2));
        cluster.wait_until(|cluster| checkout_users(cluster).contains("migrate.2"));
        assert_eq!(checkout_users(&cluster), "migrate.2");
        cluster.wait_for_phase(ReleasePhase::Deployed);
        assert_eq!(checkout_users(&cluster), "web.2 worker.2");
    }
}

#[test]
fn the_old_services_return_after_a_failed_job() {
    let mut cluster = running(with_checkout(1));
    assert_eq!(
        cluster.deploy(with_checkout(2).image("migrate", "migrate.fails")),
        JobFailed
    );
    assert_eq!(checkout_users(&cluster), "web.1 worker.1");
}

#[test]
fn a_waiting_or_removed_service_does_not_keep_the_old_files() {
    let waiting = json!({"after": ["web"], "traits": {"healthy_dependencies": ["web"]}});
    let first = with_checkout(1).without("migrate");
    let second = with_checkout(2).without("migrate");
    for second in [second.clone().with("worker", waiting), second.without("worker")] {
        let mut cluster = running(first.clone());
        cluster.upload(second);
        cluster.wait_until(|cluster| checkout_users(cluster).contains("web.2"));
        assert_eq!(checkout_users(&cluster), "web.2");
        cluster.wait_for_phase(ReleasePhase::Deployed);
    }
}

#[test]
fn a_new_service_does_not_wait_for_a_paused_one() {
    let mut cluster = running(with_checkout(1));
    let mailer = json!({"image": "mailer.1", "instances": 1, "after": ["web"]});
    assert_eq!(cluster.deploy(with_checkout(2).with("mailer", mailer)), Deployed);
}

#[test]
fn an_unchanged_job_runs_again_on_the_new_volume_of_its_database() {
    let mut cluster = running(shop(1));
    let database = json!({"image": "db.2", "volumes": {"/data": "other"}});
    cluster.migrations.clear();
    cluster.upload(shop(1).with("db", database));
    cluster.wait_until(|cluster| cluster.starts.iter().any(|start| start.starts_with("migrate")));
    assert_contains(cluster.images("db"), "=db.2");
    assert!(cluster.take_starts().starts_with("db on "));
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_lacks(cluster.take_starts(), "db");
}

#[test]
fn a_recreation_outlasts_later_releases() {
    let mut cluster = running(shop(1));
    assert_eq!(
        cluster.deploy(shop(1).with("worker", json!({"recreation": "1"}))),
        Deployed
    );
    assert_contains(cluster.take_starts(), "worker");
    assert_eq!(cluster.deploy(shop(1)), Deployed);
    assert_eq!(cluster.take_starts(), "");
}
