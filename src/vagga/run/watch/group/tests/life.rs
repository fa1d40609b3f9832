//! Tests of service dependencies, readiness checks and restarts.

use super::*;
use crate::vagga::config::command::Restart;

const MS: Duration = Duration::from_millis(1);

fn after(children: &[usize]) -> Rules {
    Rules {
        after: children.to_vec(),
        ..Rules::default()
    }
}

fn ready_within(seconds: u64) -> Rules {
    Rules {
        ready_within: Some(Duration::from_secs(seconds)),
        ..Rules::default()
    }
}

fn restart(restart: Restart) -> Rules {
    Rules {
        restart,
        ..Rules::default()
    }
}

fn starts(actions: &[Action]) -> Vec<usize> {
    let start = |a: &Action| match a {
        Action::Start(child) => Some(*child),
        _ => None,
    };
    actions.iter().filter_map(start).collect()
}

fn notes(actions: &[Action]) -> Vec<&str> {
    actions
        .iter()
        .filter_map(|a| match a {
            Action::Note { text, .. } => Some(text.as_str()),
            _ => None,
        })
        .collect()
}

#[test]
fn a_port_of_somebody_else_is_told_while_the_child_is_waited_for() {
    let rules = Rules {
        port: Some("5432".into()),
        ..ready_within(60)
    };
    let (mut g, t, _) = begun(
        SuperviseMode::stop_on_failure,
        &[("app", after(&[1])), ("db", rules)],
    );
    let actions = run(&mut g, Event::Taken(1), t);
    assert!(notes(&actions)[0].starts_with("another program on this host is already listening on 5432"));
    assert!(starts(&actions).is_empty());
    run(&mut g, Event::Ready(1), t);
    assert!(run(&mut g, Event::Taken(1), t).is_empty());
}

#[test]
fn a_child_starts_when_all_before_it_are_ready() {
    let rules = [
        ("app", after(&[1, 2])),
        ("db", ready_within(60)),
        ("redis", ready_within(60)),
    ];
    let (mut g, t, actions) = begun(SuperviseMode::stop_on_failure, &rules);
    assert_eq!(starts(&actions), [1, 2]);
    assert_eq!(notes(&actions)[0], "waiting for db, redis");
    assert!(!g.is_ready());
    let actions = run(&mut g, Event::Ready(1), t + 812 * MS);
    assert_eq!(notes(&actions), ["ready after 812ms"]);
    assert_eq!(starts(&actions), [0; 0]);
    let actions = run(&mut g, Event::Ready(2), t + 1000 * MS);
    assert_eq!(starts(&actions), [0]);
    assert_eq!(notes(&actions), ["ready after 1s", "started"]);
    assert!(g.is_ready());
    assert!(run(&mut g, Event::Ready(2), t).is_empty(), "only once");
    assert_eq!(g.deadline(), None, "nothing is left to wake up for");
}

#[test]
fn without_ready_a_child_only_has_to_run() {
    let rules = [("a", after(&[1])), ("b", after(&[2])), ("c", Rules::default())];
    let (_, _, actions) = begun(SuperviseMode::stop_on_failure, &rules);
    assert_eq!(starts(&actions), [2, 1, 0]);
}

#[test]
fn who_has_finished_well_is_not_waited_for() {
    let rules = [("migrate", ready_within(60)), ("app", after(&[0]))];
    let (mut g, t, _) = begun(SuperviseMode::wait_all_successful, &rules);
    let actions = run(&mut g, Event::Ended(0, Status::Exited(0)), t);
    assert_eq!(starts(&actions), [1]);
    let (mut g, t, _) = begun(SuperviseMode::wait_all_successful, &rules);
    let actions = run(&mut g, Event::Ended(0, Status::Exited(3)), t);
    assert_eq!(starts(&actions), [0; 0]);
    assert_eq!(g.result(), Some(3), "who was never started has ended");
}

fn job() -> Rules {
    Rules {
        job: true,
        ..Rules::default()
    }
}

#[test]
fn a_job_is_waited_for_until_it_has_ended_well_and_the_group_goes_on() {
    let rules = [
        ("db", Rules::default()),
        ("migrate", job()),
        ("tests", after(&[1])),
    ];
    let (mut g, t, actions) = begun(SuperviseMode::stop_on_failure, &rules);
    assert_eq!(starts(&actions), [0, 1]);
    assert!(!g.is_ready());
    let actions = run(&mut g, Event::Ended(1, Status::Exited(0)), t);
    assert_eq!((starts(&actions), g.is_ready()), (vec![2], true));
    run(&mut g, Event::Ended(2, Status::Exited(5)), t);
    run(&mut g, Event::Ended(0, Status::Signaled(SIGTERM)), t);
    assert_eq!(g.result(), Some(5));

    let (mut g, t, _) = begun(SuperviseMode::stop_on_failure, &rules);
    let actions = run(&mut g, Event::Ended(1, Status::Exited(3)), t);
    assert!(starts(&actions).is_empty());
    run(&mut g, Event::Ended(0, Status::Signaled(SIGTERM)), t);
    assert_eq!(g.result(), Some(3));

    let (mut g, t, _) = begun(SuperviseMode::stop_on_failure, &[("a", job())]);
    run(&mut g, Event::Ended(0, Status::Exited(0)), t);
    assert_eq!(g.result(), Some(0), "nothing is left to do");
}

