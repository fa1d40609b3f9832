//! Tests of the group's modes and messages. The simulation of the `lifecycle` crate covers the life of each service.

use common::service::ServiceRestartPolicy;

use super::*;

const MS: Duration = Duration::from_millis(1);

fn after(children: &[usize]) -> ServiceSupervisionRules {
    ServiceSupervisionRules {
        after: children.to_vec(),
        ..ServiceSupervisionRules::default()
    }
}

fn ready_within(seconds: u64) -> ServiceSupervisionRules {
    ServiceSupervisionRules {
        readiness_timeout: Some(Duration::from_secs(seconds)),
        ..ServiceSupervisionRules::default()
    }
}

fn restart(policy: ServiceRestartPolicy) -> ServiceSupervisionRules {
    ServiceSupervisionRules {
        restart: common::service::RestartRules {
            policy,
            max_restarts: None,
        },
        ..ServiceSupervisionRules::default()
    }
}

fn starts(actions: &[ServiceGroupAction]) -> Vec<usize> {
    let start = |a: &ServiceGroupAction| match a {
        ServiceGroupAction::Start(child) => Some(*child),
        _ => None,
    };
    actions.iter().filter_map(start).collect()
}

fn notes(actions: &[ServiceGroupAction]) -> Vec<&str> {
    actions
        .iter()
        .filter_map(|a| match a {
            ServiceGroupAction::Note { text, .. } => Some(text.as_str()),
            _ => None,
        })
        .collect()
}

#[test]
fn reports_port_conflict_only_while_waiting_for_readiness() {
    let rules = ServiceSupervisionRules {
        port: Some("5432".into()),
        ..ready_within(60)
    };
    let (mut g, t, _) = started_group(
        ServiceGroupStopMode::stop_on_failure,
        &[("app", after(&[1])), ("db", rules)],
    );
    let actions = run(&mut g, ServiceGroupEvent::PortInUse(1), t);
    assert!(notes(&actions)[0].starts_with("another program on this host is already listening on 5432"));
    assert!(starts(&actions).is_empty());
    run(&mut g, ServiceGroupEvent::Ready(1), t);
    assert!(run(&mut g, ServiceGroupEvent::PortInUse(1), t).is_empty());
}

#[test]
fn service_starts_when_all_dependencies_are_ready() {
    let rules = [
        ("app", after(&[1, 2])),
        ("db", ready_within(60)),
        ("redis", ready_within(60)),
    ];
    let (mut g, t, actions) = started_group(ServiceGroupStopMode::stop_on_failure, &rules);
    assert_eq!(starts(&actions), [1, 2]);
    assert_eq!(notes(&actions)[0], "waiting for db, redis");
    assert!(!g.is_ready());
    let actions = run(&mut g, ServiceGroupEvent::Ready(1), t + 812 * MS);
    assert_eq!(notes(&actions), ["ready after 812ms"]);
    assert_eq!(starts(&actions), [0; 0]);
    let actions = run(&mut g, ServiceGroupEvent::Ready(2), t + 1000 * MS);
    assert_eq!(starts(&actions), [0]);
    assert_eq!(notes(&actions), ["ready after 1s", "started"]);
    assert!(g.is_ready());
    assert!(
        run(&mut g, ServiceGroupEvent::Ready(2), t).is_empty(),
        "only once"
    );
    assert_eq!(g.deadline(), None, "nothing is left to wake up for");
}

#[test]
fn successfully_finished_service_unblocks_dependents() {
    let rules = [("migrate", ready_within(60)), ("app", after(&[0]))];
    let (mut g, t, _) = started_group(ServiceGroupStopMode::wait_all_successful, &rules);
    let actions = run(
        &mut g,
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(0)),
        t,
    );
    assert_eq!(starts(&actions), [1]);
    let (mut g, t, _) = started_group(ServiceGroupStopMode::wait_all_successful, &rules);
    let actions = run(
        &mut g,
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(3)),
        t,
    );
    assert_eq!(starts(&actions), [0; 0]);
    assert_eq!(g.exit_code(), Some(3), "who was never started has ended");
}

fn job() -> ServiceSupervisionRules {
    ServiceSupervisionRules {
        job: true,
        ..ServiceSupervisionRules::default()
    }
}

#[test]
fn successful_job_unblocks_dependents_and_group_continues() {
    let rules = [
        ("db", ServiceSupervisionRules::default()),
        ("migrate", job()),
        ("tests", after(&[1])),
    ];
    let (mut g, t, actions) = started_group(ServiceGroupStopMode::stop_on_failure, &rules);
    assert_eq!(starts(&actions), [0, 1]);
    assert!(!g.is_ready());
    let actions = run(
        &mut g,
        ServiceGroupEvent::Exited(1, ChildWaitStatus::Exited(0)),
        t,
    );
    assert_eq!((starts(&actions), g.is_ready()), (vec![2], true));
    run(
        &mut g,
        ServiceGroupEvent::Exited(2, ChildWaitStatus::Exited(5)),
        t,
    );
    run(
        &mut g,
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Signaled(SIGTERM)),
        t,
    );
    assert_eq!(g.exit_code(), Some(5));

    let (mut g, t, _) = started_group(ServiceGroupStopMode::stop_on_failure, &rules);
    let actions = run(
        &mut g,
        ServiceGroupEvent::Exited(1, ChildWaitStatus::Exited(3)),
        t,
    );
    assert!(starts(&actions).is_empty());
    run(
        &mut g,
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Signaled(SIGTERM)),
        t,
    );
    assert_eq!(g.exit_code(), Some(3));

    let (mut g, t, _) = started_group(ServiceGroupStopMode::stop_on_failure, &[("a", job())]);
    run(
        &mut g,
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(0)),
        t,
    );
    assert_eq!(g.exit_code(), Some(0), "nothing is left to do");
}

