//! A rollback does not start an older image on files that a newer one may have upgraded.

use verwalter_model::application::data::DataOperationKind::{Move, Recovery};

use super::*;

fn upgraded() -> TestRelease {
    shop(1).image("db", "db.2").image("dump", "db.2")
}

fn rollback() -> TestRelease {
    shop(1).marked(json!({"rollback_of": "v1"}))
}

#[test]
fn a_rollback_keeps_the_newer_database_until_the_user_asks() {
    let mut cluster = running(shop(1));
    assert_eq!(cluster.deploy(upgraded().image("web", "web.crashes")), RolledBack);
    assert_eq!(cluster.take_starts(), "db on b, web on b");
    for marker in ["restart_of", "rollback_of"] {
        assert_eq!(cluster.deploy(shop(1).marked(json!({marker: "v1"}))), Deployed);
        assert_eq!(cluster.take_starts(), "");
        assert_eq!([cluster.images("db"), cluster.images("dump")], ["b=db.2"; 2]);
        assert_eq!(json!(cluster.status.kept_services), json!({"db": "v2"}));
    }
    cluster.deploy(rollback().marked(json!({"downgrade_data_stores": true})));
    assert_eq!([cluster.images("db"), cluster.images("dump")], ["b=db.1"; 2]);
    assert!(cluster.status.kept_services.is_empty());
}

#[test]
fn only_the_commands_that_open_the_files_with_the_same_image_are_kept() {
    let release = |image| {
        let command =
            |has_volume, image| json!({"kind": "command", "has_volume": has_volume, "image": image});
        shop(1)
            .without("dump")
            .image("db", image)
            .with("client", command(false, image.to_string()))
            .with("copy", command(true, format!("copy.{image}")))
            .with(
                "check",
                json!({"kind": "job", "has_volume": true, "image": image}),
            )
    };
    let mut cluster = running(release("db.1"));
    cluster.deploy(release("db.2"));
    cluster.deploy(release("db.1").marked(json!({"rollback_of": "v1"})));
    let records = stored::load(&cluster.output().schedule).1.rollout;
    let kept = records
        .release("v3")
        .iter()
        .filter(|(_, process)| process.kept_from.is_some());
    assert_eq!(Vec::from_iter(kept.map(|(name, _)| name)), ["db"]);
}

#[test]
fn a_broken_database_image_is_replaced_by_the_last_stable_one() {
    let mut cluster = running(shop(1));
    cluster.deploy(upgraded());
    cluster.upload(shop(1).image("db", "db.crashes"));
    cluster.wait_until(|cluster| cluster.nodes.iter().any(|node| node.counts("db").failing > 0));
    assert_eq!(cluster.deploy(rollback()), Deployed);
    assert_eq!([cluster.images("db"), cluster.images("dump")], ["b=db.2"; 2]);
}

#[test]
fn a_database_image_that_has_never_worked_is_replaced() {
    let mut cluster = running(shop(1));
    assert_eq!(cluster.deploy(shop(1).image("db", "db.crashes")), RolledBack);
    assert_eq!(cluster.images("db"), "b=db.1");
}

#[test]
fn a_database_that_is_still_starting_is_kept() {
    let mut cluster = running(shop(1));
    cluster.upload(upgraded());
    cluster.wait(1);
    cluster.report_counts("b", "db", counts(0, 1, 0, 0));
    cluster.wait(5);
    cluster.upload(rollback());
    cluster.wait(5);
    assert_eq!(cluster.images("db"), "b=db.2");
}

#[test]
fn the_readiness_of_the_old_database_does_not_count_for_the_new_image() {
    let mut cluster = running(shop(1));
    cluster.upload(shop(1).image("db", "db.crashes"));
    cluster.distort_report("b", |node| {
        node.is_applied = false;
        node.services.insert("db".into(), counts(1, 0, 0, 0));
    });
    cluster.wait(8);
    cluster.distortion = None;
    cluster.wait_for_phase(ReleasePhase::Failed);
    assert_eq!(cluster.images("db"), "b=db.1");
}

