use verwalter_model::distribution::messages::ActiveAppVersionHealth;
use verwalter_model::schedule::rollout::RolloutSummary;
use verwalter_model::testing::sample_manifest;

use super::*;

const fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
}

fn new_monitor(timeout: Duration) -> RolloutMonitor {
    RolloutMonitor::new(&sample_manifest("v2"), timeout, at(0))
}

/// Returns a rollout status in which the nodes alpha and beta have the complete image. Each node runs its
/// entry of `versions`, as scheduled.
fn status_with(versions: [&str; 2]) -> ReleaseRolloutStatus {
    let node = |version: &str| NodeRolloutStatus {
        image_fraction: 1.0,
        error: None,
        scheduled: Some(version.into()),
        active_version: Some(ActiveAppVersionHealth {
            version: version.into(),
            state: RoleHealthLevel::Running,
            ..ActiveAppVersionHealth::default()
        }),
        ..NodeRolloutStatus::default()
    };
    let nodes = ["alpha", "beta"]
        .map(String::from)
        .into_iter()
        .zip(versions.map(node));
    ReleaseRolloutStatus {
        nodes: nodes.collect(),
        ..ReleaseRolloutStatus::default()
    }
}

fn rollout(from: &str, to: &str) -> Option<RolloutSummary> {
    Some(RolloutSummary {
        from: from.into(),
        to: to.into(),
        ..RolloutSummary::default()
    })
}

fn set_state(status: &mut ReleaseRolloutStatus, name: &str, state: RoleHealthLevel) {
    status
        .nodes
        .get_mut(name)
        .unwrap()
        .active_version
        .as_mut()
        .unwrap()
        .state = state;
}

#[test]
fn rollout_succeeds_after_all_nodes_stay_ready() {
    let mut monitor = new_monitor(Duration::from_secs(900));
    let (lines, code) = monitor.step(&status_with(["v2", "v1"]), at(0));
    assert_eq!(
        (&lines[1..], code),
        (&["v2 is running on alpha".to_string()][..], None)
    );
    // Long pauses during a rollout are not a failure.
    assert_eq!(
        monitor.step(&status_with(["v2", "v1"]), at(300_000)),
        (vec![], None)
    );
    let mut all = status_with(["v2", "v2"]);
    assert_eq!(monitor.step(&all, at(301_000)).1, None);
    set_state(&mut all, "beta", RoleHealthLevel::Starting);
    assert_eq!(monitor.step(&all, at(305_000)).1, None);
    set_state(&mut all, "beta", RoleHealthLevel::Running);
    assert_eq!(monitor.step(&all, at(307_000)).1, None);
    all.rollout = rollout("v1", "v2");
    assert_eq!(monitor.step(&all, at(313_000)).1, None);
    all.rollout = rollout("v2", "v2");
    assert_eq!(
        monitor.step(&all, at(314_000)),
        (
            vec!["shop v2 is running on 2 of 2 nodes after 5m14s".into()],
            Some(0)
        )
    );
}

#[test]
fn success_waits_until_new_instances_have_stayed_up() {
    let mut observed = status_with(["v2", "v2"]);
    let beta = observed.nodes.get_mut("beta").unwrap();
    beta.active_version.as_mut().unwrap().is_observed = true;
    let mut patient = new_monitor(Duration::from_secs(900));
    assert_eq!(patient.step(&observed, at(0)).1, None);
    assert_eq!(patient.step(&observed, at(19_000)).1, None);
    assert_eq!(patient.step(&status_with(["v2", "v2"]), at(20_000)).1, Some(0));
    let mut hurried = new_monitor(Duration::from_secs(10));
    assert_eq!(hurried.step(&observed, at(0)).1, None);
    assert_eq!(hurried.step(&observed, at(10_000)).1, Some(0));
}

