//! Services with a volume run only on the node that has their data.

use sys::time::UnixTime;
use verwalter_model::application::data::{DataAssignment, DataOperationKind, RetirementReason};

use super::*;

fn confirm(cluster: &mut SimulatedCluster, host: &str) {
    cluster.act(json!({"action": "data", "host": host}));
}

fn data_node(cluster: &SimulatedCluster) -> (&str, u64) {
    let data = cluster.status.data.as_ref().unwrap();
    (&data.node, data.generation)
}

#[test]
fn the_database_never_leaves_its_node() {
    let mut cluster = running(shop(1));
    cluster.node("b").is_drained = true;
    cluster.wait(5);
    assert!(
        cluster
            .problems()
            .starts_with("Warning db: its data is on b, which is drained")
    );
    assert_eq!(cluster.entry_names("b"), ["db", "dump", "report-scheduled"]);
    cluster.node("b").power_off();
    cluster.wait_minutes(60);
    assert_contains(cluster.problems(), "Error db: its data node b is unreachable");
    assert_eq!(
        (cluster.images("db"), cluster.weights("db")),
        ("b=db.1".into(), "b=0".into())
    );
    assert!(cluster.status.data.as_ref().unwrap().is_lost);
    assert_lacks(cluster.take_starts(), "db");
    cluster.reconnect_nodes();
    cluster.wait(3);
    assert_eq!(cluster.take_starts(), "db on b");
}

#[test]
fn the_first_release_waits_for_a_usable_data_node() {
    for (data, problem) in [
        (None, "the sandbox names no node as `data`"),
        (Some("x"), "its data node x is not in the cluster"),
        (Some("c"), "its data node c is unreachable"),
    ] {
        let mut cluster = SimulatedCluster::new();
        cluster.wait(3);
        cluster.node("c").power_off();
        cluster.settings().data = data.map(String::from);
        cluster.upload(shop(1));
        cluster.wait(10);
        assert_contains(cluster.problems(), problem);
        assert_eq!(
            (cluster.images("db"), &cluster.status.data),
            (String::new(), &None)
        );
    }
}

#[test]
fn a_reinstalled_or_changed_data_node_needs_a_confirmation() {
    for (host, advice) in [
        ("b", "run `verwalter recover shop`"),
        ("c", "run `verwalter move shop c`"),
    ] {
        let mut cluster = running(shop(1));
        match host {
            "b" => cluster.reinstall("b"),
            _ => cluster.settings().data = Some("c".into()),
        }
        confirm(&mut cluster, "a");
        cluster.wait(8);
        assert_contains(cluster.problems(), advice);
        assert_contains(
            cluster.problems(),
            &format!("verwalter action shop data host={host}"),
        );
        let images = if host == "b" { "" } else { "b=db.1" };
        assert_eq!([cluster.images("db"), cluster.images("dump")], [images; 2]);
        cluster.allow_empty_volumes();
        confirm(&mut cluster, host);
        cluster.wait(5);
        assert_eq!(
            (cluster.images("db"), data_node(&cluster)),
            (format!("{host}=db.1"), (host, 0))
        );
        assert!(cluster.status.needs_jobs);
    }
}

#[test]
fn the_next_deployment_with_jobs_migrates_the_database_on_a_new_data_node() {
    let mut cluster = running(shop(1));
    cluster.replace_data_node("c");
    cluster.deploy(shop(1).marked(json!({"skip_jobs": true})));
    assert!(cluster.status.needs_jobs);
    cluster.deploy(shop(1));
    assert_eq!(cluster.take_starts(), "db on c, migrate on a");
    assert!(!cluster.status.needs_jobs);
}

#[test]
fn a_migration_that_ends_after_the_data_node_was_replaced_runs_again() {
    let mut cluster = running(shop(1));
    cluster.conditions.job_steps = 5;
    cluster.upload(shop(2));
    cluster.wait_for_start("migrate on a");
    cluster.replace_data_node("c");
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.take_starts().matches("migrate").count(), 2);
}

