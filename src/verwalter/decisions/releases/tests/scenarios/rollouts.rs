//! A good release reaches one node first, and then the others.

use super::*;

#[test]
fn a_secret_or_a_restart_token_restarts_only_its_service_on_one_node_and_then_on_the_others() {
    let mut cluster = running(shop(1));
    let release = shop(1).with("web", json!({"secrets": {"KEY": "v2:a"}}));
    for release in [
        release.clone(),
        release.clone().with("web", json!({"restart": "1"})),
    ] {
        cluster.upload(release);
        for starts in ["web on b", "web on a, web on c"] {
            cluster.wait(3);
            assert_eq!(cluster.take_starts(), starts);
        }
        cluster.wait_for_phase(ReleasePhase::Deployed);
    }
    assert_eq!(cluster.deploy(release.clone()), Deployed);
    assert_eq!(cluster.job_state("migrate"), ApplicationJobState::Skipped);
    let outdated = release.with("web", json!({"restart": "0"}));
    assert_eq!(
        cluster.deploy(outdated.marked(json!({"rollback_of": "v2"}))),
        Deployed
    );
    assert_eq!(cluster.take_starts(), "");
}

#[test]
fn scaling_restarts_nothing() {
    let mut cluster = running(shop(1));
    cluster.deploy(shop(1).with("web", json!({"instances": 5})));
    assert_eq!(cluster.take_starts(), "web on a, web on b");
    assert_eq!(cluster.weights("web"), "a=2 b=2 c=1");
    cluster.deploy(shop(1).with("web", json!({"instances": 3})));
    assert_eq!(cluster.take_starts(), "");
    assert_eq!(cluster.weights("web"), "a=1 b=1 c=1");
}

#[test]
fn a_node_gets_a_version_only_with_its_images() {
    let single = |code| shop(code).with("web", json!({"instances": 1}));
    let mut cluster = running(single(1));
    cluster.transfer("web.2", [1.0, 1.0, 0.5]);
    assert_eq!(cluster.deploy(single(2)), Deployed);
    assert_eq!(cluster.images("report"), "a=report.2 b=report.2 c=report.1");
    assert!(cluster.role("a").images.contains("web.2") && cluster.role("c").images.contains("web.1"));
    cluster.input.images.clear();
    cluster.wait(1);
    assert_eq!(cluster.role("c").version.as_deref(), Some("v2"));
}

#[test]
fn a_rollout_reports_what_it_waits_for() {
    let mut cluster = running(shop(1));
    cluster.transfer("web.2", [1.0, 1.0, 0.5]);
    cluster.report_counts("a", "web", counts(1, 1, 0, 0));
    cluster.upload(shop(2));
    cluster.wait_for_start("web on a");
    cluster.wait(9);
    assert_eq!(cluster.wait_reason(), "");
    cluster.wait(1);
    assert_eq!(cluster.wait_reason(), "2 of 3 instances are ready on a");
    cluster.distort_report("a", |node| node.is_applied = false);
    cluster.wait(3);
    assert_eq!(cluster.wait_reason(), "a has not applied all of its roles");
    cluster.distortion = None;
    cluster.wait(10);
    assert_eq!(cluster.wait_reason(), "image web.2 is not on c (50 %) yet");
    assert_eq!(cluster.images("web"), "a=web.2 b=web.2 c=web.1");
}

#[test]
fn the_first_placement_waits_30_seconds_for_all_nodes() {
    let mut cluster = SimulatedCluster::new();
    cluster.transfer("web.1", [0.0; 3]);
    cluster.upload(shop(1));
    cluster.wait(10);
    assert_eq!(
        cluster.waiting_for(),
        "the nodes to get the images and the network"
    );
    cluster.transfer("web.1", [1.0, 1.0, 0.0]);
    assert_eq!(cluster.wait_for_start("db on b"), 21);
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.weights("web"), "a=2 b=1");
}

#[test]
fn a_service_without_a_spare_instance_keeps_half_of_its_nodes_during_a_rollout() {
    let release = shop(1).with("worker", json!({"instances": 3}));
    let mut cluster = running(release.clone());
    cluster.upload(release.image("worker", "worker.2"));
    for host in ["b", "a", "c"] {
        cluster.wait(3);
        assert_eq!(cluster.take_starts(), format!("worker on {host}"));
    }
}

#[test]
fn the_stability_period_starts_when_each_changed_service_has_a_ready_instance() {
    // The first node is ready in step 3. The worker is not on the data node, so it follows the database in step 7.
    let worker = shop(1).image("worker", "worker.2");
    for (release, secs) in [
        (worker.clone().image("web", "web.2"), 8),
        (worker.image("db", "db.2"), 12),
        (shop(1), 2),
    ] {
        let mut cluster = running(shop(1));
        cluster.upload(release);
        assert_eq!(
            cluster.wait_until(|cluster| cluster.outcome("v2") == Some(Deployed)),
            secs
        );
        assert_eq!(cluster.phase(), Some(ReleasePhase::Deployed));
    }
}