#[test]
fn a_database_that_crashes_after_it_was_stable_is_kept_on_any_data_node() {
    for kind in [None, Some(Move), Some(Recovery)] {
        let mut cluster = running_with_backups();
        cluster.node("b").is_isolated = kind == Some(Recovery);
        kind.into_iter().for_each(|kind| cluster.begin(kind, "c"));
        cluster.wait(10);
        assert_eq!(cluster.deploy(upgraded().always_rolled_back()), Deployed);
        cluster.crash("db");
        cluster.wait(15);
        assert_eq!(cluster.outcome("v2"), Some(Unstable));
        assert_contains(cluster.problems(), "a rollback would keep db");
        assert_eq!(
            cluster.images("db"),
            if kind.is_some() { "c=db.2" } else { "b=db.2" }
        );
    }
}

#[test]
fn a_database_that_recovers_before_a_rollback_reaches_its_node_is_kept() {
    let mut cluster = running(shop(1));
    cluster.crash("db.2");
    cluster.upload(upgraded());
    cluster.wait(4);
    cluster.transfer("db.1", [0.0; 3]);
    cluster.upload(rollback());
    cluster.wait(2);
    cluster.end_crashes();
    cluster.wait(3);
    cluster.input.images.clear();
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.images("db"), "b=db.2");
}

#[test]
fn a_database_that_started_before_a_failed_migration_is_kept() {
    let mut cluster = running(shop(1));
    cluster.crash("db.1");
    cluster.wait(2);
    assert_eq!(
        cluster.deploy(upgraded().image("migrate", "migrate.fails")),
        JobFailed
    );
    assert_eq!(cluster.images("db"), "b=db.2");
}

#[test]
fn a_database_that_started_early_is_also_kept_in_an_earlier_rollout_that_continues() {
    let mut cluster = running(shop(1));
    cluster.transfer("web.2", [0.0, 1.0, 0.0]);
    cluster.upload(shop(1).image("web", "web.2"));
    cluster.wait(5);
    cluster.crash("db.1");
    cluster.wait(2);
    assert_eq!(
        cluster.deploy(upgraded().image("migrate", "migrate.fails")),
        JobFailed
    );
    assert_eq!(cluster.images("db"), "b=db.2");
}

#[test]
fn a_database_is_kept_when_its_rollout_exceeds_the_deadline() {
    let mut cluster = running(shop(1));
    cluster.transfer("web.2", [0.0, 1.0, 0.0]);
    cluster.upload(upgraded().image("web", "web.2").always_rolled_back());
    cluster.wait(10);
    cluster.wait_minutes(31);
    assert_eq!(
        (cluster.outcome("v2"), cluster.images("db")),
        (Some(RolledBack), "b=db.2".into())
    );
}

#[test]
fn the_application_s_own_code_is_rolled_back_although_it_has_a_volume() {
    let release = |code| shop(code).with("worker", json!({"has_volume": true}));
    let mut cluster = running(release(1));
    cluster.deploy(release(2));
    cluster.deploy(release(1).marked(json!({"rollback_of": "v1"})));
    assert_eq!(cluster.images("worker"), "b=worker.1");
}

#[test]
fn the_data_cannot_move_to_a_node_that_still_has_the_older_database() {
    let mut cluster = running_with_backups();
    cluster.transfer("web.2", [1.0, 1.0, 0.0]);
    cluster.upload(upgraded().image("web", "web.2"));
    cluster.wait(15);
    cluster.begin(Move, "c");
    cluster.wait(10);
    let refusal = cluster.status.data_outcome.clone().unwrap().error.unwrap();
    assert_contains(refusal, "c has another release of db");
    cluster.begin(Move, "a");
    cluster.wait(10);
    assert_eq!(cluster.images("db"), "a=db.2");
}

#[test]
fn the_database_of_a_cancelled_rollout_is_kept_when_the_next_release_fails() {
    let mut cluster = running(shop(1));
    cluster.transfer("web.2", [0.0, 1.0, 0.0]);
    cluster.upload(upgraded().image("web", "web.2"));
    cluster.wait(10);
    // The move holds the cancellation back, so the next release replaces it.
    cluster.begin(Move, "b");
    cluster.data.driver = None;
    cluster.upload(shop(1).marked(json!({"restart_of": "v1", "cancel": true})));
    cluster.wait(1);
    assert_eq!(
        cluster.deploy(upgraded().image("migrate", "migrate.fails")),
        JobFailed
    );
    assert_eq!(cluster.outcome("v2"), Some(Cancelled));
    assert_eq!(cluster.images("web"), "a=web.1 b=web.1 c=web.1");
    assert_eq!(cluster.images("db"), "b=db.2");
}
