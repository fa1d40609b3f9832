//! An application whose sandbox is gone is removed, and continues if the sandbox returns soon.

use verwalter_model::application::data::DataOperationKind::Move;

use super::*;

/// Removes the sandbox for about `secs`.
fn hide_sandbox(cluster: &mut SimulatedCluster, secs: u64) {
    let settings = cluster.input.settings.take();
    cluster.wait(1);
    assert!(cluster.output().schedule.roles.is_empty());
    cluster.wait(8.min(secs - 1));
    cluster.skip(secs);
    cluster.take_starts();
    cluster.input.settings = settings;
    cluster.wait(15);
}

#[test]
fn only_a_removed_sandbox_removes_an_application() {
    let mut cluster = running(shop(1));
    (cluster.input.settings, cluster.input.are_sandboxes_unknown) = (None, true);
    cluster.wait_minutes(20);
    assert_eq!(cluster.images("db"), "b=db.1");
    cluster.input.are_sandboxes_unknown = false;
    cluster.node("c").is_isolated = true;
    cluster.wait_minutes(20);
    assert_eq!(cluster.images("db"), "");
    assert_eq!(
        json!(cluster.network()),
        json!({"network": "10.201.0.0/16", "bridge": "app-201", "services": {}, "domains": {}})
    );
    cluster.reconnect_nodes();
    assert_eq!(
        cluster.wait_until(|cluster| cluster.output().schedule.network.is_none()),
        7
    );
    let records = stored::load(&cluster.output().schedule).1;
    assert!(records.rollout.releases().is_empty() && json!(records)["retained"].is_null());
}

#[test]
fn the_network_stays_until_the_containers_have_exited_unless_another_sandbox_claims_it() {
    let mut cluster = running(shop(1));
    (cluster.input.settings, cluster.conditions.stop_steps) = (None, 100);
    cluster.wait(20);
    assert!(cluster.output().schedule.network.is_some());
    cluster.input.is_network_claimed = true;
    cluster.wait(1);
    assert!(cluster.output().schedule.network.is_none());
}

#[test]
fn a_new_leader_that_lacks_the_sandbox_waits_a_minute() {
    let mut cluster = running(shop(1));
    cluster.elect(index_of("c"));
    cluster.input.settings = None;
    assert_eq!(cluster.wait_until(|cluster| cluster.images("db").is_empty()), 61);
}

#[test]
fn an_application_that_reappears_within_ten_minutes_continues() {
    for secs in [1, 500] {
        let mut cluster = running(shop(1));
        cluster.deploy(shop(1).image("web", "web.crashes").image("db", "db.2"));
        let (hosts, entries) = (cluster.hosts_file(), cluster.role("b").entries.clone());
        hide_sandbox(&mut cluster, secs);
        assert_eq!(
            (cluster.hosts_file(), &cluster.role("b").entries),
            (hosts, &entries)
        );
        assert_eq!(
            (cluster.running_version(), cluster.outcome("v2")),
            ("v1".into(), Some(RolledBack))
        );
        assert_lacks(cluster.take_starts(), "migrate");
    }
}

#[test]
fn a_job_that_a_removal_interrupts_is_not_repeated() {
    let mut cluster = running(shop(1));
    cluster.upload(shop("hangs"));
    cluster.wait(4);
    hide_sandbox(&mut cluster, 1);
    assert_contains(cluster.reason("v2"), "migrate was interrupted");
    assert_eq!(cluster.running_version(), "v1");
    assert_lacks(cluster.take_starts(), "migrate");
}

#[test]
fn an_application_that_is_created_again_finds_its_data() {
    for secs in [580, 400 * DAY] {
        let mut cluster = running(shop(1));
        cluster.settings().data = Some("c".into());
        hide_sandbox(&mut cluster, secs);
        assert_eq!(cluster.images("db"), "b=db.1");
        assert_contains(cluster.problems(), "run `verwalter move shop c`");
    }
}

#[test]
fn the_node_and_the_generation_of_moved_data_outlast_a_removal() {
    let mut cluster = running_with_backups();
    cluster.begin(Move, "c");
    cluster.wait(10);
    hide_sandbox(&mut cluster, DAY);
    assert_eq!(cluster.images("db"), "c=db.1");
    assert_eq!(cluster.status.data.as_ref().unwrap().generation, 1);
}

#[test]
fn an_application_that_is_created_again_does_not_run_its_old_release() {
    let mut cluster = running(shop(1).with("api", json!({"image": "api", "instances": 1})));
    let address = cluster.hosts_file()["web"];
    cluster.input.uploaded.insert("v1".into(), shop("new").into());
    hide_sandbox(&mut cluster, 50);
    assert_contains(cluster.take_starts(), "migrate");
    assert_eq!(
        (&*cluster.entry("b", "web").image, cluster.hosts_file()["web"]),
        ("web.new", address)
    );
}

#[test]
fn the_job_history_waits_for_releases_that_arrive_after_the_sandbox() {
    let mut cluster = running(shop(1));
    let uploaded = std::mem::take(&mut cluster.input.uploaded);
    hide_sandbox(&mut cluster, 1);
    hide_sandbox(&mut cluster, 1);
    cluster.input.uploaded = uploaded;
    cluster.wait(8);
    assert_eq!(cluster.running_version(), "v1");
    assert_lacks(cluster.take_starts(), "migrate");
}
