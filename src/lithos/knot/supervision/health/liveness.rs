//! Runs the liveness check of a service, either by probing it periodically or by waiting for watchdog
//! messages.
//!
//! Stopping a healthy service is worse than detecting a failure late. Also, a problem outside the service
//! could fail the checks of all its instances and stop them all at once. The check is therefore conservative:
//!
//! - It uses only the monotonic clock. A file's mtime must change, but is never compared with the current
//!   time.
//! - If `lithos_knot` wakes up late, it was suspended or starved, and the service probably was too. The
//!   failure count and the timers are reset.
//! - A probe that cannot run, for example for lack of a free port or permission, is not a failure.
//! - One successful probe resets the failure count.

use std::path::Path;
use std::time::{Duration, Instant};

use common::probe::{FailureKind, ProbeResult, ProbeRunner, stat};
use lifecycle::health::{CheckRules, Health, HealthCheck};
use sys::fs::FileTimestamp;

use super::probe::{self, ServiceProbeRunner};
use crate::knot::planning::checks::{LivenessCheckSpec, LivenessMethod};

/// If `lithos_knot` wakes up this much later than scheduled, it is assumed to have been suspended or starved.
/// Ordinary load causes delays of only a few milliseconds.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);

/// An unhealthy service is probed at least this often, so that a recovery precedes its restart.
const MAX_UNHEALTHY_INTERVAL: Duration = Duration::from_secs(5);

/// A problem that a liveness check reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LivenessProblem {
    /// The probe cannot run for the given reason. Reported only once.
    CannotProbe(String),
    /// The process is unhealthy for the given reason and must be stopped.
    Unhealthy(String),
}

#[derive(Debug)]
pub struct LivenessChecker {
    spec: LivenessCheckSpec,
    check: HealthCheck,
    pub(super) runner: Option<ServiceProbeRunner>,
    /// Set from the failure that reaches the threshold until a probe passes.
    pub(super) unhealthy_reason: Option<String>,
    modified: FileModification,
    has_reported_probe_error: bool,
}

/// The latest change of a file's mtime.
#[derive(Debug)]
struct FileModification {
    mtime: Option<FileTimestamp>,
    observed_at: Instant,
}

impl LivenessChecker {
    pub fn start(spec: LivenessCheckSpec, now: Instant) -> LivenessChecker {
        let rules = CheckRules {
            unhealthy_interval: spec.interval.min(MAX_UNHEALTHY_INTERVAL),
            ignores_probe_errors: true,
            ..CheckRules::liveness(spec.interval, spec.failures)
        };
        LivenessChecker {
            check: HealthCheck::start(rules, now),
            runner: match &spec.method {
                LivenessMethod::Probe(probe) => Some(ProbeRunner::new(probe.clone(), spec.timeout)),
                _ => None,
            },
            unhealthy_reason: None,
            modified: FileModification {
                mtime: None,
                observed_at: now,
            },
            has_reported_probe_error: false,
            spec,
        }
    }

    /// Returns the latest time at which `poll` must be called.
    pub fn deadline(&self) -> Instant {
        self.runner
            .as_ref()
            .and_then(ProbeRunner::deadline)
            .unwrap_or(self.check.due_at())
    }

    /// Records a `WATCHDOG=1` message from the process.
    pub fn record_heartbeat(&mut self, now: Instant) {
        self.record(Ok(()), now);
    }

    /// Runs a probe if one is due, or collects the result of a pending probe. Never blocks.
    pub fn poll(&mut self, now: Instant) -> Option<LivenessProblem> {
        if now < self.check.due_at() {
            return None;
        }
        if now > self.deadline() + STALL_THRESHOLD {
            self.resume(self.deadline(), now);
            return None;
        }
        let result = match &self.spec.method {
            LivenessMethod::Probe(_) => probe::poll(self.runner.as_mut()?, now)?,
            LivenessMethod::File(path, max_age) => self.modified.check(path, *max_age, now),
            LivenessMethod::Watchdog => Err(FailureKind::NoResponse
                .because(format!("no WATCHDOG=1 received for {:?}", self.spec.interval))),
        };
        self.record(result, now)
    }

