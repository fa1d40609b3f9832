//! Tests of the group state machine with event sequences for single commands and service groups.

use libc::{SIGCONT, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN};
use proptest::prelude::*;

use super::*;

const GRACE: Duration = Duration::from_secs(2);

fn group(mode: ServiceGroupStopMode, names: &[&str]) -> (ServiceGroupStateMachine, Instant) {
    let rules: Vec<(&str, ServiceSupervisionRules)> = names
        .iter()
        .map(|n| (*n, ServiceSupervisionRules::default()))
        .collect();
    let (g, t, actions) = started_group(mode, &rules);
    assert_eq!(
        actions
            .iter()
            .filter(|a| matches!(a, ServiceGroupAction::Start(_)))
            .count(),
        names.len()
    );
    (g, t)
}

/// Creates a service group and starts the services that have no pending dependencies, with the PIDs 100, 101
/// and so on. Returns the group, the start time and the actions so far.
fn started_group(
    mode: ServiceGroupStopMode,
    rules: &[(&str, ServiceSupervisionRules)],
) -> (ServiceGroupStateMachine, Instant, Vec<ServiceGroupAction>) {
    let mut g = ServiceGroupStateMachine::new(LauncherSupervisionMode::Supervise { mode, grace: GRACE });
    for (name, rules) in rules {
        g.add(name, rules.clone());
    }
    let now = Instant::now();
    let actions = run(&mut g, ServiceGroupEvent::Begin, now);
    (g, now, actions)
}

/// Handles `event`, simulates every service start that results from it, and returns all actions.
fn run(g: &mut ServiceGroupStateMachine, event: ServiceGroupEvent, now: Instant) -> Vec<ServiceGroupAction> {
    let mut all = g.step(event, now, true);
    let mut next = 0;
    while let Some(action) = all.get(next).cloned() {
        next += 1;
        if let ServiceGroupAction::Start(child) = action {
            all.extend(g.step(ServiceGroupEvent::Started(child, 100 + child as i32), now, true));
        }
    }
    all
}

fn single() -> (ServiceGroupStateMachine, Instant) {
    let mut g = ServiceGroupStateMachine::new(LauncherSupervisionMode::Single);
    g.add("x", ServiceSupervisionRules::default());
    let now = Instant::now();
    assert_eq!(
        run(&mut g, ServiceGroupEvent::Begin, now),
        [ServiceGroupAction::Start(0)]
    );
    (g, now)
}

#[test]
fn lent_terminal_is_returned_after_suspend_and_reclaimed_on_exit() {
    let (mut g, t) = single();
    g.lend_terminal(0);
    assert_eq!(
        g.step(ServiceGroupEvent::Stopped(0, SIGTSTP), t, false),
        [
            ServiceGroupAction::TakeTerminal,
            ServiceGroupAction::SuspendSelf(SIGTSTP, true)
        ]
    );
    assert_eq!(
        g.step(ServiceGroupEvent::Signal(SIGCONT), t, true),
        [ServiceGroupAction::GiveTerminal(0)]
    );
    assert_eq!(
        g.step(ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(0)), t, false),
        [ServiceGroupAction::TakeTerminal]
    );
}

#[test]
fn first_exit_stops_group_even_if_successful() {
    let (mut g, t) = group(ServiceGroupStopMode::stop_on_failure, &["a", "b"]);
    let actions = g.step(ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(0)), t, true);
    assert_eq!(
        actions,
        [
            ServiceGroupAction::PrintStdout(
                "---------- Process a:100 exited with code 0. Shutting down -----------".into()
            ),
            ServiceGroupAction::Signal(1, SIGTERM)
        ]
    );
    assert_eq!(g.exit_code(), None);
    assert!(
        g.step(
            ServiceGroupEvent::Exited(1, ChildWaitStatus::Signaled(SIGTERM)),
            t,
            true
        )
        .is_empty()
    );
    assert_eq!(g.exit_code(), Some(0), "later statuses do not change the result");
}

#[test]
fn successful_exit_keeps_wait_all_group_running() {
    let (mut g, t) = group(ServiceGroupStopMode::wait_all_successful, &["a", "b", "c"]);
    let actions = g.step(ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(0)), t, true);
    assert!(matches!(
        &actions[..],
        [ServiceGroupAction::Note {
            child: 0,
            interactive_only: true,
            ..
        }]
    ));
    let actions = g.step(
        ServiceGroupEvent::Exited(1, ChildWaitStatus::Exited(200)),
        t,
        true,
    );
    assert_eq!(
        actions[0],
        ServiceGroupAction::PrintStdout(
            "---------- Process b:101 exited with code 200. Shutting down -----------".into()
        )
    );
    g.step(ServiceGroupEvent::Exited(2, ChildWaitStatus::Exited(0)), t, true);
    assert_eq!(g.exit_code(), Some(200));
}