#[test]
fn only_a_new_oom_kill_is_reported_and_only_once() {
    let mut monitor = new_monitor(Duration::from_secs(900));
    let mut status = status_with(["v2", "v1"]);
    status.application = Some(Default::default());
    let warnings = [1, 1, 2, 3].map(|kills| {
        let beta = status.nodes.get_mut("beta").unwrap();
        beta.active_version.as_mut().unwrap().oom_kills = [("web".into(), kills)].into();
        monitor
            .step(&status, at(0))
            .0
            .concat()
            .contains("web ran out of memory (OOM) on beta")
    });
    assert_eq!(warnings, [false, false, true, false]);
}

#[test]
fn version_name_with_different_content_is_not_a_success() {
    let mut other = status_with(["v2", "v2"]);
    other.content = Some("other".into());
    let (lines, code) = new_monitor(Duration::ZERO).step(&other, at(0));
    assert!(code == Some(EXIT_UNFINISHED) && lines[0].contains("same version name"));
    other.content = Some(sample_manifest("v2").content_digest());
    assert_eq!(new_monitor(Duration::ZERO).step(&other, at(0)).1, Some(0));
}

#[test]
fn outranked_version_is_reported_within_seconds() {
    for (active, expected) in [("v10", Some(EXIT_UNFINISHED)), ("v1", None)] {
        let (mut follower, course) = (
            new_monitor(Duration::from_secs(900)),
            status_with([active, active]),
        );
        assert_eq!(follower.step(&course, at(0)).1, None);
        assert_eq!(follower.step(&course, at(10_000)).1, expected, "{active}");
    }
}

#[test]
fn rollback_is_reported_once_previous_version_runs() {
    let mut monitor = new_monitor(Duration::from_secs(900));
    let mut tried = status_with(["v2", "v1"]);
    set_state(
        &mut tried,
        "alpha",
        RoleHealthLevel::Failing(vec!["web crashes".into(), "no such option".into()]),
    );
    assert!(
        monitor
            .step(&tried, at(0))
            .0
            .contains(&"v2 failed on alpha".into())
    );
    // A later report without the log lines does not replace the first one.
    set_state(
        &mut tried,
        "alpha",
        RoleHealthLevel::Failing(vec!["web crashes".into()]),
    );
    assert_eq!(monitor.step(&tried, at(5_000)).1, None);
    let mut rolled_back = status_with(["v1", "v1"]);
    set_state(&mut rolled_back, "alpha", RoleHealthLevel::Starting);
    assert_eq!(monitor.step(&rolled_back, at(11_000)).1, None);
    let (lines, code) = monitor.step(&status_with(["v1", "v1"]), at(12_000));
    let expected = [
        "alpha: web crashes",
        "  | no such option",
        "shop v2 was rolled back to v1, which is running on 2 of 2 nodes",
    ];
    assert_eq!(
        (lines, code),
        (expected.map(String::from).to_vec(), Some(EXIT_ROLLED_BACK))
    );
}

#[test]
fn previously_rolled_back_version_suggests_retry() {
    let mut rolled_back = status_with(["v1", "v1"]);
    assert_eq!(
        new_monitor(Duration::from_secs(900)).step(&rolled_back, at(0)).1,
        None,
        "it has not begun"
    );
    rolled_back.rollout = Some(RolloutSummary {
        failed: Some("v2".into()),
        failure_reason: Some("it crashes".into()),
        ..rollout("v1", "v1").unwrap()
    });
    let (lines, code) = new_monitor(Duration::from_secs(900)).step(&rolled_back, at(0));
    assert!(
        code == Some(EXIT_ROLLED_BACK) && lines[1].ends_with("`verwalter retry shop`"),
        "{lines:?}"
    );
}

#[test]
fn a_newer_version_ends_the_wait() {
    let mut later = status_with(["v3", "v1"]);
    later.newer_versions.insert("v3".into());
    let (lines, code) = new_monitor(Duration::from_secs(900)).step(&later, at(0));
    assert!(
        code == Some(EXIT_UNFINISHED) && lines[1].contains("was superseded by v3"),
        "{lines:?}"
    );
}

