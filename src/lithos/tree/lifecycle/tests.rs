//! Unit tests for individual rules of the lifecycle state machine.

use super::overdue::GRACE;
use super::*;

const NORMAL: End = End {
    normal: true,
    ..FAILURE
};
const FAILURE: End = End::FAILURE;

fn instance(name: &str, json: &str) -> Instance {
    Instance {
        name: name.into(),
        json: json.into(),
        image: None,
        restart_timeout: 2000,
        backoff: None,
        waits: false,
        silent: false,
        output_log: None,
        ports: Vec::new(),
        address: None,
        places: Some(Vec::new()),
    }
}

pub(super) fn entry(json: &str, count: u32) -> Entry {
    let instances = (0..count)
        .map(|n| instance(&format!("app/web.{n}"), json))
        .collect();
    Entry {
        instances,
        ..Entry::default()
    }
}

pub(super) fn said(entry: Option<Reading<Entry>>) -> Readings {
    let entries = entry
        .into_iter()
        .map(|entry| ("web".to_string(), entry))
        .collect();
    Reading::Good([("app".to_string(), Reading::Good(entries))].into())
}

/// Builds a discovered running container of the entry `app/web`.
pub(super) fn found(index: u32, json: &str) -> Found {
    Found {
        name: format!("app/web.{index}"),
        pid: 5,
        json: json.into(),
        image: None,
        started: None,
        ends: 0,
        ready: Some(true),
        claims: None,
    }
}

/// Formats `actions` as short strings for assertions.
pub(super) fn words(actions: &[Action]) -> Vec<String> {
    let word = |action: &Action| match action {
        Action::Start(instance) => format!("start {} {}", instance.name, instance.json),
        Action::Stop(name) => format!("stop {name}"),
        Action::Kill(name) => format!("kill {name}"),
        Action::Clean { name, for_good } => {
            format!("clean {name}{}", if *for_good { " for good" } else { "" })
        }
        Action::Wait { instance, behind } => format!("wait {} for {}", instance.name, behind.name),
        Action::Finish => "finish".into(),
    };
    actions.iter().map(word).collect()
}

/// Builds a state machine in which all instances of `desired` are running and ready, with PIDs starting at 1.
pub(super) fn running(what: Entry) -> Lifecycle {
    let mut lifecycle = Lifecycle::new(1);
    let names: Vec<String> = what.instances.iter().map(|i| i.name.clone()).collect();
    lifecycle.configure(&said(Some(Reading::Good(what))), 0);
    for (name, pid) in names.iter().zip(1..) {
        lifecycle.handle(name, Event::Started(pid), 0);
        lifecycle.handle(name, Event::Ready(true), 0);
    }
    lifecycle
}

#[test]
fn crash_loop_starts_once_per_restart_timeout() {
    let mut lifecycle = running(entry("a", 1));
    assert_eq!(
        words(&lifecycle.handle("app/web.0", Event::Ended(FAILURE), 10)),
        ["clean app/web.0"]
    );
    assert_eq!((lifecycle.deadline(), lifecycle.queue()), (Some(2000), 1));
    assert!(lifecycle.tick(1999).is_empty());
    assert_eq!(words(&lifecycle.tick(2000)), ["start app/web.0 a"]);
    lifecycle.handle("app/web.0", Event::Started(7), 2100);
    lifecycle.handle("app/web.0", Event::Ended(FAILURE), 2200);
    assert_eq!(
        lifecycle.deadline(),
        Some(4000),
        "counted from the start, not from the end"
    );
    assert_eq!(
        (lifecycle.figures.total.failures, lifecycle.figures.total.started),
        (2, 2)
    );
}