#[test]
fn a_release_is_deployed_only_when_every_node_has_settled() {
    let obstacles: [fn(&mut SimulatedCluster); 6] = [
        |cluster| cluster.distort(|input| input.is_replicated = false),
        |cluster| cluster.distort_report("c", |node| node.is_applied = false),
        |cluster| cluster.report_counts("c", "web", counts(1, 0, 1, 0)),
        |cluster| cluster.report_counts("c", "web", counts(1, 1, 0, 0)),
        |cluster| cluster.report_counts("c", "web", counts(0, 1, 0, 0)),
        |cluster| cluster.report_counts("b", "db", counts(1, 0, 1, 0)),
    ];
    for (obstacle, delay) in obstacles.into_iter().zip([1, 1, 1, 1, 6, 1]) {
        let mut cluster = running(shop(1));
        cluster.upload(shop(2));
        cluster.wait_for_phase(ReleasePhase::Stabilizing);
        obstacle(&mut cluster);
        cluster.wait(20);
        assert_eq!(cluster.outcome("v2"), None);
        cluster.distortion = None;
        assert_eq!(cluster.wait_for_phase(ReleasePhase::Deployed), delay);
    }
}

#[test]
fn a_service_also_stops_first_in_a_rollback_to_a_release_without_that_field() {
    let release = |code| shop(code).with("web", json!({"instances": 1, "has_volume": true}));
    let current = |code| release(code).with("web", json!({"has_private_config": true}));
    let mut cluster = running(release(1));
    for (release, stops_first) in [
        (release(2), false),
        (current(3).with("web", json!({"stops_first": true})), true),
        (release(1).marked(json!({"rollback_of": "v1"})), true),
        (current(4), false),
    ] {
        assert_eq!(cluster.deploy(release), Deployed);
        let entry = cluster.entry("b", "web");
        assert_eq!((entry.surge, entry.drains), (!stops_first, stops_first));
        assert_eq!(cluster.network().services["web"].stops_first, stops_first);
    }
}

#[test]
fn the_settings_of_a_service_select_its_kind_of_update() {
    let release = shop(1)
        .with("worker", json!({"starts_first": true, "on_unhealthy": "restart"}))
        .with(
            "beat",
            json!({"image": "beat", "instances": 1, "starts_first": true, "once": true}),
        )
        .with("migrate", json!({"drains": true, "stops_first": true}));
    let cluster = running(release.with_current_rules());
    let (worker, beat, web) = (
        cluster.entry("a", "worker"),
        cluster.entry("a", "beat"),
        cluster.entry("a", "web"),
    );
    assert_eq!((worker.surge, worker.keeps_surge), (true, true));
    assert_eq!((beat.surge, beat.drains), (false, true));
    assert_eq!((worker.restarts_unhealthy, web.restarts_unhealthy), (true, false));
}

#[test]
fn a_single_writer_starts_after_all_old_instances_have_exited() {
    for (old, rule) in [(3, "stops_first"), (3, "once"), (1, "stops_first")] {
        let release = |code| shop(code).with("web", json!({"has_volume": true, "instances": old}));
        let mut cluster = running(release(1).with_current_rules());
        cluster.conditions.stop_steps = 4;
        cluster.upload(release(2).with("web", json!({"instances": 1, rule: true})));
        cluster.wait_until(|cluster| cluster.entry("b", "web").image == "web.2");
        while cluster.node("b").counts("web").stopping > 0 {
            assert_eq!(cluster.entry("b", "web").instances, 0);
            cluster.wait(1);
        }
        assert_eq!(cluster.entry("b", "web").instances, 0);
        assert_eq!(cluster.phase(), Some(ReleasePhase::RollingOut));
        cluster.wait_for_phase(ReleasePhase::Deployed);
        assert_eq!(cluster.node("b").counts("web").ready, 1);
    }
}

#[test]
fn only_the_release_that_adds_a_volume_stops_all_old_instances_first() {
    let on_data_node = json!({"has_volume": true, "volumes": {"/cache": "cache"}});
    let uploads = json!({"has_volume": true, "volumes": {"/cache": "cache", "/uploads": "uploads"}});
    let mut cluster = running(shop(1).with("web", on_data_node).with_current_rules());
    cluster.conditions.stop_steps = 4;
    cluster.upload(shop(2).with("web", uploads.clone()).with_current_rules());
    cluster.wait_until(|cluster| cluster.entry("b", "web").image == "web.2");
    assert_eq!(cluster.entry("b", "web").instances, 0);
    cluster.wait_until(|cluster| cluster.entry("b", "web").instances > 0);
    assert_eq!(cluster.node("b").counts("web").stopping, 0);
    assert!(cluster.network().services["web"].stops_first);
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.node("b").counts("web").ready, 3);

    cluster.upload(shop(3).with("web", uploads).with_current_rules());
    cluster.wait_until(|cluster| cluster.entry("b", "web").image == "web.3");
    let entry = cluster.entry("b", "web");
    assert_eq!((entry.instances, entry.surge), (3, true));
}

