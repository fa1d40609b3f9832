//! Unit tests for individual rules of the lifecycle state machine.

use super::live::KILL_GRACE_PERIOD;
use super::*;

const NORMAL: ContainerExitDetails = ContainerExitDetails {
    normal: true,
    ..FAILURE
};
const FAILURE: ContainerExitDetails = ContainerExitDetails::FAILURE;

pub(super) const fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
}

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn instance(name: &str, json: &str) -> DesiredContainerInstance {
    DesiredContainerInstance {
        name: name.into(),
        json: json.into(),
        image: None,
        restart_timeout: Duration::from_secs(2),
        backoff: None,
        reports_readiness: false,
        lacks_readiness_check: false,
        ports: Vec::new(),
        address: None,
        directories: Some(Vec::new()),
        ..DesiredContainerInstance::default()
    }
}

pub(super) fn entry(json: &str, count: u32) -> DesiredDaemonConfig {
    let instances = (0..count)
        .map(|n| instance(&format!("app/web.{n}"), json))
        .collect();
    DesiredDaemonConfig {
        instances,
        ..DesiredDaemonConfig::default()
    }
}

pub(super) fn config_with(entry: Option<ConfigReadResult<DesiredDaemonConfig>>) -> SandboxConfigReadResults {
    let entries = entry
        .into_iter()
        .map(|entry| ("web".to_string(), entry))
        .collect();
    ConfigReadResult::Good([("app".to_string(), ConfigReadResult::Good(entries))].into())
}

/// Builds a container of the service `app/web` that was already running when the supervisor started.
pub(super) fn discovered_container(index: u32, json: &str) -> DiscoveredContainer {
    DiscoveredContainer {
        name: format!("app/web.{index}"),
        pid: 5,
        json: json.into(),
        image: None,
        started: None,
        counts: RestartCounts::default(),
        ready: Some(true),
        claims: None,
    }
}

/// Formats `actions` as short strings for assertions.
pub(super) fn action_strings(actions: &[ContainerSupervisorAction]) -> Vec<String> {
    let describe = |action: &ContainerSupervisorAction| match action {
        ContainerSupervisorAction::Start(instance) => format!("start {} {}", instance.name, instance.json),
        ContainerSupervisorAction::Stop(name) => format!("stop {name}"),
        ContainerSupervisorAction::Kill(name) => format!("kill {name}"),
        ContainerSupervisorAction::RestartUnhealthy(name) => format!("restart {name}"),
        ContainerSupervisorAction::Clean { name, permanently } => {
            format!("clean {name}{}", if *permanently { " for good" } else { "" })
        }
        ContainerSupervisorAction::Wait {
            instance,
            blocker: behind,
        } => format!("wait {} for {}", instance.name, behind.name),
        ContainerSupervisorAction::Finish => "finish".into(),
    };
    actions.iter().map(describe).collect()
}

/// Builds a state machine in which all instances of `desired` are running and ready, with PIDs starting at 1.
pub(super) fn running_lifecycle(desired: DesiredDaemonConfig) -> ContainerSupervisionStateMachine {
    let mut lifecycle = ContainerSupervisionStateMachine::default();
    let names: Vec<String> = desired.instances.iter().map(|i| i.name.clone()).collect();
    lifecycle.configure(&config_with(Some(ConfigReadResult::Good(desired))), at(0));
    for (name, pid) in names.iter().zip(1..) {
        lifecycle.handle(name, ContainerLifecycleEvent::Started(pid), at(0));
        lifecycle.handle(name, ContainerLifecycleEvent::Ready(true), at(0));
    }
    lifecycle
}

#[test]
fn crash_loop_starts_once_per_restart_timeout() {
    let mut lifecycle = running_lifecycle(entry("a", 1));
    assert_eq!(
        action_strings(&lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(FAILURE), at(10))),
        ["clean app/web.0"]
    );
    assert_eq!(
        (lifecycle.deadline(), lifecycle.delayed_start_count()),
        (Some(at(2000)), 1)
    );
    assert!(lifecycle.tick(at(1999)).is_empty());
    assert_eq!(action_strings(&lifecycle.tick(at(2000))), ["start app/web.0 a"]);
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(7), at(2100));
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(FAILURE), at(2200));
    assert_eq!(
        lifecycle.deadline(),
        Some(at(4000)),
        "counted from the start, not from the end"
    );
    assert_eq!(
        (
            lifecycle.counters.total.failures,
            lifecycle.counters.total.started
        ),
        (2, 2)
    );
}

