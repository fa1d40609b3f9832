use super::*;
use crate::carrier::lines::Upgrade;
use crate::carrier::record::tests::said;
use crate::carrier::told::Running;

fn follower(wait: u64) -> Follower {
    Follower::new(&said("v2"), wait, 0)
}

/// Returns a status in which alpha and beta have the image and run their scheduled `versions`.
fn course(versions: [&str; 2]) -> Course {
    let machine = |version: &str| Machine {
        part: 1.0,
        why: None,
        scheduled: Some(version.into()),
        runs: Some(Running {
            version: version.into(),
            state: State::Runs,
            is_observed: false,
        }),
        ..Machine::default()
    };
    let machines = ["alpha", "beta"]
        .map(String::from)
        .into_iter()
        .zip(versions.map(machine));
    Course {
        machines: machines.collect(),
        ..Course::default()
    }
}

fn upgrade(from: &str, to: &str) -> Option<Upgrade> {
    Some(Upgrade {
        from: from.into(),
        to: to.into(),
        ..Upgrade::default()
    })
}

fn set(course: &mut Course, name: &str, state: State) {
    course
        .machines
        .get_mut(name)
        .unwrap()
        .runs
        .as_mut()
        .unwrap()
        .state = state;
}

#[test]
fn a_version_runs_when_it_has_been_ready_everywhere_for_a_while() {
    let mut follower = follower(900_000);
    let (lines, code) = follower.step(&course(["v2", "v1"]), 0);
    assert_eq!(
        (&lines[1..], code),
        (&["v2 is running on alpha".to_string()][..], None)
    );
    // Long pauses during a rollout are not a failure.
    assert_eq!(follower.step(&course(["v2", "v1"]), 300_000), (vec![], None));
    let mut all = course(["v2", "v2"]);
    assert_eq!(follower.step(&all, 301_000).1, None);
    set(&mut all, "beta", State::Starts);
    assert_eq!(follower.step(&all, 305_000).1, None);
    set(&mut all, "beta", State::Runs);
    assert_eq!(follower.step(&all, 307_000).1, None);
    all.upgrade = upgrade("v1", "v2");
    assert_eq!(follower.step(&all, 313_000).1, None);
    all.upgrade = upgrade("v2", "v2");
    assert_eq!(
        follower.step(&all, 314_000),
        (
            vec!["shop v2 is running on 2 of 2 nodes after 5m14s".into()],
            Some(0)
        )
    );
}

#[test]
fn success_waits_until_new_instances_have_stayed_up() {
    let mut observed = course(["v2", "v2"]);
    let beta = observed.machines.get_mut("beta").unwrap();
    beta.runs.as_mut().unwrap().is_observed = true;
    let mut patient = follower(900_000);
    assert_eq!(patient.step(&observed, 0).1, None);
    assert_eq!(patient.step(&observed, 19_000).1, None);
    assert_eq!(patient.step(&course(["v2", "v2"]), 20_000).1, Some(0));
    let mut hurried = follower(10_000);
    assert_eq!(hurried.step(&observed, 0).1, None);
    assert_eq!(hurried.step(&observed, 10_000).1, Some(0));
}

#[test]
fn a_name_that_stands_for_other_content_is_not_a_success() {
    let mut other = course(["v2", "v2"]);
    other.content = Some("other".into());
    let (lines, code) = follower(0).step(&other, 0);
    assert!(code == Some(UNFINISHED) && lines[0].contains("same version name"));
    other.content = Some(said("v2").content_digest());
    assert_eq!(follower(0).step(&other, 0).1, Some(0));
}

#[test]
fn a_version_that_loses_by_name_is_reported_within_seconds() {
    for (active, expected) in [("v10", Some(UNFINISHED)), ("v1", None)] {
        let (mut follower, course) = (follower(900_000), course([active, active]));
        assert_eq!(follower.step(&course, 0).1, None);
        assert_eq!(follower.step(&course, 10_000).1, expected, "{active}");
    }
}

#[test]
fn what_goes_back_ends_with_its_reason_when_the_former_version_runs() {
    let mut follower = follower(900_000);
    let mut tried = course(["v2", "v1"]);
    set(
        &mut tried,
        "alpha",
        State::Fails(vec!["web crashes".into(), "no such option".into()]),
    );
    assert!(follower.step(&tried, 0).0.contains(&"v2 failed on alpha".into()));
    let mut back = course(["v1", "v1"]);
    set(&mut back, "alpha", State::Starts);
    assert_eq!(follower.step(&back, 11_000).1, None);
    let (lines, code) = follower.step(&course(["v1", "v1"]), 12_000);
    let expected = [
        "alpha: web crashes",
        "  | no such option",
        "shop v2 was rolled back to v1, which is running on 2 of 2 nodes",
    ];
    assert_eq!(
        (lines, code),
        (expected.map(String::from).to_vec(), Some(WENT_BACK))
    );
}

#[test]
fn what_was_given_up_before_says_how_it_is_tried_again() {
    let mut back = course(["v1", "v1"]);
    assert_eq!(follower(900_000).step(&back, 0).1, None, "it has not begun");
    back.upgrade = Some(Upgrade {
        failed: Some("v2".into()),
        why: Some("it crashes".into()),
        ..upgrade("v1", "v1").unwrap()
    });
    let (lines, code) = follower(900_000).step(&back, 0);
    assert!(
        code == Some(WENT_BACK) && lines[1].ends_with("`verwalter retry shop`"),
        "{lines:?}"
    );
}

#[test]
fn a_newer_version_ends_the_wait() {
    let mut later = course(["v3", "v1"]);
    later.newer.insert("v3".into());
    let (lines, code) = follower(900_000).step(&later, 0);
    assert!(
        code == Some(UNFINISHED) && lines[1].contains("was superseded by v3"),
        "{lines:?}"
    );
}

#[test]
fn what_is_wrong_and_stays_so_is_named_after_a_minute() {
    let mut full = course(["v2", "v1"]);
    let beta = full.machines.get_mut("beta").unwrap();
    (beta.part, beta.why) = (0.0, Some("no room: 5 MB are needed".into()));
    let mut unused = Course::default();
    unused.machines.insert(
        "alpha".into(),
        Machine {
            part: 1.0,
            ..Machine::default()
        },
    );
    let mut split = course(["v1", "v1"]);
    split.lacks_leader = Some("no quorum".into());
    for (course, words) in [
        (full, "beta has received 0 %: no room: 5 MB"),
        (unused, "no role uses the image"),
        (split, "is waiting: no quorum"),
    ] {
        let mut follower = follower(900_000);
        assert_eq!(
            (follower.step(&course, 0).1, follower.step(&course, 59_000).1),
            (None, None)
        );
        let (lines, code) = follower.step(&course, 60_000);
        assert!(
            code == Some(UNFINISHED) && lines.iter().any(|line| line.contains(words)),
            "{lines:?}"
        );
    }
}

#[test]
fn without_waiting_it_ends_when_a_second_machine_has_the_image() {
    let mut two = course(["v1", "v1"]);
    two.machines.insert("gamma".into(), Machine::default());
    assert_eq!(follower(0).step(&two, 0).1, Some(0));
    two.machines.get_mut("beta").unwrap().part = 0.9;
    assert_eq!(follower(0).step(&two, 0).1, None);
}
