//! Decides when the probe of a health check is due, and what its results mean.
//!
//! Readiness checks, liveness checks and Docker's `healthcheck` are one machine with different [`CheckRules`]:
//!
//! | Rules | First probe | Unhealthy |
//! |---|---|---|
//! | [`CheckRules::readiness`] | at once | at the start timeout, if there is one |
//! | [`CheckRules::liveness`] | after one interval | after consecutive failures |
//! | [`CheckRules::healthcheck`] | after one interval | after consecutive failures outside the start period |
//!
//! One successful probe makes the service healthy in every case.

use std::time::{Duration, Instant};

use common::probe::{FailureKind, ProbeResult};
use common::service::ServiceHealthcheckConfig;

/// A page that fails for this long ends the start timeout. Each failure may send an error report, so such a page is
/// requested less often than a probe runs.
const BROKEN_PAGE_TIMEOUT: Duration = Duration::from_secs(10);
const BROKEN_PAGE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckRules {
    /// Whether the first probe waits for one interval. Database images rely on that delay, because the temporary server of
    /// their first start would already pass the check.
    pub delays_first_probe: bool,
    /// The time from the end of a probe to the start of the next one.
    pub interval: Duration,
    pub unhealthy_interval: Duration,
    /// The time after the start in which failures do not count. The first successful probe ends it.
    pub start_period: Duration,
    pub start_interval: Duration,
    /// Limits the first interval. The limit doubles after each probe.
    pub initial_backoff: Duration,
    /// The number of consecutive failures that makes the service unhealthy.
    pub max_failures: Option<u32>,
    /// The time within which the first probe must pass.
    pub start_timeout: Option<Duration>,
    /// Whether the start timeout counts only while the service responds.
    pub awaits_response: bool,
    /// Whether every failure, except that of a page, counts as no response.
    pub awaits_success: bool,
    /// Whether a probe that cannot run resets the failure count, instead of failing.
    pub ignores_probe_errors: bool,
}

impl CheckRules {
    pub fn liveness(interval: Duration, max_failures: u32) -> CheckRules {
        CheckRules {
            delays_first_probe: true,
            interval,
            unhealthy_interval: interval,
            start_period: Duration::ZERO,
            start_interval: interval,
            initial_backoff: Duration::MAX,
            max_failures: Some(max_failures),
            start_timeout: None,
            awaits_response: false,
            awaits_success: false,
            ignores_probe_errors: false,
        }
    }

    pub fn readiness(interval: Duration) -> CheckRules {
        CheckRules {
            delays_first_probe: false,
            max_failures: None,
            ..CheckRules::liveness(interval, 0)
        }
    }