#[test]
fn replaces_container_when_image_name_resolves_to_new_image() {
    let config_with_image = |inode: u64| {
        let mut entry = entry("a", 1);
        entry.instances[0].image = Some((inode, 0));
        config_with(Some(ConfigReadResult::Good(entry)))
    };
    let mut lifecycle = ContainerSupervisionStateMachine::default();
    lifecycle.configure(&config_with_image(1), at(0));
    lifecycle.record_image("app/web.0", Some((1, 0)));
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(5), at(0));
    assert_eq!(
        action_strings(&lifecycle.configure(&config_with_image(1), at(1))),
        [""; 0]
    );
    assert_eq!(
        action_strings(&lifecycle.configure(&config_with_image(2), at(2))),
        ["stop app/web.0"]
    );
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(NORMAL), at(3));
    // The image symlink changed again without a reload. The container with the newest image must keep
    // running.
    lifecycle.record_image("app/web.0", Some((3, 0)));
    assert_eq!(
        action_strings(&lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(6), at(4))),
        [""; 0]
    );
    assert_eq!(
        action_strings(&lifecycle.configure(&config_with_image(3), at(5))),
        [""; 0]
    );
    // While a container was starting from the old image, the image's symlink was changed and the
    // configuration was reloaded.
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(NORMAL), at(9000));
    lifecycle.configure(&config_with_image(4), at(9001));
    lifecycle.record_image("app/web.0", Some((3, 0)));
    assert_eq!(lifecycle.preview()["app/web.0"], ContainerReloadAction::Replace);
    // The image of a container that was adopted without a record is unknown.
    let mut lifecycle = ContainerSupervisionStateMachine::default();
    lifecycle.adopt(discovered_container(0, "a"), at(0));
    assert_eq!(
        action_strings(&lifecycle.configure(&config_with_image(1), at(1))),
        [""; 0]
    );
}

#[test]
fn restart_delay_survives_reload_and_exec() {
    let mut lifecycle = running_lifecycle(entry("a", 1));
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(FAILURE), at(10));
    let text = serde_json::to_string(&lifecycle).unwrap();
    let mut lifecycle: ContainerSupervisionStateMachine = serde_json::from_str(&text).unwrap();
    assert!(
        lifecycle
            .configure(&config_with(Some(ConfigReadResult::Good(entry("a", 1)))), at(20))
            .is_empty()
    );
    assert_eq!(lifecycle.deadline(), Some(at(2000)));
    let actions = lifecycle.configure(&config_with(Some(ConfigReadResult::Good(entry("b", 1)))), at(30));
    assert_eq!(
        action_strings(&actions),
        ["start app/web.0 b"],
        "an upgrade does not wait"
    );
}

#[test]
fn invalid_config_keeps_last_good_and_only_removal_stops_containers() {
    let broken = || ConfigReadResult::Broken("typo".to_string());
    let invalid_configs = [
        broken(),
        ConfigReadResult::Good([("app".to_string(), ConfigReadResult::Broken("typo".into()))].into()),
        config_with(Some(ConfigReadResult::Broken("typo".into()))),
    ];
    for readings in invalid_configs {
        let mut lifecycle = running_lifecycle(entry("a", 1));
        assert!(lifecycle.configure(&readings, at(5)).is_empty(), "{readings:?}");
        let actions = lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(NORMAL), at(9000));
        assert_eq!(action_strings(&actions), ["clean app/web.0", "start app/web.0 a"]);
    }
    for readings in [config_with(None), ConfigReadResult::Good([].into())] {
        let mut lifecycle = running_lifecycle(entry("a", 1));
        assert_eq!(
            action_strings(&lifecycle.configure(&readings, at(5))),
            ["stop app/web.0"]
        );
        lifecycle.record_stop_request("app/web.0", ms(1000), at(5));
        assert!(lifecycle.configure(&readings, at(6)).is_empty(), "told once");
        let actions = lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(NORMAL), at(7));
        assert_eq!(action_strings(&actions), ["clean app/web.0 for good"]);
        assert_eq!(lifecycle.alive().count(), 0);
    }
}

