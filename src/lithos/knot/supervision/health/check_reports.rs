//! Limits the reports of a failing check. Each report wakes the supervisor and reaches the cluster's leader.

use std::time::{Duration, Instant};

use super::HealthCheckEvent;
use crate::knot::message::FailingCheck;

/// The minimum time before the first reason, and between two reasons. Most services are ready sooner.
const MIN_REPORT_INTERVAL: Duration = Duration::from_secs(2);
const MAX_REASON_CHARS: usize = 400;

#[derive(Debug)]
pub struct CheckReporter {
    reported: Option<FailingCheck>,
    reported_at: Instant,
}

impl CheckReporter {
    pub fn new(now: Instant) -> CheckReporter {
        CheckReporter {
            reported: None,
            reported_at: now,
        }
    }

    pub fn is_unhealthy(&self) -> bool {
        self.reported.as_ref().is_some_and(|check| check.is_unhealthy)
    }

    /// Returns an event if the change is worth a report. `check` is `None` if no check is failing.
    pub fn update(&mut self, mut check: Option<FailingCheck>, now: Instant) -> Option<HealthCheckEvent> {
        check
            .iter_mut()
            .for_each(|check| check.reason = shorten(&check.reason));
        let state = |check: &Option<FailingCheck>| {
            let unhealthy = check.as_ref().filter(|check| check.is_unhealthy);
            unhealthy.map(|check| check.is_unresponsive)
        };
        // Timestamps and durations in a command's output differ in every run.
        let words = |check: &Option<FailingCheck>| Some(check.as_ref()?.reason.replace(char::is_numeric, ""));
        let is_due = check.is_none() || now >= self.reported_at + MIN_REPORT_INTERVAL;
        let has_changed =
            state(&check) != state(&self.reported) || is_due && words(&check) != words(&self.reported);
        has_changed.then(|| {
            (self.reported, self.reported_at) = (check.clone(), now);
            HealthCheckEvent::Check(check)
        })
    }
}

/// Keeps the start, which names the check, and the end, which has the last output.
fn shorten(reason: &str) -> String {
    let mut characters = Vec::from_iter(reason.chars());
    if characters.len() > MAX_REASON_CHARS {
        characters.splice(
            MAX_REASON_CHARS / 2..characters.len() - MAX_REASON_CHARS / 2,
            ['…'],
        );
    }
    characters.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_changes_are_immediate_and_reasons_are_stable() {
        let start = Instant::now();
        let mut reporter = CheckReporter::new(start);
        for (secs, reason, is_unhealthy, is_reported) in [
            (1, Some("refused after 1 ms"), false, false),
            (2, Some("refused after 1 ms"), false, true),
            (5, Some("refused after 12 ms"), false, false),
            (6, Some("no database"), false, true),
            (6, None, false, true),
            (7, Some("timed out"), true, true),
            (7, None, false, true),
            (20, None, false, false),
        ] {
            let check = reason.map(|reason| FailingCheck {
                is_unhealthy,
                is_unresponsive: false,
                reason: reason.into(),
            });
            let event = reporter.update(check, start + Duration::from_secs(secs));
            assert_eq!(event.is_some(), is_reported, "{secs} {reason:?}");
        }
    }
}