#[test]
fn another_image_under_the_same_name_replaces_what_runs() {
    let of = |inode: u64| {
        let mut entry = entry("a", 1);
        entry.instances[0].image = Some((inode, 0));
        said(Some(Reading::Good(entry)))
    };
    let mut lifecycle = Lifecycle::new(1);
    lifecycle.configure(&of(1), 0);
    lifecycle.made_from("app/web.0", Some((1, 0)));
    lifecycle.handle("app/web.0", Event::Started(5), 0);
    assert_eq!(words(&lifecycle.configure(&of(1), 1)), [""; 0]);
    assert_eq!(words(&lifecycle.configure(&of(2), 2)), ["stop app/web.0"]);
    lifecycle.handle("app/web.0", Event::Ended(NORMAL), 3);
    // The image symlink changed again without a reload. The container with the newest image must keep
    // running.
    lifecycle.made_from("app/web.0", Some((3, 0)));
    assert_eq!(
        words(&lifecycle.handle("app/web.0", Event::Started(6), 4)),
        [""; 0]
    );
    assert_eq!(words(&lifecycle.configure(&of(3), 5)), [""; 0]);
    // The symlink changed and a reload ran while a container was starting from the old image.
    lifecycle.handle("app/web.0", Event::Ended(NORMAL), 9000);
    lifecycle.configure(&of(4), 9001);
    lifecycle.made_from("app/web.0", Some((3, 0)));
    assert_eq!(lifecycle.preview()["app/web.0"], Verdict::Replace);
    // The image of a container that an older version has started is unknown.
    let mut lifecycle = Lifecycle::new(1);
    lifecycle.adopt(found(0, "a"), 0);
    assert_eq!(words(&lifecycle.configure(&of(1), 1)), [""; 0]);
}

#[test]
fn what_lived_longer_restarts_at_once() {
    let mut lifecycle = running(entry("a", 1));
    let actions = lifecycle.handle("app/web.0", Event::Ended(NORMAL), 5000);
    assert_eq!(words(&actions), ["clean app/web.0", "start app/web.0 a"]);
    assert_eq!(
        (lifecycle.figures.total.deaths, lifecycle.figures.total.failures),
        (1, 0)
    );
}

#[test]
fn throttle_survives_a_reload_and_an_exec() {
    let mut lifecycle = running(entry("a", 1));
    lifecycle.handle("app/web.0", Event::Ended(FAILURE), 10);
    let text = serde_json::to_string(&lifecycle).unwrap();
    let mut lifecycle: Lifecycle = serde_json::from_str(&text).unwrap();
    assert!(lifecycle
        .configure(&said(Some(Reading::Good(entry("a", 1)))), 20)
        .is_empty());
    assert_eq!(lifecycle.deadline(), Some(2000));
    let actions = lifecycle.configure(&said(Some(Reading::Good(entry("b", 1)))), 30);
    assert_eq!(words(&actions), ["start app/web.0 b"], "an upgrade does not wait");
}

#[test]
fn errors_keep_what_was_good_and_only_removal_retires() {
    let broken = || Reading::Broken("typo".to_string());
    let kept = [
        broken(),
        Reading::Good([("app".to_string(), Reading::Broken("typo".into()))].into()),
        said(Some(Reading::Broken("typo".into()))),
    ];
    for readings in kept {
        let mut lifecycle = running(entry("a", 1));
        assert!(lifecycle.configure(&readings, 5).is_empty(), "{readings:?}");
        let actions = lifecycle.handle("app/web.0", Event::Ended(NORMAL), 9000);
        assert_eq!(words(&actions), ["clean app/web.0", "start app/web.0 a"]);
    }
    for readings in [said(None), Reading::Good([].into())] {
        let mut lifecycle = running(entry("a", 1));
        assert_eq!(words(&lifecycle.configure(&readings, 5)), ["stop app/web.0"]);
        lifecycle.told("app/web.0", 1000, 5);
        assert!(lifecycle.configure(&readings, 6).is_empty(), "told once");
        let actions = lifecycle.handle("app/web.0", Event::Ended(NORMAL), 7);
        assert_eq!(words(&actions), ["clean app/web.0 for good"]);
        assert_eq!(lifecycle.alive().count(), 0);
    }
}