#[test]
fn adopted_container_without_valid_config_keeps_running() {
    let mut lifecycle = ContainerSupervisionStateMachine::default();
    assert!(lifecycle.adopt(discovered_container(0, "a"), at(100)));
    assert!(
        !lifecycle.adopt(discovered_container(0, "b"), at(100)),
        "a name is adopted once"
    );
    assert!(
        lifecycle
            .configure(&ConfigReadResult::Broken("typo".into()), at(100))
            .is_empty()
    );
    assert_eq!(
        action_strings(
            &lifecycle.configure(&config_with(Some(ConfigReadResult::Good(entry("b", 1)))), at(200))
        ),
        ["stop app/web.0"]
    );
    let actions = lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(NORMAL), at(201));
    assert_eq!(
        action_strings(&actions),
        ["clean app/web.0", "start app/web.0 b"],
        "not throttled"
    );
}

#[test]
fn rollout_continues_once_adopted_container_is_ready() {
    for (ready, next) in [
        (Some(true), vec!["stop app/web.1"]),
        (None, vec![]),
        (Some(false), vec![]),
    ] {
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        let new = DiscoveredContainer {
            ready,
            ..discovered_container(0, "b")
        };
        for found in [new, discovered_container(1, "a"), discovered_container(2, "a")] {
            assert!(lifecycle.adopt(found, at(1)));
        }
        let rolling = DesiredDaemonConfig {
            max_unavailable: Some(1),
            ..entry("b", 3)
        };
        let actions = lifecycle.configure(&config_with(Some(ConfigReadResult::Good(rolling))), at(2));
        assert_eq!(action_strings(&actions), next, "{ready:?}");
        let actions = lifecycle.handle("app/web.0", ContainerLifecycleEvent::Ready(true), at(3));
        assert_eq!(actions.len(), 1 - next.len(), "{ready:?}");
    }
}

#[test]
fn scaling_does_not_restart_other_instances() {
    let mut lifecycle = running_lifecycle(entry("a", 2));
    let actions = lifecycle.configure(&config_with(Some(ConfigReadResult::Good(entry("a", 1)))), at(5));
    assert_eq!(action_strings(&actions), ["stop app/web.1"]);
    let mut lifecycle = running_lifecycle(entry("a", 1));
    let actions = lifecycle.configure(&config_with(Some(ConfigReadResult::Good(entry("a", 3)))), at(5));
    assert_eq!(
        action_strings(&actions),
        ["start app/web.1 a", "start app/web.2 a"]
    );
}

#[test]
fn replaces_all_instances_at_once_by_default() {
    let mut lifecycle = running_lifecycle(entry("a", 2));
    let actions = lifecycle.configure(&config_with(Some(ConfigReadResult::Good(entry("b", 2)))), at(5));
    assert_eq!(action_strings(&actions), ["stop app/web.0", "stop app/web.1"]);
}

