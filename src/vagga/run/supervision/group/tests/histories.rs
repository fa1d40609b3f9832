//! Property tests of the invariants that hold for any sequence of events.

use super::*;
use common::service::{RestartRules, ServiceRestartPolicy};

fn events() -> impl Strategy<Value = ServiceGroupEvent> {
    let signal = prop_oneof![
        Just(SIGINT),
        Just(SIGTERM),
        Just(SIGTSTP),
        Just(SIGCONT),
        Just(SIGTTIN)
    ];
    prop_oneof![
        signal.clone().prop_map(ServiceGroupEvent::Signal),
        (0usize..3, signal.clone()).prop_map(|(c, s)| ServiceGroupEvent::Stopped(c, s)),
        (0usize..3, 0u8..3).prop_map(|(c, code)| ServiceGroupEvent::Exited(c, ChildWaitStatus::Exited(code))),
        (0usize..3).prop_map(ServiceGroupEvent::Ready),
        (0usize..3).prop_map(|c| ServiceGroupEvent::Requested(c, StopReason::Stop)),
        (0usize..3).prop_map(|c| ServiceGroupEvent::Requested(c, StopReason::Restart)),
        Just(ServiceGroupEvent::Deadline),
    ]
}

/// Generates supervision rules in which each service depends only on earlier services, because a valid
/// configuration never has dependency cycles.
fn rules() -> impl Strategy<Value = Vec<ServiceSupervisionRules>> {
    let rules_for = |index: usize| {
        let after = proptest::collection::vec(0..index.max(1), 0..2);
        let restart = prop_oneof![
            Just(ServiceRestartPolicy::never),
            Just(ServiceRestartPolicy::on_failure),
            Just(ServiceRestartPolicy::always)
        ];
        let job = any::<bool>();
        (after, proptest::option::of(1u64..20), restart, job).prop_map(move |(after, ready, restart, job)| {
            ServiceSupervisionRules {
                after: if index == 0 { Vec::new() } else { after },
                readiness_timeout: ready.map(Duration::from_secs),
                job: job && ready.is_none(),
                restart: RestartRules {
                    policy: restart,
                    max_restarts: None,
                },
                ..ServiceSupervisionRules::default()
            }
        })
    };
    (rules_for(0), rules_for(1), rules_for(2)).prop_map(|(a, b, c)| vec![a, b, c])
}

/// A model of the kernel's view of the services' processes and the terminal.
struct SimulatedKernel {
    alive: [bool; 3],
    terminal_given: bool,
    killed: bool,
    started: [usize; 3],
    /// Index of a service that always fails to start.
    broken: Option<usize>,
}

impl SimulatedKernel {
    /// Returns whether `event` is possible in the current state.
    fn allows(&self, event: ServiceGroupEvent) -> bool {
        match event {
            ServiceGroupEvent::Exited(c, _)
            | ServiceGroupEvent::Stopped(c, _)
            | ServiceGroupEvent::Ready(c) => self.alive[c],
            _ => true,
        }
    }

    fn apply(
        &mut self,
        g: &mut ServiceGroupStateMachine,
        event: ServiceGroupEvent,
        now: Instant,
        foreground: bool,
    ) -> Result<(), TestCaseError> {
        if let ServiceGroupEvent::Exited(c, _) = event {
            self.alive[c] = false;
        }
        let mut queue = g.step(event, now, foreground);
        while !queue.is_empty() {
            match queue.remove(0) {
                ServiceGroupAction::Start(c) => {
                    prop_assert!(!self.alive[c], "one process at a time");
                    if self.broken == Some(c) {
                        queue.extend(g.step(ServiceGroupEvent::StartFailed(c), now, foreground));
                    } else {
                        prop_assert!(!g.is_stopping());
                        self.alive[c] = true;
                        self.started[c] += 1;
                        queue.extend(g.step(ServiceGroupEvent::Started(c, 100 + c as i32), now, foreground));
                    }
                }
                ServiceGroupAction::Signal(c, s) => {
                    prop_assert!(self.alive[c], "the dead get no signals");
                    self.killed |= s == SIGKILL;
                }
                ServiceGroupAction::GiveTerminal(c) => {
                    prop_assert!(self.alive[c]);
                    self.terminal_given = true;
                }
                ServiceGroupAction::TakeTerminal => self.terminal_given = false,
                ServiceGroupAction::SuspendSelf(..) => {
                    queue.extend(g.step(ServiceGroupEvent::Signal(SIGCONT), now, foreground))
                }
                _ => {}
            }
        }
        Ok(())
    }
}

proptest! {
    /// Checks these invariants: exited services receive no signals, a shutdown has a deadline until it has
    /// sent SIGKILL, no service starts before its dependencies or during a shutdown, and vagga owns the
    /// terminal after all services have exited.
    #[test]
    fn invariants_hold_for_any_event_sequence(
        rules in rules(),
        mode in prop_oneof![
            Just(ServiceGroupStopMode::stop_on_failure),
            Just(ServiceGroupStopMode::wait_all_successful),
            Just(ServiceGroupStopMode::keep_running),
        ],
        broken in proptest::option::of(0usize..6),
        history in proptest::collection::vec((events(), any::<bool>(), 1u64..4), 0..60),
    ) {
        let mut g = ServiceGroupStateMachine::new(LauncherSupervisionMode::Supervise { mode, grace: GRACE });
        for (n, rules) in rules.iter().enumerate() {
            g.add(&n.to_string(), rules.clone());
        }
        let mut world = SimulatedKernel { alive: [false; 3], terminal_given: false, killed: false, started: [0; 3], broken };
        let mut now = Instant::now();
        world.apply(&mut g, ServiceGroupEvent::Begin, now, true)?;
        for (event, foreground, seconds) in history {
            if !world.allows(event) {
                continue;
            }
            now += Duration::from_secs(seconds);
            world.apply(&mut g, event, now, foreground)?;
            world.apply(&mut g, ServiceGroupEvent::Deadline, now, foreground)?;
            let alive = world.alive.iter().any(|a| *a);
            prop_assert!(!(g.is_stopping() && alive) || g.deadline().is_some() || world.killed);
            prop_assert!(g.exit_code().is_none() || !alive);
            prop_assert!(!g.is_stopping() || alive || g.exit_code().is_some());
            prop_assert!(alive || !world.terminal_given);
            // There must be a running process, a timer or an exit code. Otherwise vagga's event loop would
            // wait forever.
            prop_assert!(alive || g.deadline().is_some() || g.exit_code().is_some());
            for (n, rules) in rules.iter().enumerate() {
                let waited = rules.after.iter().all(|other| world.started[*other] > 0);
                prop_assert!(world.started[n] == 0 || waited);
            }
        }
    }
}