#[test]
fn adopted_without_any_good_configuration_is_left_alone() {
    let mut lifecycle = Lifecycle::new(1);
    assert!(lifecycle.adopt(found(0, "a"), 100));
    assert!(!lifecycle.adopt(found(0, "b"), 100), "a name is adopted once");
    assert!(lifecycle
        .configure(&Reading::Broken("typo".into()), 100)
        .is_empty());
    assert_eq!(
        words(&lifecycle.configure(&said(Some(Reading::Good(entry("b", 1)))), 200)),
        ["stop app/web.0"]
    );
    let actions = lifecycle.handle("app/web.0", Event::Ended(NORMAL), 201);
    assert_eq!(
        words(&actions),
        ["clean app/web.0", "start app/web.0 b"],
        "not throttled"
    );
}

#[test]
fn a_rollout_goes_on_when_what_was_taken_over_is_ready() {
    for (ready, next) in [
        (Some(true), vec!["stop app/web.1"]),
        (None, vec![]),
        (Some(false), vec![]),
    ] {
        let mut lifecycle = Lifecycle::new(1);
        let new = Found {
            ready,
            ..found(0, "b")
        };
        for found in [new, found(1, "a"), found(2, "a")] {
            assert!(lifecycle.adopt(found, 1));
        }
        let rolling = Entry {
            max_unavailable: Some(1),
            ..entry("b", 3)
        };
        let actions = lifecycle.configure(&said(Some(Reading::Good(rolling))), 2);
        assert_eq!(words(&actions), next, "{ready:?}");
        let actions = lifecycle.handle("app/web.0", Event::Ready(true), 3);
        assert_eq!(actions.len(), 1 - next.len(), "{ready:?}");
    }
}

#[test]
fn instances_come_and_go_without_touching_the_others() {
    let mut lifecycle = running(entry("a", 2));
    let actions = lifecycle.configure(&said(Some(Reading::Good(entry("a", 1)))), 5);
    assert_eq!(words(&actions), ["stop app/web.1"]);
    let mut lifecycle = running(entry("a", 1));
    let actions = lifecycle.configure(&said(Some(Reading::Good(entry("a", 3)))), 5);
    assert_eq!(words(&actions), ["start app/web.1 a", "start app/web.2 a"]);
}

#[test]
fn all_change_at_once_by_default() {
    let mut lifecycle = running(entry("a", 2));
    let actions = lifecycle.configure(&said(Some(Reading::Good(entry("b", 2)))), 5);
    assert_eq!(words(&actions), ["stop app/web.0", "stop app/web.1"]);
}

#[test]
fn surge_starts_before_it_stops() {
    let rolling = |json: &str| Entry {
        spares: vec![instance("app/web.2", json)],
        max_unavailable: Some(0),
        ..entry(json, 2)
    };
    let mut lifecycle = running(rolling("a"));
    assert_eq!(lifecycle.alive().count(), 2, "no spare without a change");
    let mut next = rolling("b");
    next.spares[0].waits = true;
    let actions = lifecycle.configure(&said(Some(Reading::Good(next))), 5);
    assert_eq!(words(&actions), ["start app/web.2 b"]);
    assert!(
        lifecycle.handle("app/web.2", Event::Started(9), 6).is_empty(),
        "not ready yet"
    );
    assert!(
        lifecycle.handle("app/web.2", Event::Ready(false), 6).is_empty(),
        "not in its time: nothing is lost"
    );
    assert_eq!(
        words(&lifecycle.handle("app/web.2", Event::Ready(true), 7)),
        ["stop app/web.0"]
    );
    let actions = lifecycle.handle("app/web.0", Event::Ended(NORMAL), 8);
    assert_eq!(words(&actions), ["clean app/web.0", "start app/web.0 b"]);
    assert_eq!(
        words(&lifecycle.handle("app/web.0", Event::Started(10), 9)),
        ["stop app/web.1"]
    );
    lifecycle.handle("app/web.1", Event::Ended(NORMAL), 10);
    assert_eq!(
        words(&lifecycle.handle("app/web.1", Event::Started(11), 11)),
        ["stop app/web.2"]
    );
    let actions = lifecycle.handle("app/web.2", Event::Ended(NORMAL), 12);
    assert_eq!(words(&actions), ["clean app/web.2 for good"]);
}