#[test]
fn starts_surge_instance_before_stopping_old_ones() {
    let rolling = |json: &str| DesiredDaemonConfig {
        surge_instances: vec![instance("app/web.2", json)],
        max_unavailable: Some(0),
        ..entry(json, 2)
    };
    let mut lifecycle = running_lifecycle(rolling("a"));
    assert_eq!(lifecycle.alive().count(), 2, "no spare without a change");
    let mut next = rolling("b");
    next.surge_instances[0].reports_readiness = true;
    let actions = lifecycle.configure(&config_with(Some(ConfigReadResult::Good(next))), at(5));
    assert_eq!(action_strings(&actions), ["start app/web.2 b"]);
    assert!(
        lifecycle
            .handle("app/web.2", ContainerLifecycleEvent::Started(9), at(6))
            .is_empty(),
        "not ready yet"
    );
    assert!(
        lifecycle
            .handle("app/web.2", ContainerLifecycleEvent::Ready(false), at(6))
            .is_empty(),
        "not in its time: nothing is lost"
    );
    assert_eq!(
        action_strings(&lifecycle.handle("app/web.2", ContainerLifecycleEvent::Ready(true), at(7))),
        ["stop app/web.0"]
    );
    let actions = lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(NORMAL), at(8));
    assert_eq!(action_strings(&actions), ["clean app/web.0", "start app/web.0 b"]);
    assert_eq!(
        action_strings(&lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(10), at(9))),
        ["stop app/web.1"]
    );
    lifecycle.handle("app/web.1", ContainerLifecycleEvent::Exited(NORMAL), at(10));
    assert_eq!(
        action_strings(&lifecycle.handle("app/web.1", ContainerLifecycleEvent::Started(11), at(11))),
        ["stop app/web.2"]
    );
    let actions = lifecycle.handle("app/web.2", ContainerLifecycleEvent::Exited(NORMAL), at(12));
    assert_eq!(action_strings(&actions), ["clean app/web.2 for good"]);
}

#[test]
fn the_last_instance_keeps_running_while_it_is_unhealthy_and_its_replacement_starts() {
    let rolling = |json: &str| DesiredDaemonConfig {
        surge_instances: vec![instance("app/web.1", json)],
        max_unavailable: Some(0),
        ..entry(json, 1)
    };
    let mut lifecycle = running_lifecycle(rolling("a"));
    let check = FailingCheck {
        is_unhealthy: true,
        is_unresponsive: true,
        reason: "timed out".into(),
    };
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Check(Some(check)), at(1));
    let actions = lifecycle.configure(&config_with(Some(ConfigReadResult::Good(rolling("b")))), at(5));
    assert_eq!(action_strings(&actions), ["start app/web.1 b"]);
    let actions = lifecycle.handle("app/web.1", ContainerLifecycleEvent::Started(9), at(6));
    assert_eq!(action_strings(&actions), ["stop app/web.0"]);
}

#[test]
fn a_finished_instance_starts_again_only_after_a_change() {
    let once = |json: &str| {
        let mut entry = entry(json, 1);
        entry.instances[0].stays_exited = true;
        entry
    };
    let success = ContainerExitDetails {
        cause: InstanceExitCause::Code(0),
        ..FAILURE
    };
    let stopped = ContainerExitDetails {
        stop_requested: true,
        ..success
    };
    let mut interrupted = running_lifecycle(once("a"));
    interrupted.handle("app/web.0", ContainerLifecycleEvent::Exited(stopped), at(1));
    assert!(interrupted.deadline().is_some() && interrupted.finished_instances().is_empty());

    let mut lifecycle = running_lifecycle(once("a"));
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(success), at(1));
    for (json, expected) in [("a", &[][..]), ("b", &["start app/web.0 b"])] {
        let mut rebooted = ContainerSupervisionStateMachine::default();
        let mut shut_down = lifecycle.clone();
        shut_down.terminate(at(2));
        rebooted.restore_finished_instances(shut_down.finished_instances());
        let mut configure =
            |entry| rebooted.configure(&config_with(Some(ConfigReadResult::Good(entry))), at(0));
        let during_boot_delay = entry(json, 0);
        assert_eq!(configure(during_boot_delay), []);
        assert_eq!(action_strings(&configure(once(json))), expected);
        assert_eq!(rebooted.finished_instances().is_empty(), json == "b");
    }
    let mut reload = |json| {
        action_strings(
            &lifecycle.configure(&config_with(Some(ConfigReadResult::Good(once(json)))), at(99_000)),
        )
    };
    assert_eq!(reload("a"), [""; 0]);
    assert_eq!(reload("b"), ["start app/web.0 b"]);
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(7), at(99_000));
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(FAILURE), at(99_100));
    assert_eq!(lifecycle.deadline(), Some(at(101_000)));
}