#[test]
fn a_good_end_covers_nobody_who_has_not_run_or_needed_the_one_that_ended() {
    let rules = [
        ("db", ready_within(60)),
        ("tests", after(&[0])),
        ("report", after(&[1])),
        ("other", Rules::default()),
    ];
    // Each case lists the service that exits, whether the database is ready by then, and the services
    // reported as unfinished.
    for (child, ready, named) in [
        (3, false, vec![1, 2]),
        (3, true, vec![]),
        (0, true, vec![1, 2]),
        (1, true, vec![2]),
        (2, true, vec![]),
    ] {
        let (mut g, t, _) = begun(SuperviseMode::stop_on_failure, &rules);
        if ready {
            run(&mut g, Event::Ready(0), t);
        }
        let actions = run(&mut g, Event::Ended(child, Status::Exited(0)), t);
        let told = actions.iter().filter_map(|a| match a {
            Action::Note { child, .. } => Some(*child),
            _ => None,
        });
        assert_eq!(told.collect::<Vec<_>>(), named);
        for other in 0..4 {
            run(&mut g, Event::Ended(other, Status::Signaled(SIGTERM)), t);
        }
        assert_eq!(g.result(), Some(if named.is_empty() { 0 } else { 121 }));
    }
}

#[test]
fn a_child_that_is_not_ready_in_time_ends_the_group() {
    let rules = [("db", ready_within(60)), ("app", after(&[0]))];
    let (mut g, t, _) = begun(SuperviseMode::wait_all_successful, &rules);
    let due = t + Duration::from_secs(60);
    assert_eq!(g.deadline(), Some(due));
    assert!(run(&mut g, Event::Deadline, due - MS).is_empty());
    let actions = run(&mut g, Event::Deadline, due);
    assert!(matches!(&actions[0], Action::Out(line) if line.contains("db:100 is not ready after 1m")));
    assert_eq!(actions[1..], [Action::Signal(0, SIGTERM)]);
    run(&mut g, Event::Ended(0, Status::Signaled(SIGTERM)), due);
    assert_eq!(g.result(), Some(121));
}

#[test]
fn with_restart_it_is_stopped_and_started_again() {
    let rules = [(
        "db",
        Rules {
            restart: Restart::on_failure,
            ..ready_within(1)
        },
    )];
    let (mut g, t, _) = begun(SuperviseMode::stop_on_failure, &rules);
    let late = t + Duration::from_secs(1);
    let actions = run(&mut g, Event::Deadline, late);
    assert_eq!(actions[1..], [Action::Signal(0, SIGTERM)]);
    assert_eq!(g.deadline(), Some(late + GRACE));
    let actions = run(&mut g, Event::Deadline, late + GRACE);
    assert_eq!(actions, [Action::Signal(0, SIGKILL)]);
    let actions = run(&mut g, Event::Ended(0, Status::Exited(0)), late + GRACE);
    assert_eq!(
        notes(&actions),
        ["exited with code 0, restarting in 100ms"],
        "late is a failure whatever the status"
    );
    let actions = run(&mut g, Event::Deadline, late + GRACE + 100 * MS);
    assert_eq!(starts(&actions), [0]);
    assert_eq!(
        g.deadline(),
        Some(late + GRACE + 1100 * MS),
        "it has as long again"
    );
}

#[test]
fn pauses_double_up_to_ten_seconds_and_start_anew_after_a_stable_run() {
    let rules = [("a", restart(Restart::always))];
    let (mut g, mut now, _) = begun(SuperviseMode::stop_on_failure, &rules);
    let mut pauses = Vec::new();
    let mut crash = |run_time: Duration| {
        now += run_time;
        run(&mut g, Event::Ended(0, Status::Exited(1)), now);
        let due = g.deadline().unwrap();
        pauses.push(due.duration_since(now).as_millis());
        now = due;
        assert_eq!(starts(&run(&mut g, Event::Deadline, now)), [0]);
    };
    (0..9).for_each(|_| crash(MS));
    crash(Duration::from_secs(10));
    assert_eq!(pauses, [100, 200, 400, 800, 1600, 3200, 6400, 10000, 10000, 100]);
}

#[test]
fn restart_decides_before_the_mode() {
    let cases = [
        (Restart::on_failure, 1, true),
        (Restart::on_failure, 0, false),
        (Restart::always, 0, true),
        (Restart::never, 1, false),
    ];
    for mode in [SuperviseMode::stop_on_failure, SuperviseMode::wait_all_successful] {
        for (policy, code, again) in cases {
            let (mut g, t, _) = begun(mode, &[("a", restart(policy)), ("b", Rules::default())]);
            run(&mut g, Event::Ended(0, Status::Exited(code)), t);
            assert_eq!(g.deadline() == Some(t + 100 * MS), again, "{policy:?} {code}");
            let leaves = mode == SuperviseMode::wait_all_successful && code == 0;
            assert_eq!(g.is_stopping(), !again && !leaves);
        }
    }
}