#[test]
fn persistent_problem_is_reported_after_a_minute() {
    let mut full = status_with(["v2", "v1"]);
    let beta = full.nodes.get_mut("beta").unwrap();
    (beta.image_fraction, beta.error) = (0.0, Some("no room: 5 MB are needed".into()));
    let mut unused = ReleaseRolloutStatus::default();
    unused.nodes.insert(
        "alpha".into(),
        NodeRolloutStatus {
            image_fraction: 1.0,
            ..NodeRolloutStatus::default()
        },
    );
    let mut partitioned = status_with(["v1", "v1"]);
    partitioned.no_leader_reason = Some("no quorum".into());
    for (status, expected) in [
        (full, "beta has received 0 %: no room: 5 MB"),
        (unused, "no role uses the image"),
        (partitioned, "is waiting: no quorum"),
    ] {
        let mut monitor = new_monitor(Duration::from_secs(900));
        assert_eq!(
            (
                monitor.step(&status, at(0)).1,
                monitor.step(&status, at(59_000)).1
            ),
            (None, None)
        );
        let (lines, code) = monitor.step(&status, at(60_000));
        assert!(
            code == Some(EXIT_UNFINISHED) && lines.iter().any(|line| line.contains(expected)),
            "{lines:?}"
        );
    }
}

#[test]
fn zero_wait_ends_when_second_node_has_image() {
    let mut two = status_with(["v1", "v1"]);
    two.nodes.insert("gamma".into(), NodeRolloutStatus::default());
    assert_eq!(new_monitor(Duration::ZERO).step(&two, at(0)).1, Some(0));
    two.nodes.get_mut("beta").unwrap().image_fraction = 0.9;
    assert_eq!(new_monitor(Duration::ZERO).step(&two, at(0)).1, None);
}

fn application_status(version: &str, application: serde_json::Value) -> ReleaseRolloutStatus {
    ReleaseRolloutStatus {
        rollout: rollout(version, version),
        application: serde_json::from_value(application).unwrap(),
        domains: vec!["shop.example.com".into()],
        ..status_with([version; 2])
    }
}

#[test]
fn a_long_job_is_not_a_stall_and_its_failure_ends_the_deployment() {
    let with_job = |state: &str| {
        let job = serde_json::json!({"version": "v2", "node": "beta", "state": state, "exit_code": 3});
        let result = (state == "failed").then(|| ("v2", serde_json::json!({"result": "job failed"})));
        application_status(
            "v1",
            serde_json::json!({"jobs": {"migrate": job}, "results": serde_json::Value::from_iter(result), "problems": [{"severity": "error", "message": "x"}]}),
        )
    };
    let mut monitor = new_monitor(Duration::from_secs(900));
    monitor.step(&with_job("running"), at(0));
    assert_eq!(
        monitor.phase_events,
        [PhaseEvent::Begin("job migrate is running on beta".into())]
    );
    assert_eq!(monitor.step(&with_job("running"), at(300_000)), (vec![], None));
    let line = "shop v2 was not deployed: job migrate failed with exit code 3 on beta; v1 is still running";
    let (lines, code) = monitor.step(&with_job("failed"), at(301_000));
    assert!(lines[0].starts_with("Next, fix the cause"), "{lines:?}");
    assert_eq!((&lines[1..], code), (&[line.to_owned()][..], Some(10)));
}

fn deployed_status(problems: serde_json::Value) -> ReleaseRolloutStatus {
    let newest = serde_json::json!({"version": "v2", "phase": "deployed"});
    application_status("v2", serde_json::json!({"newest": newest, "problems": problems}))
}

#[test]
fn a_node_whose_proxy_stays_down_fails_the_deployment() {
    let mut status = deployed_status(serde_json::json!([]));
    let (name, node) = status.nodes.iter_mut().next().unwrap();
    node.proxy_error = Some("Caddy is not running".into());
    let expected = format!("error: HTTPS is unavailable on {name}: Caddy is not running");
    let mut monitor = new_monitor(Duration::from_secs(900));
    for millis in [0, 5000] {
        assert_eq!(monitor.step(&status, at(millis)).1, None);
    }
    let (lines, code) = monitor.step(&status, at(15_000));
    assert_eq!((&lines[0], code), (&expected, Some(11)));
}