#[test]
fn an_instance_at_its_restart_limit_stays_failed_until_it_is_restarted() {
    let mut limited = entry("a", 1);
    limited.instances[0].max_restarts = Some(2);
    let mut lifecycle = running_lifecycle(limited.clone());
    let crash = ContainerLifecycleEvent::Exited(ContainerExitDetails {
        cause: InstanceExitCause::Code(1),
        ..FAILURE
    });
    for (now, actions) in [(5000, 2), (10_000, 2), (15_000, 1)] {
        assert_eq!(
            lifecycle.handle("app/web.0", crash.clone(), at(now)).len(),
            actions
        );
        lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(7), at(now));
    }
    let mut lifecycle: ContainerSupervisionStateMachine =
        serde_json::from_str(&serde_json::to_string(&lifecycle).unwrap()).unwrap();
    let same = config_with(Some(ConfigReadResult::Good(limited)));
    assert_eq!(lifecycle.configure(&same, at(99_000)), []);
    assert_eq!(
        lifecycle
            .crash_loop_status("app/web.0", at(99_000))
            .unwrap()
            .to_string(),
        "failed, exit code 1, 2 restarts, every 5 s"
    );
    assert_eq!(
        action_strings(&lifecycle.restart(&["app/web.0".into()], at(99_000))),
        ["start app/web.0 a"]
    );
}

#[test]
fn max_unavailable_limits_batch_size() {
    let rolling = |json: &str| DesiredDaemonConfig {
        max_unavailable: Some(2),
        ..entry(json, 5)
    };
    let mut lifecycle = running_lifecycle(rolling("a"));
    let actions = lifecycle.configure(&config_with(Some(ConfigReadResult::Good(rolling("b")))), at(5));
    assert_eq!(action_strings(&actions), ["stop app/web.0", "stop app/web.1"]);
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(NORMAL), at(6));
    assert_eq!(
        action_strings(&lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(9), at(7))),
        ["stop app/web.2"]
    );
}

/// In this test, each start or stop completes without delay. However, the state machine issues all actions of
/// one rolling update step before the first of them completes.
#[test]
fn rollout_keeps_minimum_availability_while_scaling() {
    let rolling = |json: &str, count: u32, surge: u32, missing: usize| DesiredDaemonConfig {
        surge_instances: (count..count + surge)
            .map(|n| instance(&format!("app/web.{n}"), json))
            .collect(),
        max_unavailable: Some(missing),
        ..entry(json, count)
    };
    for (old, new, surge, missing) in
        (0..4u32.pow(4)).map(|n| (n % 4 + 1, n / 4 % 4 + 1, n / 16 % 4, n / 64 % 4))
    {
        let missing = missing as usize;
        let mut lifecycle = running_lifecycle(rolling("a", old, surge, missing));
        let max_unavailable = missing.max(usize::from(surge == 0));
        let min_available = (old.min(new) as usize).saturating_sub(max_unavailable);
        let mut next = lifecycle.configure(
            &config_with(Some(ConfigReadResult::Good(rolling("b", new, surge, missing)))),
            at(5),
        );
        while !next.is_empty() {
            let available = lifecycle.groups["app/web"]
                .slots
                .values()
                .filter(|slot| slot.is_available());
            assert!(
                available.count() >= min_available,
                "{old} to {new}, surge {surge}, missing {missing}: {next:?}"
            );
            let batch = std::mem::take(&mut next);
            for action in batch {
                next.extend(match action {
                    ContainerSupervisorAction::Start(instance) => {
                        lifecycle.handle(&instance.name, ContainerLifecycleEvent::Started(9), at(6))
                    }
                    ContainerSupervisorAction::Stop(name) => {
                        lifecycle.handle(&name, ContainerLifecycleEvent::Exited(NORMAL), at(7))
                    }
                    _ => Vec::new(),
                });
            }
        }
        let run: Vec<_> = lifecycle.groups["app/web"]
            .slots
            .values()
            .map(SupervisedContainerInstance::json)
            .collect();
        assert_eq!(
            run,
            vec![Some("b"); new as usize],
            "{old} to {new}, surge {surge}, missing {missing}"
        );
    }
}