#[test]
fn a_shutdown_ends_pauses_and_restarts() {
    let rules = [
        ("a", restart(Restart::always)),
        ("b", restart(Restart::always)),
        ("c", after(&[0])),
    ];
    let (mut g, t, _) = begun(SuperviseMode::stop_on_failure, &rules);
    run(&mut g, Event::Ended(0, Status::Exited(1)), t);
    let actions = run(&mut g, Event::Signal(SIGINT), t);
    let told: Vec<usize> = (0..3)
        .filter(|c| actions.contains(&Action::Signal(*c, SIGINT)))
        .collect();
    assert_eq!(told, [1, 2]);
    run(&mut g, Event::Ended(1, Status::Exited(1)), t);
    run(&mut g, Event::Ended(2, Status::Signaled(SIGINT)), t);
    assert_eq!(g.result(), Some(130));
}

#[test]
fn who_could_not_start_a_second_time_ends_the_group() {
    let (mut g, t, _) = begun(SuperviseMode::stop_on_failure, &[("a", restart(Restart::always))]);
    run(&mut g, Event::Ended(0, Status::Exited(1)), t);
    assert_eq!(g.step(Event::Deadline, t + 100 * MS, true), [Action::Start(0)]);
    g.step(Event::NotStarted(0), t + 100 * MS, true);
    assert_eq!(g.result(), Some(127));
}

#[test]
fn a_death_sentence_leaves_time_to_end() {
    let (mut g, t, _) = begun(SuperviseMode::stop_on_failure, &[("a", restart(Restart::always))]);
    assert_eq!(
        run(&mut g, Event::Abandoned(libc::SIGHUP), t),
        [Action::Signal(0, SIGTERM)]
    );
    assert_eq!(g.deadline(), Some(t + GRACE));
    run(&mut g, Event::Ended(0, Status::Signaled(SIGKILL)), t);
    assert_eq!(g.result(), Some(129));
}

#[test]
fn time_does_not_pass_while_vagga_is_stopped() {
    let (mut g, t, _) = begun(SuperviseMode::stop_on_failure, &[("db", ready_within(60))]);
    run(&mut g, Event::Signal(SIGTSTP), t + 10_000 * MS);
    run(&mut g, Event::Signal(SIGCONT), t + 1_000_000 * MS);
    assert_eq!(g.deadline(), Some(t + 1_050_000 * MS));
}

#[test]
fn who_is_stopped_by_hand_ends_nobody_else_and_can_start_again() {
    let (mut g, t, _) = begun(
        SuperviseMode::stop_on_failure,
        &[("web", restart(Restart::always)), ("db", Rules::default())],
    );
    let actions = run(&mut g, Event::Asked(0, Wish::Stop), t);
    assert_eq!(actions, [Action::Signal(0, SIGTERM)]);
    assert_eq!(g.deadline(), Some(t + GRACE), "then it is killed");
    run(&mut g, Event::Ended(0, Status::Signaled(SIGTERM)), t);
    assert!(g.is_settled(0) && !g.is_stopping() && g.deadline().is_none());
    assert_eq!(starts(&run(&mut g, Event::Asked(0, Wish::Restart), t)), [0]);
    assert!(run(&mut g, Event::Asked(0, Wish::Restart), t).contains(&Action::Signal(0, SIGTERM)));
    assert_eq!(starts(&run(&mut g, Event::Ended(0, Status::Exited(1)), t)), [0]);
    for child in [0, 1] {
        run(&mut g, Event::Asked(child, Wish::Stop), t);
        run(&mut g, Event::Ended(child, Status::Exited(1)), t);
    }
    assert_eq!(g.result(), Some(0), "none is left");
}

#[test]
fn who_waits_for_a_child_that_is_stopped_does_not_keep_the_group() {
    let (mut g, t, _) = begun(
        SuperviseMode::stop_on_failure,
        &[("app", after(&[1])), ("db", ready_within(60))],
    );
    assert!(starts(&run(&mut g, Event::Asked(0, Wish::Restart), t)).is_empty());
    run(&mut g, Event::Asked(1, Wish::Stop), t);
    run(&mut g, Event::Ended(1, Status::Exited(0)), t);
    assert_eq!(g.result(), Some(0));
}

#[test]
fn a_group_ends_with_its_last_job_when_others_wait_for_a_stopped_child() {
    let job = Rules {
        job: true,
        ..Rules::default()
    };
    let (mut g, t, _) = begun(
        SuperviseMode::stop_on_failure,
        &[("job", job), ("db", after(&[0])), ("app", after(&[1]))],
    );
    run(&mut g, Event::Asked(1, Wish::Stop), t);
    assert_eq!(g.result(), None, "the job runs");
    run(&mut g, Event::Ended(0, Status::Exited(0)), t);
    assert_eq!(g.result(), Some(0));
}