    pub fn healthcheck(config: &ServiceHealthcheckConfig) -> CheckRules {
        let check = config.liveness_check();
        CheckRules {
            start_period: config.start_period.unwrap_or_default(),
            start_interval: config.start_interval(),
            ..CheckRules::liveness(check.interval, check.failures)
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Starting,
    Healthy,
    Unhealthy,
}

/// The state of one health check.
#[derive(Debug, Clone)]
pub struct HealthCheck {
    rules: CheckRules,
    health: Health,
    started_at: Instant,
    due_at: Instant,
    backoff: Duration,
    consecutive_failures: u32,
    timeout_at: Option<Instant>,
    /// Whether the latest probe has failed although the service responded.
    has_responded: bool,
}

impl HealthCheck {
    pub fn start(rules: CheckRules, now: Instant) -> HealthCheck {
        let mut check = HealthCheck {
            rules,
            health: Health::Starting,
            started_at: now,
            due_at: now,
            backoff: rules.initial_backoff,
            consecutive_failures: 0,
            timeout_at: rules.start_timeout.map(|timeout| now + timeout),
            has_responded: false,
        };
        if rules.delays_first_probe {
            check.schedule(now);
        }
        check
    }

    pub fn health(&self) -> Health {
        self.health
    }

    pub fn consecutive_failures(&self) -> u32 {
        self.consecutive_failures
    }

    /// Returns the start time of the next probe. It stays in the past while that probe runs.
    pub fn due_at(&self) -> Instant {
        self.due_at
    }

    /// Returns the time at which [`HealthCheck::poll_timeout`] must be called.
    pub fn timeout_at(&self) -> Option<Instant> {
        let is_suspended = self.rules.awaits_response && !self.has_responded;
        self.timeout_at
            .filter(|_| !is_suspended && self.health == Health::Starting)
    }

    /// Returns `true` once, when the service misses its start timeout. It can still become healthy.
    pub fn poll_timeout(&mut self, now: Instant) -> bool {
        let has_timed_out = self.timeout_at().is_some_and(|at| now >= at);
        if has_timed_out {
            self.health = Health::Unhealthy;
        }
        has_timed_out
    }

    /// Records the result of a probe. Returns the service's health if this result decides it, even if it is unchanged.
    pub fn record(&mut self, result: &ProbeResult, now: Instant) -> Option<Health> {
        let failure = result.as_ref().err().map(|failure| failure.kind);
        let verdict = match failure {
            None => {
                self.consecutive_failures = 0;
                Some(Health::Healthy)
            }
            Some(FailureKind::CannotRun) if self.rules.ignores_probe_errors => {
                self.consecutive_failures = 0;
                None
            }
            Some(kind) => self.record_failure(kind, now),
        };
        self.health = verdict.unwrap_or(self.health);
        self.schedule(now);
        if failure == Some(FailureKind::BrokenPage) {
            self.due_at = self.due_at.max(now + BROKEN_PAGE_INTERVAL);
        }
        verdict
    }

    fn record_failure(&mut self, kind: FailureKind, now: Instant) -> Option<Health> {
        self.has_responded = true;
        if kind == FailureKind::BrokenPage {
            self.timeout_at = self.timeout_at.map(|at| at.min(now + BROKEN_PAGE_TIMEOUT));
        } else if kind == FailureKind::NoResponse || self.rules.awaits_success {
            self.await_response(now);
        }
        // As in Docker, the time at which the probe began decides.
        if self.is_in_start_period(self.due_at) {
            return None;
        }
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        (self.consecutive_failures >= self.rules.max_failures?).then_some(Health::Unhealthy)
    }

    /// Continues the start with another probe, to which the service has not responded yet.
    pub fn begin_stage(&mut self, start_interval: Duration, now: Instant) {
        self.rules.start_interval = start_interval;
        self.await_response(now);
    }

    fn await_response(&mut self, now: Instant) {
        self.has_responded = false;
        if self.rules.awaits_response {
            self.extend_timeout(now + self.rules.start_timeout.unwrap_or_default());
        }
    }

    /// Extends the start timeout to at least `until`.
    pub fn extend_timeout(&mut self, until: Instant) {
        self.timeout_at = self.timeout_at.map(|at| at.max(until));
    }

    /// Keeps a pause of the container, which began at some time after `since`, from counting against the service.
    pub fn resume(&mut self, since: Instant, now: Instant) {
        self.timeout_at = self
            .timeout_at
            .map(|at| at + now.saturating_duration_since(since));
        self.consecutive_failures = 0;
        if self.rules.delays_first_probe {
            self.schedule(now);
        }
    }

    fn is_in_start_period(&self, time: Instant) -> bool {
        self.health == Health::Starting
            && time.saturating_duration_since(self.started_at) < self.rules.start_period
    }

    fn schedule(&mut self, now: Instant) {
        let interval = match self.health {
            Health::Unhealthy => self.rules.unhealthy_interval,
            _ if self.is_in_start_period(now) => self.rules.start_interval,
            _ => self.rules.interval,
        };
        self.due_at = now + interval.min(self.backoff);
        self.backoff = self.backoff.saturating_mul(2);
    }
}

#[cfg(test)]
mod tests {
    use FailureKind::{BrokenPage, CannotRun, NoResponse, Rejected};
    use Health::{Healthy, Unhealthy};

    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// Runs a check for 200 seconds. Returns the seconds of the probes, and those at which the health changed.
    fn simulate(
        rules: CheckRules,
        failure_at: impl Fn(u64) -> Option<FailureKind>,
    ) -> (Vec<u64>, Vec<(u64, Health)>) {
        let start = Instant::now();
        let mut check = HealthCheck::start(rules, start);
        let (mut probes, mut changes) = (Vec::new(), Vec::new());
        for second in 0..200 {
            let now = start + seconds(second);
            let before = check.health();
            if now >= check.due_at() {
                probes.push(second);
                check.record(
                    &failure_at(second).map_or(Ok(()), |kind| Err(kind.because(""))),
                    now,
                );
            }
            check.poll_timeout(now);
            if check.health() != before {
                changes.push((second, check.health()));
            }
        }
        (probes, changes)
    }

    #[test]
    fn a_healthcheck_has_the_timing_of_docker() {
        let mut config = ServiceHealthcheckConfig::default();
        let (probes, changes) = simulate(CheckRules::healthcheck(&config), |_| Some(CannotRun));
        assert_eq!(
            (&probes[..3], changes),
            (&[30, 60, 90][..], vec![(90, Unhealthy)])
        );

        config.start_period = Some(seconds(12));
        let rules = CheckRules::healthcheck(&config);
        let (probes, changes) = simulate(rules, |second| (second < 100).then_some(Rejected));
        assert_eq!(probes[..5], [5, 10, 15, 45, 75]);
        assert_eq!(changes, [(75, Unhealthy), (105, Healthy)]);
        let (_, changes) = simulate(rules, |second| (second > 5).then_some(Rejected));
        assert_eq!(changes, [(5, Healthy), (95, Unhealthy)]);
    }

    #[test]
    fn only_consecutive_failures_count() {
        let rules = CheckRules {
            unhealthy_interval: seconds(5),
            ignores_probe_errors: true,
            ..CheckRules::liveness(seconds(10), 3)
        };
        let (probes, changes) = simulate(rules, |second| match second {
            30 => None,
            60 => Some(CannotRun),
            _ => Some(NoResponse),
        });
        assert_eq!(changes, [(30, Healthy), (90, Unhealthy)]);
        assert_eq!(probes[8..11], [90, 95, 100]);
    }

    #[test]
    fn a_pause_does_not_count_against_the_service() {
        let start = Instant::now();
        let rules = CheckRules {
            start_timeout: Some(seconds(60)),
            ..CheckRules::liveness(seconds(10), 2)
        };
        let mut check = HealthCheck::start(rules, start);
        let failure = Err(NoResponse.because(""));
        assert_eq!(check.record(&failure, start + seconds(10)), None);
        check.resume(start + seconds(10), start + seconds(90));
        assert_eq!(check.due_at(), start + seconds(100));
        assert_eq!(check.timeout_at(), Some(start + seconds(140)));
        assert_eq!(check.record(&failure, start + seconds(100)), None);
        assert_eq!(check.record(&failure, start + seconds(110)), Some(Unhealthy));
    }

    #[test]
    fn a_readiness_check_starts_at_once_and_backs_off() {
        let rules = CheckRules {
            initial_backoff: seconds(1),
            ..CheckRules::readiness(seconds(5))
        };
        let (probes, changes) = simulate(rules, |_| Some(Rejected));
        assert_eq!((&probes[..6], changes), (&[0, 1, 3, 7, 12, 17][..], vec![]));
    }

    #[test]
    fn the_start_timeout_of_an_awaited_service_counts_only_while_it_responds() {
        for (awaits_response, awaits_success, later_failure, expected) in [
            (false, false, Some(Rejected), vec![(60, Unhealthy)]),
            (false, false, None, vec![(60, Unhealthy), (100, Healthy)]),
            (true, false, Some(NoResponse), vec![]),
            (true, false, Some(Rejected), vec![(159, Unhealthy)]),
            (true, true, Some(Rejected), vec![]),
            (true, true, Some(BrokenPage), vec![(110, Unhealthy)]),
        ] {
            let rules = CheckRules {
                start_timeout: Some(seconds(60)),
                awaits_response,
                awaits_success,
                ..CheckRules::readiness(seconds(1))
            };
            let (_, changes) = simulate(rules, |second| {
                if second < 100 {
                    Some(NoResponse)
                } else {
                    later_failure
                }
            });
            assert_eq!(changes, expected, "{rules:?} {later_failure:?}");
        }
    }
}