#[test]
fn shutdown_cannot_be_cancelled() {
    let mut lifecycle = running_lifecycle(entry("a", 2));
    assert_eq!(
        action_strings(&lifecycle.terminate(at(5))),
        ["stop app/web.0", "stop app/web.1"]
    );
    assert!(
        lifecycle
            .configure(&config_with(Some(ConfigReadResult::Good(entry("b", 3)))), at(6))
            .is_empty()
    );
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(NORMAL), at(8));
    let actions = lifecycle.handle("app/web.1", ContainerLifecycleEvent::Exited(NORMAL), at(9));
    assert_eq!(action_strings(&actions), ["clean app/web.1 for good", "finish"]);
    assert_eq!(
        action_strings(&ContainerSupervisionStateMachine::default().terminate(at(0))),
        ["finish"],
        "nothing runs"
    );
}

#[test]
fn cleans_up_waiting_instance_on_removal_or_shutdown() {
    for removed in [false, true] {
        let mut lifecycle = running_lifecycle(entry("a", 1));
        assert_eq!(
            action_strings(&lifecycle.handle(
                "app/web.0",
                ContainerLifecycleEvent::Failed { counted: true },
                at(5)
            )),
            ["clean app/web.0"]
        );
        let (actions, rest) = if removed {
            (lifecycle.configure(&config_with(None), at(6)), vec![])
        } else {
            (lifecycle.terminate(at(6)), vec!["finish"])
        };
        assert_eq!(
            action_strings(&actions),
            [vec!["clean app/web.0 for good"], rest].concat()
        );
    }
}

#[test]
fn kills_container_once_after_kill_timeout_and_grace_period() {
    let mut lifecycle = running_lifecycle(entry("a", 2));
    assert_eq!(lifecycle.deadline(), None);
    lifecycle.record_stop_request("app/web.0", ms(1000), at(4));
    assert_eq!(lifecycle.deadline(), None, "nobody wants it to end");
    lifecycle.configure(&config_with(Some(ConfigReadResult::Good(entry("a", 1)))), at(5));
    lifecycle.record_stop_request("app/web.1", ms(1000), at(5));
    let kill_at = at(1005) + KILL_GRACE_PERIOD;
    assert_eq!(lifecycle.deadline(), Some(kill_at));
    assert_eq!(lifecycle.delayed_start_count(), 0);
    let text = serde_json::to_string(&lifecycle).unwrap();
    let mut lifecycle: ContainerSupervisionStateMachine = serde_json::from_str(&text).unwrap();
    assert!(lifecycle.tick(kill_at - ms(1)).is_empty());
    assert_eq!(action_strings(&lifecycle.tick(kill_at)), ["kill app/web.1"]);
    assert!(lifecycle.tick(kill_at + ms(1)).is_empty() && lifecycle.deadline().is_none());
    // The container survived SIGKILL, so a reload repeats the stop request.
    let same = config_with(Some(ConfigReadResult::Good(entry("a", 1))));
    assert_eq!(
        action_strings(&lifecycle.configure(&same, kill_at + ms(2))),
        ["stop app/web.1"]
    );
    lifecycle.record_stop_request("app/web.1", ms(1000), kill_at + ms(2));
    let actions = lifecycle.handle(
        "app/web.1",
        ContainerLifecycleEvent::Exited(FAILURE),
        kill_at + ms(3),
    );
    assert_eq!(action_strings(&actions), ["clean app/web.1 for good"]);
    assert_eq!(lifecycle.deadline(), None);
}