#[test]
fn a_url_without_a_certificate_is_not_announced() {
    let mut status = deployed_status(serde_json::json!([]));
    let node = status.nodes.values_mut().next().unwrap();
    node.unverified_domains.insert("shop.example.com".into());
    let mut monitor = new_monitor(Duration::from_secs(900));
    for millis in [0, 5000] {
        assert_eq!(monitor.step(&status, at(millis)).1, None);
    }
    let (lines, code) = monitor.step(&status, at(15_000));
    assert!(lines[0].starts_with("warning: https://shop.example.com does not work yet"));
    assert_eq!((&*lines[1], code), ("shop v2 is running", Some(0)));
}

/// Returns the last lines and the exit code of a complete rollout during which the scheduler reports `problem`.
fn outcome_with_problem(severity: &str, problem: &str) -> (Vec<String>, Option<i32>) {
    let status = deployed_status(serde_json::json!([{"severity": severity, "message": problem}]));
    let mut monitor = new_monitor(Duration::from_secs(900));
    let (lines, _) = monitor.step(&status, at(0));
    assert!(lines.contains(&format!("warning: {problem}")), "{lines:?}");
    monitor.step(&status, at(5000))
}

#[test]
fn only_the_severity_decides_whether_a_problem_fails_the_deployment() {
    let problem = "db: its data node gamma is unreachable";
    let last = "shop v2 was rolled out, but is not fully available; fix the errors above";
    let lines = vec![format!("error: {problem}"), last.into()];
    assert_eq!(outcome_with_problem("error", problem), (lines, Some(11)));
    let line = "shop v2 is running: https://shop.example.com";
    assert_eq!(
        outcome_with_problem("warning", problem),
        (vec![line.into()], Some(0))
    );
}

#[test]
fn a_shorter_error_replaces_the_crash_of_the_previous_release() {
    let known = ["web crashes: exit code 1, 5 restarts", "old", "trace"].map(String::from);
    for (new, is_copy) in [
        (["web crashes: exit code 1, 6 restarts", "trace"], true),
        (["web crashes: exit code 1, 3 restarts", "new"], false),
        (["web crashes: cannot start, 3 restarts", "trace"], false),
    ] {
        assert_eq!(is_truncated_copy(&new.map(String::from), &known), is_copy);
    }
}

#[test]
fn the_scheduler_decides_when_a_release_is_stable() {
    let in_phase = |phase: &str| {
        let jobs = serde_json::json!({"migrate": {"version": "v2", "node": "beta", "state": "done"}});
        application_status(
            "v2",
            serde_json::json!({"newest": {"version": "v2", "phase": phase}, "jobs": jobs}),
        )
    };
    let mut monitor = new_monitor(Duration::from_secs(900));
    for millis in [0, 20_000] {
        assert_eq!(monitor.step(&in_phase("stabilizing"), at(millis)).1, None);
    }
    let (lines, code) = new_monitor(Duration::from_secs(900)).step(&in_phase("deployed"), at(0));
    assert_eq!(code, Some(0));
    assert!(!lines.concat().contains("migrate"), "{lines:?}");
}

#[test]
fn a_deployment_without_changes_waits_for_an_outdated_error_to_clear() {
    let newest = serde_json::json!({"version": "v2", "phase": "deployed"});
    let problem = serde_json::json!({"severity": "error", "message": "beta cannot serve HTTPS"});
    let broken = application_status("v2", serde_json::json!({"newest": newest, "problems": [problem]}));
    let repaired = application_status("v2", serde_json::json!({"newest": newest}));
    for (later, code) in [(&repaired, 0), (&broken, EXIT_UNFINISHED)] {
        let mut monitor = new_monitor(Duration::from_secs(900));
        assert_eq!(monitor.step(&broken, at(0)).1, None);
        assert_eq!(monitor.step(later, at(5000)).1, Some(code));
    }
}

/// Returns the status in which the leader reports v2 in `phase`, with the health of its only service.
fn judged_status(phase: &str, web: serde_json::Value) -> ReleaseRolloutStatus {
    let newest = serde_json::json!({"version": "v2", "phase": phase});
    application_status(
        "v2",
        serde_json::json!({"state": "deploying", "newest": newest, "services": {"web": web}}),
    )
}