    /// Resets the failure count and the timers after a pause.
    pub(super) fn resume(&mut self, since: Instant, now: Instant) {
        self.check.resume(since, now);
        self.runner.iter_mut().for_each(ProbeRunner::cancel);
        self.modified.observed_at = now;
    }

    fn record(&mut self, result: ProbeResult, now: Instant) -> Option<LivenessProblem> {
        let verdict = self.check.record(&result, now);
        let Err(failure) = result else {
            self.unhealthy_reason = None;
            return None;
        };
        if verdict == Some(Health::Unhealthy) {
            let text = format!(
                "{}, consecutive failures: {}",
                failure.reason,
                self.check.consecutive_failures()
            );
            self.unhealthy_reason = Some(failure.reason);
            return Some(LivenessProblem::Unhealthy(text));
        }
        if failure.kind == FailureKind::CannotRun && !self.has_reported_probe_error {
            self.has_reported_probe_error = true;
            return Some(LivenessProblem::CannotProbe(failure.reason));
        }
        None
    }
}

impl FileModification {
    /// Passes if the file's mtime has changed within `max_age`. A missing file counts as unmodified.
    fn check(&mut self, path: &Path, max_age: Duration, now: Instant) -> ProbeResult {
        match stat(path) {
            Ok(stat) if Some(stat.mtime) != self.mtime => {
                *self = FileModification {
                    mtime: Some(stat.mtime),
                    observed_at: now,
                };
            }
            Err(e) if !matches!(e.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => {
                return Err(FailureKind::CannotRun.because(format!("{}: {e}", path.display())));
            }
            _ => {}
        }
        if now.saturating_duration_since(self.observed_at) > max_age {
            return Err(FailureKind::NoResponse
                .because(format!("{} was not modified for {max_age:?}", path.display())));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::UNIX_EPOCH;

    use sys::testing::TestTempDir;

    use super::*;

    fn seconds(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    #[test]
    fn a_heartbeat_and_a_stall_reset_the_failure_count() {
        let spec = LivenessCheckSpec {
            method: LivenessMethod::Watchdog,
            interval: seconds(10),
            timeout: seconds(5),
            failures: 3,
        };
        let start = Instant::now();
        let mut checker = LivenessChecker::start(spec, start);
        for second in [9, 10, 20] {
            assert_eq!(checker.poll(start + seconds(second)), None);
        }
        checker.record_heartbeat(start + seconds(29));
        // The poll at 90 is late, so the service may have been suspended too.
        for second in [39, 49, 90, 100, 110] {
            assert_eq!(checker.poll(start + seconds(second)), None, "{second}");
        }
        let reason = "no WATCHDOG=1 received for 10s, consecutive failures: 3";
        assert_eq!(
            checker.poll(start + seconds(120)),
            Some(LivenessProblem::Unhealthy(reason.into()))
        );
    }

    #[test]
    fn file_probe_requires_mtime_change_regardless_of_value() {
        let dir = TestTempDir::new();
        let path = dir.0.join("alive");
        let start = Instant::now();
        let mut modified = FileModification {
            mtime: None,
            observed_at: start,
        };
        let mut is_fresh = |at| modified.check(&path, seconds(60), start + seconds(at)).is_ok();
        let touch = |time| {
            File::create(&path)
                .unwrap()
                .set_modified(UNIX_EPOCH + seconds(time))
                .unwrap()
        };
        assert!(is_fresh(60) && !is_fresh(61));
        touch(5);
        assert!(is_fresh(70) && is_fresh(130) && !is_fresh(131));
        touch(4);
        assert!(is_fresh(140), "the clock was set back");
        fs::remove_file(&path).unwrap();
        assert!(is_fresh(200) && !is_fresh(201));
    }
}