#[test]
fn successful_exit_fails_group_if_other_services_are_unfinished() {
    let rules = [
        ("db", ready_within(60)),
        ("tests", after(&[0])),
        ("report", after(&[1])),
        ("other", ServiceSupervisionRules::default()),
    ];
    // Each test case has three values: the index of the service that exits, whether the database service is
    // ready by then, and the indices of the services that must be reported as unfinished.
    for (child, ready, expected) in [
        (3, false, vec![1, 2]),
        (3, true, vec![]),
        (0, true, vec![1, 2]),
        (1, true, vec![2]),
        (2, true, vec![]),
    ] {
        let (mut g, t, _) = started_group(ServiceGroupStopMode::stop_on_failure, &rules);
        if ready {
            run(&mut g, ServiceGroupEvent::Ready(0), t);
        }
        let actions = run(
            &mut g,
            ServiceGroupEvent::Exited(child, ChildWaitStatus::Exited(0)),
            t,
        );
        let reported = actions.iter().filter_map(|a| match a {
            ServiceGroupAction::Note { child, .. } => Some(*child),
            _ => None,
        });
        assert_eq!(reported.collect::<Vec<_>>(), expected);
        for other in 0..4 {
            run(
                &mut g,
                ServiceGroupEvent::Exited(other, ChildWaitStatus::Signaled(SIGTERM)),
                t,
            );
        }
        assert_eq!(g.exit_code(), Some(if expected.is_empty() { 0 } else { 121 }));
    }
}

#[test]
fn readiness_timeout_stops_group() {
    let rules = [("db", ready_within(60)), ("app", after(&[0]))];
    let (mut g, t, _) = started_group(ServiceGroupStopMode::wait_all_successful, &rules);
    let due = t + Duration::from_secs(60);
    assert_eq!(g.deadline(), Some(due));
    assert!(run(&mut g, ServiceGroupEvent::Deadline, due - MS).is_empty());
    let actions = run(&mut g, ServiceGroupEvent::Deadline, due);
    assert!(
        matches!(&actions[0], ServiceGroupAction::PrintStdout(line) if line.contains("db:100 is not ready after 1m"))
    );
    assert_eq!(actions[1..], [ServiceGroupAction::Signal(0, SIGTERM)]);
    run(
        &mut g,
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Signaled(SIGTERM)),
        due,
    );
    assert_eq!(g.exit_code(), Some(121));
}

#[test]
fn readiness_timeout_restarts_service_with_restart_policy() {
    let rules = [(
        "db",
        ServiceSupervisionRules {
            restart: restart(ServiceRestartPolicy::on_failure).restart,
            ..ready_within(1)
        },
    )];
    let (mut g, t, _) = started_group(ServiceGroupStopMode::stop_on_failure, &rules);
    let late = t + Duration::from_secs(1);
    let actions = run(&mut g, ServiceGroupEvent::Deadline, late);
    assert_eq!(actions[1..], [ServiceGroupAction::Signal(0, SIGTERM)]);
    assert_eq!(g.deadline(), Some(late + GRACE));
    let actions = run(&mut g, ServiceGroupEvent::Deadline, late + GRACE);
    assert_eq!(actions, [ServiceGroupAction::Signal(0, SIGKILL)]);
    let actions = run(
        &mut g,
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(0)),
        late + GRACE,
    );
    assert_eq!(
        notes(&actions),
        ["exited with code 0, restarting in 100ms"],
        "late is a failure whatever the status"
    );
    let actions = run(&mut g, ServiceGroupEvent::Deadline, late + GRACE + 100 * MS);
    assert_eq!(starts(&actions), [0]);
    assert_eq!(
        g.deadline(),
        Some(late + GRACE + 1100 * MS),
        "it has as long again"
    );
}

#[test]
fn restart_policy_takes_precedence_over_mode() {
    let cases = [
        (ServiceRestartPolicy::on_failure, 1, true),
        (ServiceRestartPolicy::on_failure, 0, false),
        (ServiceRestartPolicy::always, 0, true),
        (ServiceRestartPolicy::never, 1, false),
    ];
    for mode in [
        ServiceGroupStopMode::stop_on_failure,
        ServiceGroupStopMode::wait_all_successful,
    ] {
        for (policy, code, restarts) in cases {
            let (mut g, t, _) = started_group(
                mode,
                &[("a", restart(policy)), ("b", ServiceSupervisionRules::default())],
            );
            run(
                &mut g,
                ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(code)),
                t,
            );
            assert_eq!(g.deadline() == Some(t + 100 * MS), restarts, "{policy:?} {code}");
            let exit_is_allowed = mode == ServiceGroupStopMode::wait_all_successful && code == 0;
            assert_eq!(g.is_stopping(), !restarts && !exit_is_allowed);
        }
    }
}