#[test]
fn unavailable_limits_how_many_change_together() {
    let rolling = |json: &str| Entry {
        max_unavailable: Some(2),
        ..entry(json, 5)
    };
    let mut lifecycle = running(rolling("a"));
    let actions = lifecycle.configure(&said(Some(Reading::Good(rolling("b")))), 5);
    assert_eq!(words(&actions), ["stop app/web.0", "stop app/web.1"]);
    lifecycle.handle("app/web.0", Event::Ended(NORMAL), 6);
    assert_eq!(
        words(&lifecycle.handle("app/web.0", Event::Started(9), 7)),
        ["stop app/web.2"]
    );
}

/// Each action completes immediately, but the actions of one batch are all issued before any of them
/// completes.
#[test]
fn a_rollout_never_has_too_few_whatever_becomes_of_their_number() {
    let rolling = |json: &str, count: u32, surge: u32, missing: usize| Entry {
        spares: (count..count + surge)
            .map(|n| instance(&format!("app/web.{n}"), json))
            .collect(),
        max_unavailable: Some(missing),
        ..entry(json, count)
    };
    for (old, new, surge, missing) in
        (0..4u32.pow(4)).map(|n| (n % 4 + 1, n / 4 % 4 + 1, n / 16 % 4, n / 64 % 4))
    {
        let missing = missing as usize;
        let mut lifecycle = running(rolling("a", old, surge, missing));
        let gap = missing.max(usize::from(surge == 0));
        let least = (old.min(new) as usize).saturating_sub(gap);
        let mut next = lifecycle.configure(&said(Some(Reading::Good(rolling("b", new, surge, missing)))), 5);
        while !next.is_empty() {
            let serve = lifecycle.groups["app/web"]
                .slots
                .values()
                .filter(|slot| slot.is_available());
            assert!(
                serve.count() >= least,
                "{old} to {new}, surge {surge}, missing {missing}: {next:?}"
            );
            let told = std::mem::take(&mut next);
            for action in told {
                next.extend(match action {
                    Action::Start(instance) => lifecycle.handle(&instance.name, Event::Started(9), 6),
                    Action::Stop(name) => lifecycle.handle(&name, Event::Ended(NORMAL), 7),
                    _ => Vec::new(),
                });
            }
        }
        let run: Vec<_> = lifecycle.groups["app/web"]
            .slots
            .values()
            .map(Slot::json)
            .collect();
        assert_eq!(
            run,
            vec![Some("b"); new as usize],
            "{old} to {new}, surge {surge}, missing {missing}"
        );
    }
}

#[test]
fn nothing_cancels_the_shutdown() {
    let mut lifecycle = running(entry("a", 2));
    assert_eq!(
        words(&lifecycle.terminate(5)),
        ["stop app/web.0", "stop app/web.1"]
    );
    assert!(lifecycle
        .configure(&said(Some(Reading::Good(entry("b", 3)))), 6)
        .is_empty());
    assert_eq!(
        words(&lifecycle.terminate(7)),
        ["stop app/web.0", "stop app/web.1"],
        "forwarded again"
    );
    lifecycle.handle("app/web.0", Event::Ended(NORMAL), 8);
    let actions = lifecycle.handle("app/web.1", Event::Ended(NORMAL), 9);
    assert_eq!(words(&actions), ["clean app/web.1 for good", "finish"]);
    assert_eq!(words(&Lifecycle::new(1).terminate(0)), ["finish"], "nothing runs");
}

#[test]
fn what_is_kept_for_the_next_start_goes_when_there_will_be_none() {
    for removed in [false, true] {
        let mut lifecycle = running(entry("a", 1));
        assert_eq!(
            words(&lifecycle.handle("app/web.0", Event::Failed { counted: true }, 5)),
            ["clean app/web.0"]
        );
        let (actions, rest) = match removed {
            true => (lifecycle.configure(&said(None), 6), vec![]),
            false => (lifecycle.terminate(6), vec!["finish"]),
        };
        assert_eq!(words(&actions), [vec!["clean app/web.0 for good"], rest].concat());
    }
}

