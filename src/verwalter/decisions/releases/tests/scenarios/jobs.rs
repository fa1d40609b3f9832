//! Release jobs run in order, and at most once.

use super::*;

/// A single worker starts after a majority has stored its claim.
const FIRST_STARTS: &str = "web on a, web on b, web on c, worker on a";

/// Returns a cluster in which the migration of v2 runs on a, and takes `secs`.
fn migrating(secs: u32) -> SimulatedCluster {
    let mut cluster = running(shop(1));
    cluster.conditions.job_steps = secs;
    cluster.elect(index_of("c"));
    cluster.upload(shop(2));
    cluster.wait_for_start("migrate on a");
    cluster.wait(1);
    cluster.take_starts();
    cluster
}

#[test]
fn the_first_deployment_starts_the_database_then_the_job_then_the_rest() {
    let mut cluster = SimulatedCluster::new();
    assert_eq!(cluster.deploy(shop(1)), Deployed);
    assert_eq!(
        cluster.take_starts(),
        format!("db on b, migrate on a, {FIRST_STARTS}")
    );
    assert_eq!(
        cluster.take_changes(),
        "migrate starts on a\nmigrate succeeded on a"
    );
    assert_eq!(cluster.entry_names("a"), ["report", "web", "worker"]);
    assert_eq!(
        cluster.entry_names("b"),
        ["db", "dump", "report", "report-scheduled", "web"]
    );
    assert_eq!(cluster.problems(), "");
    let schedule = json!(cluster.output().schedule);
    cluster.wait(2);
    assert_eq!(json!(cluster.output().schedule), schedule);
}

#[test]
fn a_failed_job_stops_the_release_and_the_next_release_works() {
    let mut cluster = running(shop(1));
    assert_eq!(cluster.deploy(shop("fails")), JobFailed);
    assert_eq!(cluster.take_starts(), "migrate on a");
    assert_eq!(cluster.reason("v2"), "job migrate failed on a with exit code 3");
    assert_eq!(cluster.status.jobs["migrate"].exit_code, Some(3));
    assert!(cluster.status.recent_rollbacks.is_empty());
    assert_eq!(cluster.deploy(shop(3)), Deployed);
    assert_eq!(cluster.take_starts(), format!("migrate on a, {ROLLOUT}"));
}

#[test]
fn a_failed_first_deployment_can_be_retried() {
    let mut cluster = SimulatedCluster::new();
    cluster.crash("migrate");
    assert_eq!(cluster.deploy(shop(1)), JobFailed);
    assert_eq!(cluster.take_starts(), "db on b, migrate on a");
    cluster.end_crashes();
    cluster.act(json!({"version": "v0"}));
    cluster.wait(5);
    assert_eq!(cluster.phase(), Some(ReleasePhase::Failed));
    cluster.retry();
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.take_starts(), format!("migrate on a, {FIRST_STARTS}"));
}

#[test]
fn a_retry_does_not_repeat_a_job_that_has_succeeded() {
    let mut cluster = running(shop(1));
    cluster.crash("web.2");
    assert_eq!(cluster.deploy(shop(2)), RolledBack);
    cluster.end_crashes();
    cluster.take_starts();
    cluster.retry();
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.take_starts(), ROLLOUT);
    assert_eq!(cluster.job_state("migrate"), ApplicationJobState::Done);
}

#[test]
fn a_release_can_replace_a_database_that_does_not_start() {
    let mut cluster = SimulatedCluster::new();
    cluster.upload(shop(1).image("db", "db.crashes"));
    cluster.wait(15);
    assert_eq!(cluster.waiting_for(), "service db, which must start first");
    assert_eq!(cluster.wait_for_phase(ReleasePhase::Failed), 9);
    assert_eq!(cluster.outcome("v1"), Some(JobFailed));
    assert_contains(cluster.reason("v1"), "service db");
    assert_eq!(cluster.deploy(shop(2)), Deployed);
}

#[test]
fn a_release_repairs_a_running_database_before_its_migration() {
    let mut cluster = running(shop(1));
    cluster.crash("db.1");
    cluster.wait(2);
    assert_eq!(cluster.deploy(shop(2).image("db", "db.2")), Deployed);
    assert!(cluster.take_starts().starts_with("db on b, migrate on a"));
}

#[test]
fn a_working_database_is_replaced_only_after_the_migration() {
    for state in [counts(1, 0, 0, 1), counts(0, 1, 0, 0)] {
        let mut cluster = running(shop(1));
        cluster.report_counts("b", "db", state);
        cluster.upload(shop("hangs").image("db", "db.2"));
        cluster.wait(30);
        assert_eq!(cluster.images("db"), "b=db.1");
        assert_eq!(cluster.phase(), Some(ReleasePhase::Preparing));
    }
}