#[test]
fn failed_restart_stops_group() {
    let (mut g, t, _) = started_group(
        ServiceGroupStopMode::stop_on_failure,
        &[("a", restart(ServiceRestartPolicy::always))],
    );
    run(
        &mut g,
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(1)),
        t,
    );
    assert_eq!(
        g.step(ServiceGroupEvent::Deadline, t + 100 * MS, true),
        [ServiceGroupAction::Start(0)]
    );
    g.step(ServiceGroupEvent::StartFailed(0), t + 100 * MS, true);
    assert_eq!(g.exit_code(), Some(127));
}

#[test]
fn fatal_signal_gives_services_a_grace_period() {
    let (mut g, t, _) = started_group(
        ServiceGroupStopMode::stop_on_failure,
        &[("a", restart(ServiceRestartPolicy::always))],
    );
    assert_eq!(
        run(&mut g, ServiceGroupEvent::Terminate(libc::SIGHUP), t),
        [ServiceGroupAction::Signal(0, SIGTERM)]
    );
    assert_eq!(g.deadline(), Some(t + GRACE));
    run(
        &mut g,
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Signaled(SIGKILL)),
        t,
    );
    assert_eq!(g.exit_code(), Some(129));
}

#[test]
fn timers_pause_while_vagga_is_suspended() {
    let (mut g, t, _) = started_group(ServiceGroupStopMode::stop_on_failure, &[("db", ready_within(60))]);
    run(&mut g, ServiceGroupEvent::Signal(SIGTSTP), t + 10_000 * MS);
    run(&mut g, ServiceGroupEvent::Signal(SIGCONT), t + 1_000_000 * MS);
    assert_eq!(g.deadline(), Some(t + 1_050_000 * MS));
}

#[test]
fn manually_stopped_service_leaves_group_running_and_can_restart() {
    let (mut g, t, _) = started_group(
        ServiceGroupStopMode::stop_on_failure,
        &[
            ("web", restart(ServiceRestartPolicy::always)),
            ("db", ServiceSupervisionRules::default()),
        ],
    );
    let actions = run(&mut g, ServiceGroupEvent::Requested(0, StopReason::Stop), t);
    assert_eq!(actions, [ServiceGroupAction::Signal(0, SIGTERM)]);
    assert_eq!(g.deadline(), Some(t + GRACE), "then it is killed");
    run(
        &mut g,
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Signaled(SIGTERM)),
        t,
    );
    assert!(g.is_settled(0) && !g.is_stopping() && g.deadline().is_none());
    assert_eq!(
        starts(&run(
            &mut g,
            ServiceGroupEvent::Requested(0, StopReason::Restart),
            t
        )),
        [0]
    );
    assert!(
        run(&mut g, ServiceGroupEvent::Requested(0, StopReason::Restart), t)
            .contains(&ServiceGroupAction::Signal(0, SIGTERM))
    );
    assert_eq!(
        starts(&run(
            &mut g,
            ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(1)),
            t
        )),
        [0]
    );
    for child in [0, 1] {
        run(&mut g, ServiceGroupEvent::Requested(child, StopReason::Stop), t);
        run(
            &mut g,
            ServiceGroupEvent::Exited(child, ChildWaitStatus::Exited(1)),
            t,
        );
    }
    assert_eq!(g.exit_code(), Some(0), "none is left");
}

#[test]
fn group_exits_when_remaining_services_wait_for_stopped_service() {
    let (mut g, t, _) = started_group(
        ServiceGroupStopMode::stop_on_failure,
        &[("app", after(&[1])), ("db", ready_within(60))],
    );
    assert!(
        starts(&run(
            &mut g,
            ServiceGroupEvent::Requested(0, StopReason::Restart),
            t
        ))
        .is_empty()
    );
    run(&mut g, ServiceGroupEvent::Requested(1, StopReason::Stop), t);
    run(
        &mut g,
        ServiceGroupEvent::Exited(1, ChildWaitStatus::Exited(0)),
        t,
    );
    assert_eq!(g.exit_code(), Some(0));
}

#[test]
fn group_exits_after_last_job_when_others_wait_for_stopped_service() {
    let job = ServiceSupervisionRules {
        job: true,
        ..ServiceSupervisionRules::default()
    };
    let (mut g, t, _) = started_group(
        ServiceGroupStopMode::stop_on_failure,
        &[("job", job), ("db", after(&[0])), ("app", after(&[1]))],
    );
    run(&mut g, ServiceGroupEvent::Requested(1, StopReason::Stop), t);
    assert_eq!(g.exit_code(), None, "the job runs");
    run(
        &mut g,
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(0)),
        t,
    );
    assert_eq!(g.exit_code(), Some(0));
}