#[test]
fn a_node_that_lacks_the_volumes_is_refused_unless_they_are_meant_to_be_empty() {
    let mut cluster = running_with_backups();
    cluster.settings().data = Some("c".into());
    confirm(&mut cluster, "c");
    cluster.wait(6);
    assert_contains(
        cluster.take_changes(),
        "c was refused as the data node, because it lacks db",
    );
    assert_contains(
        cluster.problems(),
        "it lacks db; to start empty, add volumes=empty",
    );
    assert_eq!(data_node(&cluster), ("b", 0));
    cluster.replace_data_node("c");
    cluster.wait(1);
    assert_eq!(data_node(&cluster), ("c", 1));
    assert_eq!(cluster.role("b").data, None);
}

#[test]
fn a_confirmation_waits_for_the_report_of_the_copied_volumes() {
    let mut cluster = running_with_backups();
    cluster.settings().data = Some("c".into());
    cluster.deploy(shop(1).marked(json!({"restart_of": "v1", "stopped_services": ["db"]})));
    confirm(&mut cluster, "c");
    cluster.wait(3);
    cluster.distort_report("c", |node| node.has_reported = false);
    cluster.wait(5);
    assert_eq!(data_node(&cluster), ("b", 0));
    cluster.node("c").directory = cluster.node("b").directory.clone();
    cluster.wait(1);
    cluster.distortion = None;
    cluster.wait(3);
    cluster.deploy(shop(1).marked(json!({"restart_of": "v1"})));
    assert_eq!(
        (data_node(&cluster), cluster.images("db")),
        (("c", 1), "c=db.1".into())
    );
}

#[test]
fn a_manual_copy_of_a_running_database_is_refused() {
    let mut cluster = running_with_backups();
    cluster.settings().data = Some("c".into());
    cluster.node("c").directory = cluster.node("b").directory.clone();
    confirm(&mut cluster, "c");
    cluster.wait(8);
    assert_contains(cluster.take_changes(), "db still writes to the original");
    assert_eq!(data_node(&cluster), ("b", 0));
    assert_eq!(cluster.take_starts(), "");
}

#[test]
fn an_application_without_volumes_has_no_data_node() {
    let mut cluster = running(shop(1).without("db").without("dump"));
    assert!(cluster.status.is_stateless && cluster.status.data.is_none());
    cluster.deploy(shop(1).without("db"));
    assert!(!cluster.status.is_stateless);
}

#[test]
fn confirming_the_intact_data_node_changes_nothing() {
    let mut cluster = running_with_backups();
    confirm(&mut cluster, "b");
    cluster.wait(1);
    assert_contains(cluster.take_changes(), "the operator confirmed b");
    assert_eq!(
        (data_node(&cluster), cluster.status.needs_jobs),
        (("b", 0), false)
    );
}

#[test]
fn a_missing_volume_is_not_created_again_without_a_confirmation() {
    let mut cluster = running_with_backups();
    cluster.distort_report("b", |node| node.data.as_mut().unwrap().volumes.clear());
    cluster.wait(2);
    assert_contains(cluster.problems(), "Error shop: the volume db is missing on b");
    assert_eq!(json!(cluster.role("b").data)["active"]["volumes"], json!(["db"]));
    cluster.act(json!({"action": "data", "host": "b", "volumes": "empty"}));
    cluster.wait(2);
    assert_eq!(
        (cluster.problems(), cluster.status.needs_jobs),
        (String::new(), true)
    );
    assert_eq!(json!(cluster.role("b").data)["active"]["volumes"], json!([]));
}

#[test]
fn only_the_volumes_in_use_are_required() {
    for (volumes, required) in [
        (json!({"/data": "db/sub"}), json!(["db"])),
        (json!({}), json!(["db", "old"])),
    ] {
        let mut cluster = running(shop(1).with("db", json!({"volumes": volumes})).without("dump"));
        cluster.enable_backups();
        cluster.distort_report("b", |node| {
            node.data.as_mut().unwrap().volumes.extend(["old".into()])
        });
        cluster.wait(2);
        assert_eq!(json!(cluster.status.data.as_ref().unwrap().volumes), required);
    }
}