#[test]
fn a_new_service_starts_after_its_dependencies_are_ready() {
    let mut cluster = running(shop(1));
    let release = shop(1)
        .with(
            "api",
            json!({"image": "api", "instances": 1, "after": ["cache", "queue"]}),
        )
        .with(
            "cache",
            json!({"image": "cache", "instances": 1, "after": ["queue"]}),
        )
        .with("queue", json!({"image": "queue", "instances": 1}));
    assert_eq!(cluster.deploy(release), Deployed);
    assert_eq!(cluster.take_starts(), "queue on a, cache on a, api on a");
}

#[test]
fn a_long_job_survives_a_leader_change_and_a_newer_job_waits_for_it() {
    let mut cluster = migrating(1000);
    cluster.node("c").power_off();
    cluster.upload(shop(3));
    cluster.wait_minutes(5);
    assert_eq!(cluster.status.preparing.as_deref(), Some("v3"));
    assert_eq!(cluster.status.jobs["migrate"].version, "v2");
    assert_lacks(cluster.take_starts(), "migrate");
    cluster.conditions.job_steps = 0;
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.outcome("v2"), Some(Superseded));
    assert_eq!(cluster.status.preparing, None);
}

#[test]
fn release_jobs_run_one_at_a_time_but_beside_a_scheduled_command() {
    let mut cluster = running(shop(1).image("report", "report.hangs"));
    cluster.skip(DAY);
    cluster.wait_for_start("report-scheduled on b");
    cluster.conditions.job_steps = 10;
    cluster.upload(shop(2).with("seed", json!({"kind": "job", "image": "seed"})));
    cluster.wait_for_start("migrate on a");
    assert!(cluster.wait_for_start("seed on a") > 10);
}

#[test]
fn a_job_starts_only_when_a_majority_has_stored_it_and_its_node_has_the_network() {
    let obstacles: [fn(&mut StepInput); 2] = [
        |input| input.is_replicated = false,
        |input| input.nodes.get_mut("a").unwrap().is_network_applied = false,
    ];
    for obstacle in obstacles {
        let mut cluster = running(shop(1));
        cluster.distort(obstacle);
        cluster.upload(shop(2));
        cluster.wait(4);
        assert_eq!(cluster.take_starts(), "");
        assert_eq!(cluster.job_state("migrate"), ApplicationJobState::Waiting);
    }
}

#[test]
fn the_entry_of_a_job_stays_until_a_majority_has_stored_its_result() {
    let mut cluster = migrating(3);
    cluster.distort(|input| input.is_replicated = false);
    cluster.wait(8);
    assert_eq!(cluster.job_state("migrate"), ApplicationJobState::Done);
    assert_eq!(cluster.images("migrate"), "a=migrate.2");
    cluster.distortion = None;
    cluster.wait(1);
    assert_eq!(cluster.images("migrate"), "");
}

#[test]
fn a_job_runs_on_a_node_with_its_image_and_its_volume() {
    let mut cluster = running(shop(1));
    cluster.transfer("migrate.2", [0.5, 0.5, 1.0]);
    cluster.upload(shop(2));
    cluster.wait_for_start("migrate on c");

    let mut cluster = running(shop(1));
    cluster.transfer("migrate.2", [1.0, 0.5, 1.0]);
    cluster.upload(shop(2).with("migrate", json!({"has_volume": true})));
    cluster.wait(5);
    assert_eq!(cluster.take_starts(), "");
    cluster.input.images.clear();
    cluster.wait_for_start("migrate on b");
}

#[test]
fn a_job_is_never_repeated_after_its_node_fails() {
    let endings: [fn(&mut SimulatedCluster); 3] = [
        |cluster| cluster.reconnect_nodes(),
        |cluster| cluster.act(json!({"action": "off", "host": "a"})),
        |cluster| cluster.reinstall("a"),
    ];
    for end in endings {
        let mut cluster = migrating(1000);
        cluster.node("a").power_off();
        cluster.act(json!({"action": "off", "host": "b"}));
        cluster.act(json!({"action": "other", "host": "a"}));
        cluster.wait_minutes(40);
        assert_contains(cluster.problems(), "verwalter action shop off host=a");
        assert_eq!(cluster.images("migrate"), "a=migrate.2");
        end(&mut cluster);
        cluster.wait(4);
        assert_contains(cluster.reason("v2"), "migrate was interrupted on a");
        assert_lacks(cluster.take_starts(), "migrate");
    }
}

