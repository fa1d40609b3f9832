//! A restore or a recovery installs a backup together with its release, and other releases wait for it.

use verwalter_model::application::data::DataOperationKind::{Recovery, Restore};
use verwalter_model::application::data::DataRequest;

use super::root_checks::wait_with_root;
use super::*;

/// Returns a cluster on which v2 has replaced all code and the database. Its only backup belongs to v1.
fn upgraded() -> SimulatedCluster {
    let mut cluster = running_with_backups();
    assert_eq!(cluster.deploy(shop(2).image("db", "db.2")), Deployed);
    cluster.wait(10);
    cluster.take_starts();
    cluster
}

impl SimulatedCluster {
    pub(super) fn wait_for_generation(&mut self, generation: u64) {
        self.wait_until(|cluster| cluster.status.data.as_ref().unwrap().generation == generation);
    }

    fn data_error(&self) -> String {
        let outcome = self.status.data_outcome.clone();
        outcome.and_then(|outcome| outcome.error).unwrap_or_default()
    }
}

#[test]
fn the_data_and_its_release_start_together_without_a_job() {
    for (kind, target) in [(Restore, "b"), (Recovery, "c")] {
        let mut cluster = upgraded();
        if kind == Recovery {
            cluster.node("b").power_off();
        }
        cluster.wait(1);
        cluster.restore_with_release(kind, target, 0);
        cluster.wait_for_generation(1);
        cluster.wait_for_phase(ReleasePhase::Deployed);
        assert_eq!(cluster.running_version(), "v1");
        assert_eq!(cluster.images("db"), format!("{target}=db.1"));
        assert_lacks(cluster.images("web"), "web.2");
        assert_lacks(cluster.take_starts(), "migrate");
        assert!(cluster.is_serving() && cluster.status.needs_jobs);
        assert_eq!(cluster.reason("v2"), "a restore has returned to v1");
        let record = &cluster.status.data.as_ref().unwrap().restores[0];
        assert_eq!(
            json!(record.replaced),
            json!({"version": "v2", "data_stores": {"db": "v2"}})
        );
    }
}

#[test]
fn a_restored_release_serves_only_once_its_home_page_responds() {
    let mut cluster = running_with_backups();
    wait_with_root(&mut cluster, 2, (200, 200));
    cluster.upload(shop(2));
    wait_with_root(&mut cluster, 60, (200, 200));
    wait_with_root(&mut cluster, 1, (0, 0));
    cluster.restore_with_release(Restore, "b", 0);
    wait_with_root(&mut cluster, 40, (0, 0));
    assert!(cluster.running_version() == "v1" && !cluster.is_serving());
    wait_with_root(&mut cluster, 5, (200, 200));
    assert!(cluster.is_serving() && cluster.status.roots_worked_at.is_some());
}

#[test]
fn after_a_restore_of_the_data_alone_backups_name_its_release_until_a_job_has_migrated_it() {
    for (has_job, has_all_volumes, expected) in [(true, true, "v1"), (true, false, "v2"), (false, true, "v2")]
    {
        let mut cluster = running_with_backups();
        cluster.deploy(if has_job {
            shop(2)
        } else {
            shop(2).without("migrate")
        });
        cluster.restore_data_only("b", 0, has_all_volumes);
        cluster.wait_for_generation(1);
        cluster.wait(10);
        assert_eq!(cluster.running_version(), "v2");
        assert_eq!(cluster.deploy(shop(3)), Deployed);
        assert_eq!(cluster.data.backups.last().unwrap().0.version, expected);
        assert_eq!(cluster.status.data.as_ref().unwrap().release, "v3");
    }
}

#[test]
fn no_text_recommends_a_restore_once_the_data_has_been_restored() {
    for (service, with_release) in [("web", false), ("web", true), ("worker", false), ("worker", true)] {
        let mut cluster = running_with_backups();
        cluster.upload(shop(2).image(service, "crashes"));
        cluster.wait_for_start("web on a");
        cluster.crash("web.1");
        cluster.wait(150);
        let texts = |cluster: &SimulatedCluster| {
            format!(
                "{} {} {}",
                json!(cluster.output().schedule),
                json!(cluster.status),
                cluster.problems()
            )
        };
        assert_contains(texts(&cluster), "vagga restore");
        match with_release {
            true => cluster.restore_with_release(Restore, "b", 0),
            false => cluster.restore_data_only("b", 0, true),
        }
        cluster.wait_for_generation(1);
        // The instances keep failing, which must not bring the advice back.
        for _ in 0..120 {
            assert_lacks(texts(&cluster), "vagga restore");
            cluster.wait(1);
        }
    }
}

#[test]
fn a_restore_outdates_only_the_failure_that_precedes_it() {
    let is_outdated =
        |cluster: &SimulatedCluster| cluster.status.data.as_ref().unwrap().is_restored_after_failure;
    let mut cluster = running_with_backups();
    cluster.deploy(shop(2));
    cluster.data.snapshot_error = Some("the disk is full".into());
    assert_eq!(cluster.deploy(shop(3)), JobFailed);
    assert!(!is_outdated(&cluster));
    cluster.restore_data_only("b", 0, true);
    cluster.wait_for_generation(1);
    assert!(is_outdated(&cluster));
    cluster.retry();
    cluster.wait(30);
    assert_eq!(
        (cluster.outcome("v3"), is_outdated(&cluster)),
        (Some(JobFailed), false)
    );
}