#[test]
fn what_does_not_end_in_its_time_and_the_grace_is_killed_once() {
    let mut lifecycle = running(entry("a", 2));
    assert_eq!(lifecycle.deadline(), None);
    lifecycle.told("app/web.0", 1000, 4);
    assert_eq!(lifecycle.deadline(), None, "nobody wants it to end");
    lifecycle.configure(&said(Some(Reading::Good(entry("a", 1)))), 5);
    lifecycle.told("app/web.1", 1000, 5);
    lifecycle.told("app/web.1", 1000, 900);
    let at = 1005 + GRACE;
    assert_eq!(
        lifecycle.deadline(),
        Some(at),
        "said again, it gives no more time"
    );
    assert_eq!(lifecycle.queue(), 0);
    let text = serde_json::to_string(&lifecycle).unwrap();
    let mut lifecycle: Lifecycle = serde_json::from_str(&text).unwrap();
    assert!(lifecycle.tick(at - 1).is_empty());
    assert_eq!(words(&lifecycle.tick(at)), ["kill app/web.1"]);
    assert!(lifecycle.tick(at + 1).is_empty() && lifecycle.deadline().is_none());
    // The container survived SIGKILL, so a reload repeats the stop request.
    let same = said(Some(Reading::Good(entry("a", 1))));
    assert_eq!(words(&lifecycle.configure(&same, at + 2)), ["stop app/web.1"]);
    lifecycle.told("app/web.1", 1000, at + 2);
    let actions = lifecycle.handle("app/web.1", Event::Ended(FAILURE), at + 3);
    assert_eq!(words(&actions), ["clean app/web.1 for good"]);
    assert_eq!(lifecycle.deadline(), None);
}

#[test]
fn what_an_older_program_told_to_stop_is_told_again() {
    let mut lifecycle = running(entry("a", 2));
    lifecycle.configure(&said(Some(Reading::Good(entry("b", 2)))), 5);
    lifecycle.told("app/web.0", 1000, 5);
    lifecycle.told("app/web.1", 1000, 5);
    let mut state = serde_json::to_value(&lifecycle).unwrap();
    let slots = state["groups"]["app/web"]["slots"].as_object_mut().unwrap();
    slots["0"].as_object_mut().unwrap().remove("kill_at").unwrap();
    let mut lifecycle: Lifecycle = serde_json::from_value(state).unwrap();
    assert_eq!(words(&lifecycle.clone().terminate(6)), ["stop app/web.0"]);
    let same = said(Some(Reading::Good(entry("b", 2))));
    assert_eq!(words(&lifecycle.configure(&same, 6)), ["stop app/web.0"]);
}

#[test]
fn a_start_that_fails_counts_and_waits_and_one_without_its_socket_only_waits() {
    for (counted, failures) in [(true, 1), (false, 0)] {
        let mut lifecycle = Lifecycle::new(1);
        lifecycle.configure(&said(Some(Reading::Good(entry("a", 1)))), 0);
        lifecycle.handle("app/web.0", Event::Failed { counted }, 3);
        assert_eq!(lifecycle.figures.total.failures, failures);
        assert_eq!(lifecycle.deadline(), Some(2000));
    }
}

#[test]
fn told_to_stop_while_it_starts() {
    let mut lifecycle = Lifecycle::new(1);
    lifecycle.configure(&said(Some(Reading::Good(entry("a", 1)))), 0);
    assert_eq!(words(&lifecycle.configure(&said(None), 1)), ["stop app/web.0"]);
    lifecycle.told("app/web.0", 1000, 1);
    let actions = lifecycle.handle("app/web.0", Event::Started(4), 2);
    assert_eq!(
        words(&actions),
        ["stop app/web.0"],
        "the container has to hear it too"
    );
    assert_eq!(lifecycle.deadline(), None, "its time begins when it does");
    let actions = lifecycle.handle("app/web.0", Event::Ended(NORMAL), 3);
    assert_eq!(words(&actions), ["clean app/web.0 for good"]);
}

#[test]
fn events_about_what_is_unknown_have_no_effect() {
    let mut lifecycle = running(entry("a", 1));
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
            Event::Started(1),
            Event::Ready(true),
            Event::Ended(NORMAL),
            Event::Restarted(FAILURE),
        ] {
            assert!(lifecycle.handle(name, event, 5).is_empty(), "{name}");
        }
    }
    assert_eq!(lifecycle.alive().count(), 1);
}