#[test]
fn a_run_that_its_node_does_not_report_is_lost_after_45_seconds() {
    let mut cluster = running(shop(1));
    cluster.distort_report("a", |node| node.jobs.clear());
    assert_eq!(cluster.deploy(shop(2)), JobFailed);
    assert_contains(cluster.reason("v2"), "migrate could not start on a");

    let mut cluster = migrating(1000);
    cluster.distort_report("a", |node| (node.has_reported, node.jobs) = Default::default());
    cluster.wait_minutes(2);
    cluster.distort_report("a", |node| node.jobs.clear());
    assert_eq!(cluster.wait_for_phase(ReleasePhase::Failed), 46);
    assert_contains(cluster.reason("v2"), "migrate was interrupted on a");
}

#[test]
fn a_job_is_stopped_at_its_time_limit() {
    let mut cluster = running(shop(1));
    cluster.upload(shop("hangs").with("migrate", json!({"timeout_secs": 20})));
    cluster.wait_for_start("migrate on a");
    assert_eq!(cluster.wait_for_phase(ReleasePhase::Failed), 21);
    assert_contains(cluster.reason("v2"), "exceeded its time limit");
}

#[test]
fn a_cancellation_and_the_next_job_wait_until_the_cancelled_job_has_exited() {
    let obstacles: [fn(&mut ObservedNode); 3] = [
        |_| {},
        |node| node.is_applied = false,
        |node| node.has_reported = false,
    ];
    for (number, obstacle) in obstacles.into_iter().enumerate() {
        let mut cluster = migrating(1000);
        let jobs = cluster.input.nodes["a"].jobs.clone();
        cluster.distort_report("a", move |node| {
            obstacle(node);
            if number == 0 {
                node.jobs.clone_from(&jobs);
            }
        });
        cluster.upload(shop(1).marked(json!({"restart_of": "v1", "cancel": true})));
        cluster.wait(15);
        assert_eq!(
            (cluster.outcome("v2"), cluster.outcome("v3")),
            (Some(Cancelled), None)
        );
        assert_eq!(cluster.images("migrate"), "");
        cluster.conditions.job_steps = 0;
        cluster.upload(shop(4));
        cluster.wait(10);
        assert_eq!(cluster.take_starts(), "");
        cluster.distortion = None;
        cluster.wait_for_phase(ReleasePhase::Deployed);
    }
}

#[test]
fn a_cancelled_first_release_starts_nothing_more() {
    let mut cluster = SimulatedCluster::new();
    cluster.conditions.job_steps = 1000;
    cluster.upload(shop(1));
    cluster.wait(8);
    cluster.deploy(shop(1).marked(json!({"restart_of": "v1", "cancel": true})));
    cluster.wait(6);
    assert_eq!(cluster.take_starts(), "db on b, migrate on a");
    assert_eq!(cluster.outcome("v1"), Some(Cancelled));
    assert!(cluster.node("a").jobs.is_empty());
    cluster.retry();
    cluster.wait(6);
    assert_eq!(cluster.take_starts(), "migrate on a");
}

#[test]
fn a_hotfix_without_jobs_is_deployed_while_the_data_node_is_down() {
    let mut cluster = running(shop(1));
    cluster.node("b").power_off();
    cluster.wait(30);
    assert_eq!(
        cluster.deploy(shop(2).marked(json!({"skip_jobs": true}))),
        Deployed
    );
    let job = &cluster.status.jobs["migrate"];
    assert_eq!((job.state, &*job.version), (ApplicationJobState::Skipped, "v2"));
    assert!(job.since > Some(cluster.input.now - Duration::from_secs(300)));
}

#[test]
fn a_variable_set_is_stored_once_and_only_its_values_decide_whether_a_job_runs() {
    let mut cluster = running(shop(1).with("migrate", json!({"environ": {"A": "one"}})));
    let records = stored::load(&cluster.output().schedule).1;
    assert_eq!(
        json!(records)["succeeded"]["migrate"],
        r#"{"environ":{"A":"one"},"image":"migrate.1"}"#
    );
    let sets = json!({"variable_sets": {
        "a": {"field": "environ", "values": {"A": "one"}},
        "b": {"field": "secret_variables", "values": {"B": "v2:shared"}},
        "unused": {"field": "secrets", "values": {"C": "v2:unused"}},
    }});
    let release = shop(1).marked(sets).with("web", json!({"variable_sets": ["b"]}));
    cluster.deploy(release.clone().with("migrate", json!({"variable_sets": ["a"]})));
    assert_eq!(
        json!(cluster.output().schedule)
            .to_string()
            .matches("v2:")
            .count(),
        1
    );
    assert_eq!(cluster.job_state("migrate"), ApplicationJobState::Skipped);
    cluster.deploy(release.with("migrate", json!({"variable_sets": ["a", "b"]})));
    assert_eq!(cluster.job_state("migrate"), ApplicationJobState::Done);
    cluster.input.uploaded.clear();
    cluster.wait(2);
    let variables = cluster.output().schedule.variables.as_ref().unwrap();
    assert_eq!(Vec::from_iter(variables.variable_sets.keys()), ["a", "b"]);
}