#[test]
fn backups_fence_the_data_of_a_cluster_with_several_nodes() {
    let mut cluster = running(shop(1).without("report"));
    assert_eq!(
        (&cluster.role("b").data, cluster.role("b").waits_at_boot),
        (&None, false)
    );
    assert_eq!(cluster.role("b").machine_id.as_deref(), Some("b"));
    cluster.enable_backups();
    cluster.wait(2);
    assert!(matches!(cluster.role("b").data, Some(DataAssignment::Active(_))));
    assert!(cluster.role("b").waits_at_boot && cluster.role("a").data.is_none());
    cluster.node("a").is_drained = true;
    cluster.wait(5);
    assert_eq!(
        (cluster.role("a").waits_at_boot, &cluster.role("a").machine_id),
        (false, &None)
    );
    let mut input = std::mem::take(&mut cluster.input);
    input.nodes.retain(|host, _| host == "b");
    input.members.retain(|host, _| host == "b");
    let output = crate::releases::step(&input, &mut replicas::place_on_all_hosts).unwrap();
    assert!(!output.schedule.roles["b"].waits_at_boot);
}

#[test]
fn a_lost_data_node_sets_its_directory_aside_when_it_returns_after_a_replacement() {
    let mut cluster = running_with_backups();
    cluster.node("b").power_off();
    cluster.replace_data_node("c");
    cluster.wait(5);
    cluster.reconnect_nodes();
    cluster.wait(1);
    assert_eq!(
        cluster.role("b").data,
        Some(DataAssignment::Retired(RetirementReason::Superseded))
    );
    cluster.node("b").data.superseded.push("/old".into());
    cluster.wait(2);
    assert_eq!(cluster.role("b").data, None);
    assert_contains(cluster.problems(), "Warning shop: b has superseded data in /old");
}

/// Returns a cluster whose data node has reported the checkpoint 20, and now reports 10.
fn with_old_disk() -> SimulatedCluster {
    let mut cluster = running_with_backups();
    for secs in [20, 10] {
        assert_eq!(cluster.problems(), "");
        cluster.node("b").data.checkpoint = Some(UnixTime::from_secs(secs));
        cluster.wait(3);
    }
    cluster
}

fn required_checkpoint(cluster: &SimulatedCluster) -> Option<u64> {
    let Some(DataAssignment::Active(data)) = &cluster.role("b").data else {
        panic!("b is not the data node")
    };
    data.checkpoint.map(UnixTime::as_secs)
}

#[test]
fn an_old_disk_is_reported_until_it_is_accepted() {
    let mut cluster = with_old_disk();
    cluster.wait_minutes(60);
    assert_contains(cluster.problems(), "Error shop: b has older data");
    assert_contains(cluster.problems(), "`vagga restore --on shop`");
    assert_contains(cluster.problems(), "`verwalter action shop data host=b`");
    assert_eq!(required_checkpoint(&cluster), Some(20));

    confirm(&mut cluster, "b");
    cluster.wait(5);
    assert_lacks(cluster.problems(), "older data");
    assert_eq!(
        (required_checkpoint(&cluster), data_node(&cluster)),
        (Some(10), ("b", 1))
    );
    assert!(cluster.status.needs_jobs);
}

#[test]
fn a_newer_backup_marks_the_disk_as_old_and_accepting_it_outranks_that_backup() {
    let mut cluster = running_with_backups();
    cluster.node("b").data.checkpoint = Some(UnixTime::from_secs(10));
    cluster.node("b").data.newer_backup_generation = Some(3);
    cluster.wait(3);
    assert_contains(cluster.problems(), "Error shop: b has older data");
    confirm(&mut cluster, "b");
    cluster.wait(5);
    assert_eq!(data_node(&cluster), ("b", 4));
}

#[test]
fn a_missing_disk_does_not_roll_back_a_recent_release() {
    let mut cluster = running_with_backups();
    let deployed = cluster.deploy(shop(2));
    cluster.distort_report("b", |node| node.data.as_mut().unwrap().volumes.clear());
    cluster.crash("web.2");
    cluster.wait(60);
    assert_eq!(cluster.outcome("v2"), Some(deployed));
}

#[test]
fn a_restore_replaces_an_old_disk() {
    let mut cluster = with_old_disk();
    cluster.begin(DataOperationKind::Restore, "b");
    cluster.wait(20);
    assert_lacks(cluster.problems(), "older data");
    assert_eq!(
        (required_checkpoint(&cluster), data_node(&cluster)),
        (Some(10), ("b", 1))
    );
}