#[test]
fn the_state_of_an_earlier_release_is_continued() {
    let desired = entry("a", 7);
    let mut state = serde_json::to_value(running_lifecycle(desired.clone())).unwrap();
    let running = |ready: bool, stop: bool| serde_json::json!({"running": {"pid": 9, "json": "a", "ready": ready, "stop": stop}});
    state["groups"]["app/web"]["slots"] = serde_json::json!({
        "0": {"state": running(true, false), "started": 1, "ends": 0, "kill_at": null},
        "1": {"state": running(false, false), "past": {"late": true}},
        "2": {"state": running(true, false), "failure": {
            "check": {"is_unhealthy": true, "reason": "timed out"}, "restart_at": null, "were_restarts_paused": true}},
        "3": {"state": running(true, true), "kill_at": 7000},
        "4": {"state": running(true, true)},
        "5": {"state": {"starting": {"json": "a", "stop": false}}},
        "6": {"state": {"waiting": {"until": 3000}}, "started": 1000, "ends": 1, "past": {"restarts": 1}},
    });
    let mut lifecycle: ContainerSupervisionStateMachine = serde_json::from_str(&state.to_string()).unwrap();
    let phases = lifecycle
        .instance_statuses()
        .map(|(_, _, (status, _))| status.phase.to_string());
    assert_eq!(
        Vec::from_iter(phases),
        [
            "ready",
            "not ready",
            "unhealthy",
            "stopping",
            "stopping",
            "starting",
            "restarting"
        ]
    );
    assert_eq!(lifecycle.failing_checks()["app/web.2"], "health check: timed out");
    assert_eq!(lifecycle.alive().filter(|(_, pid)| *pid == Some(9)).count(), 5);
    let same = config_with(Some(ConfigReadResult::Good(desired)));
    assert_eq!(
        action_strings(&lifecycle.configure(&same, at(2000))),
        ["stop app/web.4"]
    );
    assert_eq!(action_strings(&lifecycle.tick(at(3000))), ["start app/web.6 a"]);
    assert_eq!(action_strings(&lifecycle.tick(at(7000))), ["kill app/web.3"]);
}

#[test]
fn failed_start_is_delayed_and_socket_failure_is_not_counted() {
    for (counted, failures) in [(true, 1), (false, 0)] {
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        lifecycle.configure(&config_with(Some(ConfigReadResult::Good(entry("a", 1)))), at(0));
        lifecycle.handle("app/web.0", ContainerLifecycleEvent::Failed { counted }, at(3));
        assert_eq!(lifecycle.counters.total.failures, failures);
        assert_eq!(lifecycle.deadline(), Some(at(2000)));
    }
}

#[test]
fn repeats_stop_request_received_during_setup() {
    let mut lifecycle = ContainerSupervisionStateMachine::default();
    lifecycle.configure(&config_with(Some(ConfigReadResult::Good(entry("a", 1)))), at(0));
    assert_eq!(
        action_strings(&lifecycle.configure(&config_with(None), at(1))),
        ["stop app/web.0"]
    );
    lifecycle.record_stop_request("app/web.0", ms(1000), at(1));
    let actions = lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(4), at(2));
    assert_eq!(
        action_strings(&actions),
        ["stop app/web.0"],
        "the container has to hear it too"
    );
    assert_eq!(lifecycle.deadline(), None, "its time begins when it does");
    let actions = lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(NORMAL), at(3));
    assert_eq!(action_strings(&actions), ["clean app/web.0 for good"]);
}

#[test]
fn ignores_events_for_unknown_containers() {
    let mut lifecycle = running_lifecycle(entry("a", 1));
    for name in [
        "",
        "app",
        "app/web",
        "app/web.9",
        "app/web.00",
        "other/x.0",
        "app/web.-1",
        "/.0",
    ] {
        for event in [
            ContainerLifecycleEvent::Started(1),
            ContainerLifecycleEvent::Ready(true),
            ContainerLifecycleEvent::Exited(NORMAL),
            ContainerLifecycleEvent::Restarted(FAILURE),
        ] {
            assert!(lifecycle.handle(name, event, at(5)).is_empty(), "{name}");
        }
    }
    assert_eq!(lifecycle.alive().count(), 1);
}

#[test]
fn removed_and_exited_instances_release_their_sockets() {
    let mut lifecycle = running_lifecycle(entry("a", 2));
    assert_eq!(lifecycle.socket_users().count(), 2);
    lifecycle.configure(&config_with(Some(ConfigReadResult::Good(entry("a", 1)))), at(5));
    assert_eq!(lifecycle.socket_users().count(), 1);
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(FAILURE), at(6));
    assert_eq!(
        lifecycle.socket_users().count(),
        0,
        "between two attempts nobody listens"
    );
}