#[test]
fn shutdown_message_names_fatal_signal() {
    let (mut g, t) = group(ServiceGroupStopMode::stop_on_failure, &["a"]);
    let actions = g.step(
        ServiceGroupEvent::Exited(0, ChildWaitStatus::Signaled(SIGKILL)),
        t,
        true,
    );
    assert_eq!(
        actions,
        [ServiceGroupAction::PrintStdout(
            "---------- Process a:100 killed by signal SIGKILL[9]. Shutting down -----------".into()
        )]
    );
    assert_eq!(g.exit_code(), Some(137));
}

#[test]
fn stuck_services_are_killed_after_grace_period() {
    let (mut g, t) = group(ServiceGroupStopMode::stop_on_failure, &["a", "stuck"]);
    g.step(ServiceGroupEvent::Signal(SIGINT), t, true);
    assert_eq!(g.deadline(), Some(t + GRACE));
    assert_eq!(
        g.step(ServiceGroupEvent::Signal(SIGQUIT), t, true).len(),
        3,
        "later signals are passed on too"
    );
    g.step(ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(0)), t, true);
    assert!(
        g.step(ServiceGroupEvent::Deadline, t, true).is_empty(),
        "too early"
    );
    let terminate_actions = g.step(ServiceGroupEvent::Deadline, t + GRACE, true);
    assert_eq!(
        terminate_actions,
        [ServiceGroupAction::Signal(1, SIGTERM)],
        "a key is not the end for everybody"
    );
    assert_eq!(g.deadline(), Some(t + 2 * GRACE));
    let actions = g.step(ServiceGroupEvent::Deadline, t + 2 * GRACE, true);
    assert!(
        matches!(&actions[0], ServiceGroupAction::PrintStdout(line) if line.contains("stuck") && !line.contains("a,"))
    );
    assert_eq!(actions[1..], [ServiceGroupAction::Signal(1, SIGKILL)]);
    let last = g.deadline().unwrap();
    assert!(last > t + 3 * GRACE, "whom it has started has as much time");
    assert_eq!(
        g.step(ServiceGroupEvent::Deadline, last, true),
        [ServiceGroupAction::Signal(1, SIGKILL)]
    );
    g.step(
        ServiceGroupEvent::Exited(1, ChildWaitStatus::Signaled(SIGKILL)),
        last,
        true,
    );
    assert_eq!(g.exit_code(), Some(130));
}

#[test]
fn manual_sigterm_skips_sigterm_escalation_step() {
    let (mut g, t) = group(ServiceGroupStopMode::stop_on_failure, &["a"]);
    g.step(ServiceGroupEvent::Signal(SIGINT), t, true);
    let later = t + GRACE / 2;
    g.step(ServiceGroupEvent::Signal(SIGTERM), later, true);
    g.step(ServiceGroupEvent::Signal(SIGTERM), later + GRACE / 2, true);
    assert_eq!(g.deadline(), Some(later + GRACE));
    assert_eq!(
        g.step(ServiceGroupEvent::Deadline, later + GRACE, true)[1..],
        [ServiceGroupAction::Signal(0, SIGKILL)]
    );
}

#[test]
fn single_command_is_killed_only_when_vagga_must_exit() {
    let (mut g, t) = single();
    for signal in [SIGINT, SIGTERM] {
        assert_eq!(
            g.step(ServiceGroupEvent::Signal(signal), t, true),
            [ServiceGroupAction::Signal(0, signal)]
        );
        assert_eq!(g.deadline(), None);
    }
    let assert_escalation = |lent: bool, expected_signals: &[i32]| {
        let (mut g, mut now) = single();
        if lent {
            g.lend_terminal(0);
        }
        let mut actions = g.step(ServiceGroupEvent::Terminate(libc::SIGHUP), now, true);
        for signal in expected_signals {
            assert_eq!(actions, [ServiceGroupAction::Signal(0, *signal)]);
            now = g.deadline().unwrap();
            actions = g.step(ServiceGroupEvent::Deadline, now, true);
        }
    };
    assert_escalation(false, &[SIGTERM, SIGKILL, SIGKILL]);
    // A shell exits on SIGHUP, so the service that owns the terminal receives that signal first.
    assert_escalation(true, &[libc::SIGHUP, SIGTERM, SIGKILL]);
}