#[test]
fn a_removed_service_runs_until_the_rollout_ends() {
    let mut cluster = running(shop(1));
    cluster.upload(shop(2).without("worker").with("web", json!({"instances": 3})));
    cluster.wait_for_start("web on a");
    assert_eq!(cluster.images("worker"), "a=worker.1");
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.images("worker"), "");
}

#[test]
fn a_newer_release_replaces_a_rollout_and_starts_with_its_nodes() {
    let mut cluster = running(shop(1));
    cluster.upload(shop(1).image("worker", "worker.hangs"));
    cluster.wait_for_start("worker on a");
    cluster.take_starts();
    assert_eq!(cluster.deploy(shop(1).image("web", "web.3")), Deployed);
    assert_eq!(cluster.take_starts(), ROLLOUT);
    assert_eq!(cluster.outcome("v2"), Some(Superseded));
}

#[test]
fn a_service_spreads_out_again_a_minute_after_its_node_has_returned() {
    let mut cluster = running(shop(1));
    cluster.node("c").power_off();
    cluster.wait(10);
    assert_eq!(cluster.take_starts(), "web on a");
    cluster.reconnect_nodes();
    assert_eq!(cluster.wait_for_start("web on c"), 61);
    cluster.wait(2);
    assert_eq!(cluster.weights("web"), "a=1 b=1 c=1");
}

#[test]
fn a_single_worker_waits_for_its_node() {
    let mut cluster = running(shop(1));
    cluster.node("a").power_off();
    cluster.wait(3);
    assert_contains(cluster.problems(), "Error worker: a is unreachable");
    assert!(cluster.status.awaiting_node.contains("worker"));
    cluster.reconnect_nodes();
    cluster.wait_for_start("web on a");
    assert_eq!(cluster.images("worker"), "a=worker.1");
}

#[test]
fn the_placer_gets_the_stricter_rules_of_both_releases_and_the_memory_that_fits() {
    let release = shop(1).with("db", json!({"memory": (1u64 << 30) + 1}));
    let mut cluster = running(release.clone().with("worker", json!({"once": true})));
    cluster.upload(release.with("worker", json!({"instances": 2, "image": "worker.hangs"})));
    for (capacity, reserved) in [(1025.0, json!(1025)), (1024.0, json!(null))] {
        cluster.distort_report("b", move |node| node.memory_mib = Some(capacity));
        cluster.wait(2);
        assert_eq!(cluster.placement_requests["db"]["memory_mib"], reserved);
    }
    assert_contains(
        cluster.problems(),
        "needs 1025 MiB of memory, but its data node b has 1024 MiB",
    );
    let worker = &cluster.placement_requests["worker"];
    assert_eq!((&worker["once"], &worker["instances"]), (&json!(true), &json!(1)));
}

#[test]
fn the_results_of_the_last_100_deleted_releases_are_kept() {
    let mut cluster = running(shop(1));
    for _ in 0..103 {
        cluster.upload(shop(1));
    }
    cluster.wait(3);
    assert_eq!(
        (cluster.outcome("v2"), cluster.outcome("v104")),
        (Some(Superseded), Some(Deployed))
    );
    cluster.skip(200);
    cluster.input.versions.drain(..103);
    cluster.forget_failed_releases();
    cluster.wait(2);
    assert_eq!(cluster.status.results.len(), 101);
    assert_eq!(
        Vec::from_iter(
            stored::load(&cluster.output().schedule)
                .1
                .rollout
                .releases()
                .keys()
        ),
        ["v104"]
    );
}

#[test]
fn the_nodes_keep_a_release_that_is_not_stable_yet_until_its_successor_reaches_them() {
    let mut cluster = running(shop(1));
    cluster.upload(shop(1).image("web", "web.2").always_rolled_back());
    cluster.wait_for_phase(ReleasePhase::Stabilizing);
    cluster.distort(|input| input.is_replicated = false);
    cluster.upload(shop(1).image("web", "web.3"));
    cluster.wait(1);
    assert_eq!(cluster.running_version(), "v1");
    assert_eq!(cluster.images("web"), "a=web.2 b=web.3 c=web.2");
}

#[test]
fn a_rollout_also_waits_for_the_services_that_only_the_replaced_rollout_has_changed() {
    let mut cluster = running(shop(1));
    cluster.upload(shop(1).image("worker", "worker.hangs"));
    cluster.wait_for_start("worker on a");
    cluster.report_counts("a", "worker", counts(0, 1, 0, 0));
    cluster.upload(shop(1));
    cluster.wait(10);
    assert_eq!(cluster.phase(), Some(ReleasePhase::RollingOut));
}

#[test]
fn a_release_whose_changed_service_has_no_reachable_node_is_unstable() {
    let mut cluster = running(shop(1));
    cluster.traffic.requests_per_step = 0;
    cluster.node("b").power_off();
    assert_eq!(cluster.deploy(shop(1).image("db", "db.2")), Unstable);
    assert_contains(cluster.reason("v2"), "db does not run on any reachable node");
}
