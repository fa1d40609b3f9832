//! A release follows `depends_on`.

use super::*;

/// Returns a release in which `dependent` has `dependency` under the trait `kind`.
fn ordered(code: u32, dependent: &str, kind: &str, dependency: &str) -> TestRelease {
    without_new_job(code).with(
        dependent,
        json!({"after": [dependency], "traits": {kind: [dependency]}}),
    )
}

fn worker_after_web(code: u32) -> TestRelease {
    ordered(code, "worker", "healthy_dependencies", "web")
}

#[test]
fn a_changed_service_keeps_its_old_instance_until_its_changed_dependency_is_ready() {
    let mut cluster = running(worker_after_web(1));
    let host = cluster.images("worker")[..1].to_owned();
    cluster.upload(worker_after_web(2));
    cluster.wait_until(|cluster| !cluster.starts.is_empty());
    cluster.distort(|input| {
        for node in input.nodes.values_mut() {
            node.services.insert("web".into(), counts(1, 1, 0, 0));
        }
    });
    // The migration of the new web instance may break the old worker.
    cluster.crash("worker.1");
    cluster.wait(100);
    assert_eq!(cluster.images("worker"), format!("{host}=worker.1"));
    assert_eq!(
        cluster.waiting_for(),
        "service web, which must start before worker"
    );
    cluster.distortion = None;
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.images("worker"), format!("{host}=worker.2"));
}

#[test]
fn a_dependent_never_starts_if_its_dependency_fails_even_across_a_superseded_rollout() {
    let mut cluster = running(worker_after_web(1));
    cluster.upload(worker_after_web(2).image("web", "web.hangs"));
    cluster.wait(5);
    assert_eq!(
        cluster.deploy(worker_after_web(3).image("web", "web.crashes")),
        RolledBack
    );
    assert_lacks(cluster.take_starts(), "worker");
}

#[test]
fn a_public_service_is_tried_on_one_node_after_its_dependency() {
    let release = |code| {
        ordered(code, "web", "healthy_dependencies", "db")
            .image("db", &format!("db.{code}"))
            .without("worker")
    };
    let mut cluster = running(release(1));
    assert_eq!(cluster.deploy(release(2).image("web", "web.crashes")), RolledBack);
    let starts = cluster.take_starts();
    assert!(
        starts.starts_with("db on ") && starts.matches("web on").count() == 1,
        "{starts}"
    );
}

#[test]
fn a_failing_worker_for_which_the_public_service_waits_ends_the_wait_for_a_result() {
    let release = |code| ordered(code, "web", "healthy_dependencies", "worker");
    let mut cluster = running(release(1));
    assert_eq!(
        cluster.deploy(release(2).image("worker", "worker.crashes")),
        Unstable
    );
    assert_contains(cluster.reason("v2"), "worker is in a crash loop");
    assert_eq!(cluster.images("web"), "a=web.1 b=web.1 c=web.1");
}

#[test]
fn a_dependency_without_a_condition_only_has_to_start() {
    let release = |code| without_new_job(code).with("web", json!({"after": ["worker"]}));
    let mut cluster = running(release(1));
    cluster.upload(release(2).image("worker", "worker.crashes"));
    cluster.wait_until(|cluster| !cluster.starts.is_empty());
    cluster.distort(|input| {
        for node in input.nodes.values_mut() {
            node.services.insert("worker".into(), counts(0, 0, 1, 0));
            node.errors = 0;
        }
    });
    cluster.wait(20);
    assert_eq!(cluster.images("web"), "a=web.1 b=web.1 c=web.1");
    cluster.distortion = None;
    cluster.wait(100);
    assert_eq!(cluster.outcome("v2"), Some(Unstable));
    assert_eq!(cluster.images("web"), "a=web.2 b=web.2 c=web.2");
}

#[test]
fn only_restart_true_restarts_an_unchanged_dependent_and_only_once() {
    for (kind, count) in [("restarts_with", 1), ("healthy_dependencies", 0)] {
        let release = |code| ordered(code, "worker", kind, "web").image("worker", "worker.1");
        let mut cluster = running(release(1));
        assert_eq!(cluster.deploy(release(2)), Deployed);
        assert_eq!(cluster.deploy(release(2)), Deployed);
        let starts = cluster.take_starts();
        assert!(
            starts.starts_with("web") && starts.matches("worker").count() == count,
            "{starts}"
        );
    }
}