#[test]
fn a_step_runs_again_with_its_service_and_with_the_other_steps() {
    let step = |image| json!({"kind": "job", "image": image, "prepares": "web"});
    let mut release = shop(1)
        .with("first", step("first.1"))
        .with("second", step("second.1"));
    let mut cluster = running(release.clone());
    for (name, change, expected) in [
        (
            "db",
            json!({"environ": {"A": "one"}}),
            ApplicationJobState::Skipped,
        ),
        ("first", step("first.2"), ApplicationJobState::Done),
        ("web", json!({"image": "web.2"}), ApplicationJobState::Done),
        ("web", json!({"recreation": "1"}), ApplicationJobState::Done),
        ("web", json!({"recreation": null}), ApplicationJobState::Skipped),
    ] {
        release = release.with(name, change.clone());
        cluster.deploy(release.clone());
        assert_eq!(cluster.job_state("second"), expected, "{name} {change}");
    }
}

#[test]
fn a_service_restarts_once_after_its_step_has_changed() {
    let release = |image| shop(1).with("step", json!({"kind": "job", "image": image, "prepares": "web"}));
    let mut cluster = running(release("step.1"));
    cluster.take_starts();
    for is_changed in [true, false] {
        assert_eq!(cluster.deploy(release("step.2")), Deployed);
        let starts = cluster.take_starts();
        assert_eq!(starts.contains("web"), is_changed, "{starts}");
    }
}

#[test]
fn a_stopped_service_keeps_its_address_and_starts_before_the_next_migration() {
    let mut cluster = running(shop(1));
    let hosts = cluster.hosts_file();
    cluster.deploy(shop(1).marked(json!({"restart_of": "v1", "stopped_services": ["db"]})));
    assert_eq!(cluster.hosts_file(), hosts);
    assert_eq!(
        cluster.entry_names("b"),
        ["dump", "report", "report-scheduled", "web"]
    );
    assert_eq!(cluster.take_starts(), "");
    assert_eq!(cluster.deploy(shop(2)), Deployed);
    assert_contains(cluster.take_starts(), "db on b, migrate on a");
}

fn with_setup_step(release: TestRelease, name: &str, image: &str) -> TestRelease {
    release
        .with(
            name,
            json!({"kind": "job", "is_setup": true, "image": image, "after": ["db"]}),
        )
        .with("migrate", json!({"after": [name]}))
}

#[test]
fn a_setup_step_runs_once_and_only_before_the_first_rollout() {
    let mut cluster = SimulatedCluster::new();
    assert_eq!(
        cluster.deploy(with_setup_step(shop("fails"), "init", "setup.1")),
        JobFailed
    );
    assert_eq!(cluster.job_state("init"), ApplicationJobState::Done);
    for (name, image) in [("init", "setup.2"), ("renamed", "setup.3")] {
        assert_eq!(
            cluster.deploy(with_setup_step(shop(image), name, image)),
            Deployed
        );
        assert_eq!(cluster.job_state(name), ApplicationJobState::Skipped);
        assert_eq!(cluster.job_state("migrate"), ApplicationJobState::Done);
    }
}

#[test]
fn a_setup_step_does_not_run_on_a_restored_backup() {
    let mut cluster = SimulatedCluster::new();
    cluster.wait(3);
    cluster.begin(
        verwalter_model::application::data::DataOperationKind::Restore,
        "b",
    );
    cluster.wait(8);
    assert_eq!(
        cluster.deploy(with_setup_step(shop(1), "init", "setup")),
        Deployed
    );
    assert_eq!(cluster.job_state("init"), ApplicationJobState::Skipped);
}

#[test]
fn a_service_starts_early_only_on_a_node_with_the_new_images() {
    let mut cluster = running(shop(1));
    cluster.crash("db.1");
    cluster.wait(2);
    cluster.transfer("db.2", [1.0, 0.5, 1.0]);
    cluster.upload(shop(2).image("db", "db.2"));
    cluster.wait(5);
    assert_eq!(cluster.images("db"), "b=db.1");
}

#[test]
fn a_job_counts_as_started_only_after_its_node_has_reported_it() {
    let mut cluster = running(shop(1));
    cluster.conditions.job_steps = 5;
    cluster.upload(shop(2));
    cluster.wait_for_start("migrate on a");
    assert!(!cluster.status.jobs["migrate"].has_started);
    cluster.wait(2);
    assert!(cluster.status.jobs["migrate"].has_started);
}