#[test]
fn start_failure_stops_group_with_exit_code_127() {
    let (mut g, t) = group(ServiceGroupStopMode::wait_all_successful, &["a", "b"]);
    let actions = g.step(ServiceGroupEvent::StartFailed(1), t, true);
    assert!(
        matches!(&actions[0], ServiceGroupAction::PrintStdout(line) if line.contains("b:101 failed to start"))
    );
    g.step(ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(0)), t, true);
    assert_eq!(g.exit_code(), Some(127));
}

#[test]
fn child_reading_terminal_owns_it_until_exit() {
    let (mut g, t) = single();
    assert_eq!(
        g.step(ServiceGroupEvent::Stopped(0, SIGTTIN), t, true),
        [ServiceGroupAction::GiveTerminal(0)]
    );
    assert_eq!(
        g.step(ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(3)), t, false),
        [ServiceGroupAction::TakeTerminal]
    );
    assert_eq!(g.exit_code(), Some(3));
}

#[test]
fn interactive_program_is_suspended_with_vagga_and_resumed() {
    let (mut g, t) = single();
    g.step(ServiceGroupEvent::Stopped(0, SIGTTIN), t, true);
    for _ in 0..2 {
        assert_eq!(
            g.step(ServiceGroupEvent::Stopped(0, SIGTSTP), t, false),
            [
                ServiceGroupAction::TakeTerminal,
                ServiceGroupAction::SuspendSelf(SIGTSTP, true)
            ]
        );
        assert_eq!(
            g.step(ServiceGroupEvent::Signal(SIGCONT), t, true),
            [ServiceGroupAction::GiveTerminal(0)]
        );
    }
}

#[test]
fn terminal_read_in_background_suspends_vagga() {
    let (mut g, t) = single();
    assert_eq!(
        g.step(ServiceGroupEvent::Stopped(0, SIGTTIN), t, false),
        [
            ServiceGroupAction::TakeTerminal,
            ServiceGroupAction::SuspendSelf(SIGTTIN, true)
        ][1..]
    );
    assert_eq!(
        g.step(ServiceGroupEvent::Signal(SIGCONT), t, true),
        [ServiceGroupAction::GiveTerminal(0)]
    );
    let (mut g, t) = single();
    g.step(ServiceGroupEvent::Stopped(0, SIGTTIN), t, false);
    assert_eq!(
        g.step(ServiceGroupEvent::Signal(SIGCONT), t, false),
        [ServiceGroupAction::Signal(0, SIGCONT)],
        "bg does not take the terminal"
    );
}

#[test]
fn non_interactive_program_is_suspended_and_resumed() {
    let (mut g, t) = single();
    assert_eq!(
        g.step(ServiceGroupEvent::Signal(SIGTSTP), t, true),
        [
            ServiceGroupAction::Signal(0, SIGTSTP),
            ServiceGroupAction::SuspendSelf(SIGTSTP, false)
        ]
    );
    assert_eq!(
        g.step(ServiceGroupEvent::Signal(SIGCONT), t, true),
        [ServiceGroupAction::Signal(0, SIGCONT)]
    );
}

#[test]
fn second_terminal_reader_waits_for_the_first() {
    let (mut g, t) = group(ServiceGroupStopMode::wait_all_successful, &["a", "b"]);
    g.step(ServiceGroupEvent::Stopped(0, SIGTTIN), t, true);
    assert!(
        g.step(ServiceGroupEvent::Stopped(1, SIGTTIN), t, false)
            .is_empty()
    );
    assert_eq!(
        g.step(ServiceGroupEvent::Exited(0, ChildWaitStatus::Exited(0)), t, false)[..2],
        [
            ServiceGroupAction::TakeTerminal,
            ServiceGroupAction::GiveTerminal(1)
        ]
    );
}

#[test]
fn suspending_one_service_does_not_suspend_group() {
    let (mut g, t) = group(ServiceGroupStopMode::stop_on_failure, &["a", "b"]);
    assert!(
        g.step(ServiceGroupEvent::Stopped(1, libc::SIGSTOP), t, true)
            .is_empty()
    );
}

mod histories;
mod life;