fn set_failure(status: &mut ReleaseRolloutStatus, reason: &str) {
    let rollout = status.rollout.as_mut().unwrap();
    (rollout.failed, rollout.failure_reason) = (Some("v2".into()), Some(reason.into()));
}

#[test]
fn the_client_waits_for_the_verdict_on_a_crashing_release_and_then_exits_at_once() {
    let mut monitor = new_monitor(Duration::from_secs(900));
    let mut status = judged_status(
        "stabilizing",
        serde_json::json!({"state": "failing", "failing": 1}),
    );
    set_state(
        &mut status,
        "alpha",
        RoleHealthLevel::Failing(vec!["web crashes".into(), "no such option".into()]),
    );
    for (millis, has_output) in [(0, false), (15_000, true), (120_000, false)] {
        let (lines, code) = monitor.step(&status, at(millis));
        assert_eq!(
            (lines.contains(&"  | no such option".into()), code),
            (has_output, None)
        );
    }
    set_failure(&mut status, "web is in a crash loop on alpha");
    let results =
        serde_json::json!({"v2": {"result": "unstable", "reason": "web is in a crash loop on alpha"}});
    status.application.as_mut().unwrap().results = serde_json::from_value(results).unwrap();
    let expected = [
        "alpha: web crashes",
        "  | no such option",
        "v2 is unstable: web is in a crash loop on alpha",
        "shop v2 is failing and was not rolled back; fix the error above and deploy again",
    ];
    assert_eq!(
        monitor.step(&status, at(120_001)),
        (expected.map(String::from).to_vec(), Some(EXIT_UNFINISHED))
    );

    status.application.as_mut().unwrap().may_roll_back = true;
    let (lines, _) = monitor.step(&status, at(120_002));
    assert!(
        lines
            .last()
            .unwrap()
            .starts_with("shop v2 is failing, and may still be rolled back")
    );
}

#[test]
fn a_failing_service_fails_a_deployed_release_but_failing_requests_only_warn() {
    for (ready, has_failing_requests, code, line) in [
        (
            0,
            false,
            EXIT_UNFINISHED,
            "error: web is failing: 0 of 2 instances are ready",
        ),
        (
            2,
            true,
            0,
            "warning: requests to web were failing before this release; `vagga logs --on shop @requests` shows whether they still do",
        ),
    ] {
        let web = serde_json::json!({"state": "failing", "expected": 2, "ready": ready, "has_failing_requests": has_failing_requests});
        let (lines, actual) =
            new_monitor(Duration::from_secs(900)).step(&judged_status("deployed", web), at(0));
        assert_eq!((&*lines[lines.len() - 2], actual), (line, Some(code)));
    }
}

#[test]
fn the_reason_for_a_rollback_is_printed_with_or_without_a_failing_instance() {
    for state in [
        RoleHealthLevel::Running,
        RoleHealthLevel::Failing(vec!["worker crashes".into()]),
    ] {
        let mut monitor = new_monitor(Duration::from_secs(900));
        let mut tried = judged_status("stabilizing", serde_json::json!({}));
        set_state(&mut tried, "alpha", state);
        monitor.step(&tried, at(0));
        let mut rolled_back = application_status("v1", serde_json::json!({"state": "release_failed"}));
        set_failure(&mut rolled_back, "100% of the requests fail, 0% before");
        let (lines, code) = monitor.step(&rolled_back, at(1000));
        assert_eq!(code, Some(EXIT_ROLLED_BACK));
        assert!(
            lines[lines.len() - 3].starts_with("v2 was rolled back: 100% of the requests fail"),
            "{lines:?}"
        );
    }
}

