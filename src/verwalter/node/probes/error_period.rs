//! Detects the periods in which a significant share of the requests fail.

use std::time::Duration;

use sys::time::MonotonicTime;
use verwalter_model::application::requests::RequestCounts;

/// Errors matter from one in this many responses.
pub const RESPONSES_PER_ERROR: u64 = 20;
const MIN_FAILING_ROUNDS: u32 = 5;
const MIN_OUTAGE: Duration = Duration::from_secs(20);
const MIN_RECOVERY: Duration = Duration::from_secs(10);
/// An outage also ends if no request shows whether it continues.
const MAX_TIME_BETWEEN_ERRORS: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub struct ErrorPeriod {
    /// The times of the first and the last failing round.
    span: Option<(MonotonicTime, MonotonicTime)>,
    failing_rounds: u32,
    errors: u64,
    /// The number of responses within `span`.
    responses: u64,
    later_responses: u64,
    expects_recovery: bool,
}

impl ErrorPeriod {
    pub fn record(&mut self, round: RequestCounts, now: MonotonicTime) {
        let (responses, errors) = (round.requests, round.failures);
        if errors > 0 && errors * RESPONSES_PER_ERROR >= responses {
            self.span = Some((self.span.map_or(now, |(first, _)| first), now));
            self.failing_rounds += 1;
            self.expects_recovery = false;
            self.errors += errors;
            self.responses += std::mem::take(&mut self.later_responses) + responses;
        } else if self.span.is_some() {
            self.later_responses += responses;
        }
        let Some((_, last)) = self.span else { return };
        let has_recovered = now >= last + MIN_RECOVERY && (self.expects_recovery || !self.may_continue());
        let is_diluted = self.errors * RESPONSES_PER_ERROR < self.responses;
        if has_recovered || is_diluted || now >= last + MAX_TIME_BETWEEN_ERRORS {
            *self = ErrorPeriod::default();
        }
    }

    /// The errors so far came from replaced instances, so the period ends without further requests, unless one fails.
    pub fn expect_recovery(&mut self) {
        self.expects_recovery = true;
    }

    /// Returns `false` once the later responses would have included five errors at the earlier rate.
    pub fn may_continue(&self) -> bool {
        self.errors > 0 && self.later_responses < 5 * self.responses / self.errors
    }

    pub fn is_ongoing(&self, now: MonotonicTime) -> bool {
        self.may_continue() && self.span.is_some_and(|(_, last)| now < last + MIN_RECOVERY)
    }

    /// Returns the requests from the first to the last failing round.
    pub fn counts(&self) -> RequestCounts {
        RequestCounts {
            requests: self.responses,
            failures: self.errors,
        }
    }

    pub fn duration(&self) -> Duration {
        self.span
            .map_or(Duration::ZERO, |(first, last)| last.duration_since(first))
    }

    pub fn is_outage(&self) -> bool {
        self.failing_rounds >= MIN_FAILING_ROUNDS && self.duration() >= MIN_OUTAGE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first and the last second of the outage. `traffic` maps a second to its responses and errors.
    fn outage(traffic: impl Fn(u64) -> (u64, bool)) -> Option<(u64, u64)> {
        let mut period = ErrorPeriod::default();
        let seconds = Vec::from_iter((0..1000).step_by(2).filter(|second| {
            let (responses, is_failing) = traffic(*second);
            // A busy site always has a few errors.
            let errors = if is_failing { responses } else { responses / 100 };
            period.record(
                RequestCounts {
                    requests: responses,
                    failures: errors,
                },
                MonotonicTime::from_millis(second * 1000),
            );
            period.is_outage()
        }));
        Some((*seconds.first()?, *seconds.last()?))
    }

    #[test]
    fn only_sustained_errors_are_an_outage() {
        assert_eq!(
            outage(|second| (1000, (100..=200).contains(&second))),
            Some((120, 208))
        );
        assert_eq!(outage(|second| (1000, second % 60 < 10)), None);
        assert_eq!(outage(|second| (1, second % 100 == 0)), None);
        // A quiet site has one visitor per minute, and then none.
        assert_eq!(
            outage(|second| (u64::from(second % 60 == 0 && second <= 300), true)),
            Some((240, 598))
        );
    }

    #[test]
    fn an_outage_of_replaced_instances_ends_without_visitors_unless_another_request_fails() {
        for last_error in [30, 34] {
            let mut period = ErrorPeriod::default();
            for second in 0..60 {
                if second == 32 {
                    period.expect_recovery();
                }
                let failures = u64::from(second <= last_error);
                let round = RequestCounts {
                    requests: failures,
                    failures,
                };
                period.record(round, MonotonicTime::from_millis(second * 1000));
            }
            assert_eq!(period.is_outage(), last_error == 34);
        }
    }
}