#[test]
fn a_backup_from_after_a_rollback_gets_the_database_that_was_kept() {
    let mut cluster = upgraded();
    cluster.deploy(shop(1).marked(json!({"rollback_of": "v1"})));
    cluster.deploy(shop(4).image("db", "db.3"));
    cluster.restore_with_release(Restore, "b", 2);
    cluster.wait_for_generation(1);
    assert_eq!(
        (cluster.running_version(), cluster.images("db")),
        ("v3".into(), "b=db.2".into())
    );
    assert_eq!(cluster.status.kept_services["db"], "v2");
}

#[test]
fn a_node_without_the_images_runs_nothing_until_it_has_them() {
    let mut cluster = upgraded();
    cluster.transfer("web.1", [1.0, 1.0, 0.5]);
    cluster.restore_with_release(Restore, "b", 0);
    cluster.wait_for_generation(1);
    cluster.wait(5);
    assert_eq!(cluster.images("web"), "a=web.1 b=web.1");
    cluster.transfer("web.1", [1.0; 3]);
    cluster.wait_for_start("web on c");
}

#[test]
fn a_deployment_waits_from_the_start_of_a_restore_and_then_migrates_the_restored_data() {
    let mut cluster = upgraded();
    cluster.restore_with_release(Restore, "b", 0);
    let driver = cluster.data.driver.take();
    cluster.wait(1);
    cluster.upload(shop(3));
    cluster.wait(20);
    assert_eq!(
        (cluster.waiting_for(), &*cluster.starts),
        ("the restore to finish", &[][..])
    );
    cluster.data.driver = driver;
    cluster.wait_for_generation(1);
    cluster.wait_until(|cluster| cluster.outcome("v3") == Some(Deployed));
    let starts = cluster.take_starts();
    assert!(starts.find("db on b") < starts.find("migrate"), "{starts}");
    assert_eq!(cluster.data.backups[1].0.version, "v1");
}

#[test]
fn an_earlier_deployment_and_a_restart_do_not_outlast_the_restore() {
    for is_restart in [false, true] {
        let mut cluster = upgraded();
        if !is_restart {
            cluster.transfer("migrate.3", [0.5; 3]);
            cluster.upload(shop(3).image("db", "db.2"));
            cluster.wait(3);
        }
        cluster.restore_with_release(Restore, "b", 0);
        cluster.wait(1);
        if is_restart {
            cluster.upload(shop(2).image("db", "db.2").marked(json!({"restart_of": "v2"})));
        }
        cluster.wait_for_generation(1);
        cluster.wait_for_phase(ReleasePhase::Deployed);
        assert_eq!(
            (cluster.running_version(), cluster.outcome("v3")),
            ("v1".into(), Some(Cancelled))
        );
    }
}

#[test]
fn releases_continue_when_the_restoring_process_has_died() {
    let mut cluster = upgraded();
    cluster.restore_with_release(Restore, "b", 0);
    cluster.data.driver = None;
    cluster.upload(shop(3).image("db", "db.2"));
    assert_eq!(
        cluster.wait_until(|cluster| cluster.status.data_reservation.is_none()),
        31
    );
    cluster.wait_for_phase(ReleasePhase::Deployed);
}

#[test]
fn a_restore_is_refused_if_its_release_is_gone_or_the_running_one_has_changed() {
    let mut cluster = upgraded();
    cluster.input.versions.remove(0);
    cluster.restore_with_release(Restore, "b", 0);
    cluster.wait(1);
    assert_contains(cluster.data_error(), "release v1, because its images are gone");
    for request in [DataRequest::Reserve, DataRequest::Begin] {
        let mut operation = cluster.operation(Restore, "b");
        operation.restore.choice.seen_release = Some("v1".into());
        cluster.send(request(operation));
        cluster.wait(1);
        assert_contains(cluster.data_error(), "v2 has replaced v1 in the meantime");
        assert!(cluster.status.data_reservation.is_none() && cluster.operation_phase().is_none());
    }
}

#[test]
fn a_recovery_during_a_rollout_keeps_the_database_that_the_data_has_seen() {
    let mut cluster = running_with_backups();
    cluster.upload(shop(1).image("db", "db.2").image("web", "web.hangs"));
    cluster.distort_report("b", |node| {
        node.errors = 0;
        node.services.insert("web".into(), counts(1, 1, 0, 0));
    });
    cluster.wait(20);
    assert_eq!(
        (cluster.images("db"), cluster.running_version()),
        ("b=db.2".into(), "v1".into())
    );
    cluster.distortion = None;
    cluster.node("b").power_off();
    cluster.complete(Recovery, "c");
    assert_eq!(cluster.images("db"), "c=db.2");
}

#[test]
fn a_migration_on_an_unreachable_node_does_not_run_on_the_restored_data_when_the_node_returns() {
    let mut cluster = running_with_backups();
    cluster.elect(index_of("c"));
    cluster.upload(shop(2));
    cluster.wait_until(|cluster| cluster.status.jobs["migrate"].is_active());
    cluster.node("a").is_isolated = true;
    cluster.wait(2);
    cluster.complete(Restore, "b");
    cluster.reconnect_nodes();
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.take_starts().matches("migrate").count(), 1);
}

#[test]
fn the_releases_of_the_last_week_are_named_for_the_image_stores() {
    let mut cluster = upgraded();
    for (secs, expected) in [(7 * DAY, json!(["v1", "v2"])), (DAY, json!(["v2"]))] {
        cluster.skip(secs);
        assert_eq!(
            json!(cluster.status.data.as_ref().unwrap().backup_releases),
            expected
        );
    }
}