#[test]
fn preview_lists_reload_actions() {
    let mut lifecycle = ContainerSupervisionStateMachine::default();
    for (index, json) in [(0, "a"), (1, "b"), (7, "a")] {
        assert!(lifecycle.adopt(discovered_container(index, json), at(1)));
    }
    lifecycle.update_desired_state(&config_with(Some(ConfigReadResult::Good(entry("a", 3)))), at(2));
    let verdicts: Vec<_> = lifecycle.preview().into_iter().collect();
    let expected = [
        ("0", ContainerReloadAction::Keep),
        ("1", ContainerReloadAction::Replace),
        ("2", ContainerReloadAction::Start),
        ("7", ContainerReloadAction::Stop),
    ];
    assert_eq!(
        verdicts,
        expected.map(|(index, action)| (format!("app/web.{index}"), action))
    );
}

#[test]
fn failed_starts_are_delayed_even_without_restart_timeout() {
    let mut eager = entry("a", 1);
    eager.instances[0].restart_timeout = Duration::ZERO;
    for counted in [true, false] {
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        lifecycle.configure(&config_with(Some(ConfigReadResult::Good(eager.clone()))), at(0));
        let actions = lifecycle.handle("app/web.0", ContainerLifecycleEvent::Failed { counted }, at(0));
        assert_eq!(action_strings(&actions), ["clean app/web.0"]);
        assert_eq!(lifecycle.deadline(), Some(at(1000)));
    }
    let mut lifecycle = running_lifecycle(eager.clone());
    let actions = lifecycle.handle(
        "app/web.0",
        ContainerLifecycleEvent::Failed { counted: true },
        at(1),
    );
    assert_eq!(
        action_strings(&actions),
        ["clean app/web.0"],
        "its container was there, its process was not"
    );
    assert_eq!(lifecycle.deadline(), Some(at(1000)));
    let ContainerStartExitCounters {
        running: left,
        failures,
        ..
    } = lifecycle.counters.total;
    assert_eq!((left, failures), (0, 1));
    let mut lifecycle = running_lifecycle(eager);
    let actions = lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(FAILURE), at(1));
    assert_eq!(
        action_strings(&actions),
        ["clean app/web.0", "start app/web.0 a"],
        "an end is as wanted"
    );
}

#[test]
fn reload_retries_a_failing_container_without_its_backoff() {
    let mut failing = entry("a", 1);
    failing.instances[0].backoff = Some(RestartBackoffPolicy {
        max: Duration::from_secs(600),
        jitter: 0,
    });
    let mut lifecycle = running_lifecycle(failing.clone());
    let reload = config_with(Some(ConfigReadResult::Good(failing)));
    for now in [0, 2000, 6000] {
        lifecycle.tick(at(now));
        lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(7), at(now));
        lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(FAILURE), at(now));
    }
    assert_eq!(lifecycle.deadline(), Some(at(14_000)));
    assert_eq!(
        lifecycle.clone().configure(&reload, at(7000)),
        [],
        "restart-timeout still applies"
    );
    assert!(matches!(
        lifecycle.configure(&reload, at(9000))[..],
        [ContainerSupervisorAction::Start(_)]
    ));
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(7), at(9000));
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(FAILURE), at(9000));
    assert_eq!(lifecycle.deadline(), Some(at(25_000)));
}

#[test]
fn an_unchanged_container_joins_a_new_release_and_an_outdated_one_keeps_its_release() {
    let mut lifecycle = ContainerSupervisionStateMachine::default();
    lifecycle.configure(&config_with(Some(ConfigReadResult::Good(entry("a", 1)))), at(0));
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(5), at(0));
    for (json, release, actions, expected) in [
        ("a", "v1", "", "v1"),
        ("a", "v2", "", "v2"),
        ("b", "v3", "stop app/web.0", "v2"),
    ] {
        let mut entry = entry(json, 1);
        entry.instances[0].release = Some(release.into());
        let config = config_with(Some(ConfigReadResult::Good(entry)));
        assert_eq!(
            action_strings(&lifecycle.configure(&config, at(1))).concat(),
            actions
        );
        assert!(lifecycle.instance_releases().eq([("app/web", 0, expected)]));
    }
    lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(NORMAL), at(3));
    assert!(lifecycle.instance_releases().eq([("app/web", 0, "v3")]));
}
