use common::daemon::page_request::REDIRECT_LOOP_STATUS;

use super::Comparison::{Better, Same, Unknown, Worse};
use super::*;

fn with_root(status: u16) -> ReleaseEvidence {
    let response = RootResult {
        url: "https://shop.test/".into(),
        status,
        ..RootResult::default()
    };
    let roots = RootEvidence {
        responses: [("shop.test".into(), response)].into(),
        excuses_errors: true,
        failing_for: MIN_FAILURE_DURATION,
        ..RootEvidence::default()
    };
    ReleaseEvidence {
        roots,
        has_working_service: true,
        ..ReleaseEvidence::default()
    }
}

fn with_crashing_worker(mut evidence: ReleaseEvidence) -> ReleaseEvidence {
    let failure = Failure {
        service: Some("worker".into()),
        affects_visitors: false,
        ..Failure::of_site(Cause::Instances, String::new())
    };
    evidence.instances.push(InstanceEvidence {
        failure,
        duration: MIN_FAILURE_DURATION,
        is_excused: false,
    });
    evidence
}

fn comparison(before: ReleaseEvidence, after: ReleaseEvidence) -> Comparison {
    compare(&before, &after, MIN_FAILURE_PERCENT).comparison
}

#[test]
fn a_root_is_compared_with_its_earlier_status() {
    let always_worse = [400, 500, 502, 503, REDIRECT_LOOP_STATUS, 0];
    for (before, after, expected) in [
        (200, &always_worse[..], Worse),
        (200, &[403, 404], Worse),
        // A login responds with a form, a challenge or a redirect to another host.
        (200, &[200, 204, 401, 302], Same),
        (404, &always_worse, Worse),
        (404, &[200, 403, 404], Same),
        (401, &[403], Same),
        (500, &[500, 502], Same),
        (500, &[200, 404], Better),
    ] {
        for after in after {
            assert_eq!(
                comparison(with_root(before), with_root(*after)),
                expected,
                "{before} {after}"
            );
        }
    }
}

#[test]
fn a_first_release_fails_with_an_endless_redirect_but_not_without_a_home_page() {
    let reason = |status| {
        let judgement = compare(
            &ReleaseEvidence::default(),
            &with_root(status),
            MIN_FAILURE_PERCENT,
        );
        judgement.overdue_failure().map(|failure| failure.reason.clone())
    };
    assert_eq!(
        reason(REDIRECT_LOOP_STATUS).unwrap(),
        "https://shop.test/ redirects endlessly"
    );
    assert_eq!(reason(404), None);
}

#[test]
fn a_crashing_worker_does_not_make_a_release_worse_that_may_have_repaired_the_site() {
    for (before, after, expected) in [(200, 200, Worse), (500, 200, Better), (500, 500, Unknown)] {
        assert_eq!(
            comparison(with_root(before), with_crashing_worker(with_root(after))),
            expected
        );
    }
    let crashing = || with_crashing_worker(with_root(200));
    assert_eq!(comparison(crashing(), crashing()), Same);
    assert_eq!(comparison(crashing(), with_root(200)), Better);
}