#[test]
fn sockets_of_the_retired_are_not_in_use() {
    let mut lifecycle = running(entry("a", 2));
    assert_eq!(lifecycle.in_use().count(), 2);
    lifecycle.configure(&said(Some(Reading::Good(entry("a", 1)))), 5);
    assert_eq!(lifecycle.in_use().count(), 1);
    lifecycle.handle("app/web.0", Event::Ended(FAILURE), 6);
    assert_eq!(
        lifecycle.in_use().count(),
        0,
        "between two attempts nobody listens"
    );
}

#[test]
fn preview_tells_what_a_reload_would_do() {
    let mut lifecycle = Lifecycle::new(1);
    for (index, json) in [(0, "a"), (1, "b"), (7, "a")] {
        assert!(lifecycle.adopt(found(index, json), 1));
    }
    lifecycle.configure(&said(Some(Reading::Good(entry("a", 3)))), 2);
    let verdicts: Vec<_> = lifecycle.preview().into_iter().collect();
    let expected = [
        ("0", Verdict::Keep),
        ("1", Verdict::Replace),
        ("2", Verdict::Replace),
        ("7", Verdict::Stop),
    ];
    // Instance 2 is already being started at this point, so its action is not checked.
    assert_eq!(verdicts.len(), 4);
    for (index, verdict) in [expected[0], expected[1], expected[3]] {
        assert!(
            verdicts.contains(&(format!("app/web.{index}"), verdict)),
            "{verdicts:?}"
        );
    }
}

#[test]
fn starts_that_fail_pause_even_without_a_restart_timeout() {
    let mut eager = entry("a", 1);
    eager.instances[0].restart_timeout = 0;
    for counted in [true, false] {
        let mut lifecycle = Lifecycle::new(1);
        lifecycle.configure(&said(Some(Reading::Good(eager.clone()))), 0);
        let actions = lifecycle.handle("app/web.0", Event::Failed { counted }, 0);
        assert_eq!(words(&actions), ["clean app/web.0"]);
        assert_eq!(lifecycle.deadline(), Some(1000));
    }
    let mut lifecycle = running(eager.clone());
    let actions = lifecycle.handle("app/web.0", Event::Failed { counted: true }, 1);
    assert_eq!(
        words(&actions),
        ["clean app/web.0"],
        "its container was there, its process was not"
    );
    assert_eq!(lifecycle.deadline(), Some(1000));
    let Counts {
        running: left,
        failures,
        ..
    } = lifecycle.figures.total;
    assert_eq!((left, failures), (0, 1));
    let mut lifecycle = running(eager);
    let actions = lifecycle.handle("app/web.0", Event::Ended(FAILURE), 1);
    assert_eq!(
        words(&actions),
        ["clean app/web.0", "start app/web.0 a"],
        "an end is as wanted"
    );
}

#[test]
fn reload_retries_a_failing_container_without_its_backoff() {
    let mut failing = entry("a", 1);
    failing.instances[0].backoff = Some(Backoff {
        max: 600_000,
        jitter: 0,
    });
    let mut lifecycle = running(failing.clone());
    let reload = said(Some(Reading::Good(failing)));
    for now in [0, 2000, 6000] {
        lifecycle.tick(now);
        lifecycle.handle("app/web.0", Event::Started(7), now);
        lifecycle.handle("app/web.0", Event::Ended(FAILURE), now);
    }
    assert_eq!(lifecycle.deadline(), Some(14_000));
    assert_eq!(
        lifecycle.clone().configure(&reload, 7000),
        [],
        "restart-timeout still applies"
    );
    assert!(matches!(
        lifecycle.configure(&reload, 9000)[..],
        [Action::Start(_)]
    ));
    lifecycle.handle("app/web.0", Event::Started(7), 9000);
    lifecycle.handle("app/web.0", Event::Ended(FAILURE), 9000);
    assert_eq!(lifecycle.deadline(), Some(25_000));
}