#[test]
fn a_long_wait_names_its_check_and_so_does_the_rollback() {
    let mut monitor = new_monitor(Duration::from_secs(900));
    let mut status = judged_status("rolling_out", serde_json::json!({}));
    let beta = status
        .nodes
        .get_mut("beta")
        .unwrap()
        .active_version
        .as_mut()
        .unwrap();
    beta.pending_checks
        .insert("web".into(), "listens on 127.0.0.1:8000 only".into());
    let reminders = (0..=45).filter_map(|second| {
        monitor.step(&status, at(second * 1000));
        monitor.waits.take_reminder(at(second * 1000))
    });
    let line = |elapsed| format!("waiting for web on beta ({elapsed}): listens on 127.0.0.1:8000 only");
    assert_eq!(Vec::from_iter(reminders), [line("10s"), line("40s")]);
    assert_eq!(monitor.waits.live_line(at(46_000)), Some(line("46s")));

    let mut rolled_back = application_status("v1", serde_json::json!({}));
    set_failure(&mut rolled_back, "it made no progress");
    let (lines, _) = monitor.step(&rolled_back, at(47_000));
    assert_eq!(lines[0], "beta: web is not ready; listens on 127.0.0.1:8000 only");
}

/// Returns the lines after 15 seconds in which `web` fails its check on a node that has `version`.
fn lines_of_slow_start(version: &str, application: serde_json::Value) -> Vec<String> {
    let mut monitor = new_monitor(Duration::from_secs(900));
    monitor.dependencies.insert("web".into());
    let mut status = application_status(version, application);
    let beta = status
        .nodes
        .get_mut("beta")
        .unwrap()
        .active_version
        .as_mut()
        .unwrap();
    beta.pending_checks
        .insert("web".into(), "nothing listens on port 8000".into());
    monitor.step(&status, at(0));
    assert!(monitor.slow_services(&status, at(14_000)).is_empty());
    monitor.step(&status, at(15_000)).0
}

#[test]
fn a_slow_dependency_of_a_first_release_and_a_slow_restored_release_show_their_output() {
    let first = serde_json::json!({"preparing": "v2", "newest": {"version": "v2", "phase": "preparing"}});
    assert_eq!(
        lines_of_slow_start("", first),
        ["web is still starting; to give up, run `vagga cancel --on shop`"]
    );
    let restored = serde_json::json!({"rolling_back": "v2", "services": {"web": {"starting_secs": 600}}});
    assert_eq!(
        lines_of_slow_start("v1", restored),
        ["web of the previous release is still starting"]
    );
}

#[test]
fn a_restored_release_that_crashes_shows_its_output() {
    let mut status = application_status(
        "v1",
        serde_json::json!({"results": {"v1": {"result": "unstable"}}}),
    );
    set_failure(&mut status, "web is in a crash loop on alpha");
    set_state(
        &mut status,
        "alpha",
        RoleHealthLevel::Failing(vec!["web crashes".into(), "unknown revision".into()]),
    );
    let (lines, code) = new_monitor(Duration::from_secs(900)).step(&status, at(0));
    let output = "The previous release, v1, fails like this:\nalpha: web crashes\n  | unknown revision";
    assert!(lines.join("\n").contains(output), "{lines:?}");
    assert_eq!(code, Some(EXIT_UNFINISHED));
}

#[test]
fn a_rollback_does_not_print_the_advice_to_roll_back() {
    let reason = "web crashes. To return to the previous release anyway, run `vagga rollback --on shop`";
    let status = serde_json::json!({
        "results": {"v1": {"result": "unstable", "reason": reason}},
        "problems": [{"severity": "warning", "message": format!("v1 is unstable: {reason}")}],
    });
    let status = serde_json::from_value(status).unwrap();
    for is_rollback in [false, true] {
        let mut monitor = new_monitor(Duration::from_secs(900));
        monitor.is_rollback = is_rollback;
        assert_eq!(monitor.application_messages(&status).is_empty(), is_rollback);
    }
}

#[test]
fn a_wait_without_a_check_shows_the_subject_from_the_leader() {
    let newest = serde_json::json!({"version": "v2", "phase": "stabilizing", "waiting_for": "the requests to stop failing"});
    let mut monitor = new_monitor(Duration::from_secs(900));
    monitor.step(
        &application_status("v2", serde_json::json!({ "newest": newest })),
        at(0),
    );
    assert_eq!(monitor.waits.live_line(at(500)), None);
    assert_eq!(
        monitor.waits.live_line(at(3000)).unwrap(),
        "waiting for the requests to stop failing (3s)"
    );
}
