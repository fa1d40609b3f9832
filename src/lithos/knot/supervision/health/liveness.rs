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

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::time::{Duration, Instant};

use sys::connect;
use sys::fs::FileTimestamp;
use sys::listeners::ListenerOwnerCheckResult;
use sys::path::ConfinedRootDir;

use crate::knot::supervision::health::checks::{LivenessCheckSpec, LivenessProbe};
use crate::knot::supervision::health::listen_address;
use crate::knot::supervision::health::probe::{ProbeOutcome, ServiceProbeRunner};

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

/// Runs the liveness check of a process and counts consecutive failures.
#[derive(Debug)]
pub struct LivenessChecker {
    check: LivenessCheckSpec,
    /// Number of consecutive failed probes.
    consecutive_failures: u32,
    /// Time of the next probe, or the timeout of the pending connection.
    due: Instant,
    connecting: Option<TcpStream>,
    /// Runs the probe of an `http` or `command` check.
    pub(super) runner: Option<ServiceProbeRunner>,
    /// The reason for the runner's latest failure.
    failure_reason: Option<String>,
    /// Set from the failure that reaches the threshold until a probe passes.
    pub(super) unhealthy_reason: Option<String>,
    /// The file's last observed mtime, and the time at which that change was observed.
    modified: (Option<FileTimestamp>, Instant),
    has_reported_probe_error: bool,
}

impl LivenessChecker {
    /// Creates a checker whose first probe is due after one interval.
    pub fn start(check: LivenessCheckSpec, now: Instant) -> LivenessChecker {
        LivenessChecker {
            consecutive_failures: 0,
            due: now + check.interval,
            connecting: None,
            runner: match &check.probe {
                LivenessProbe::Service(probe, timeout) => {
                    Some(ServiceProbeRunner::new(probe.clone(), *timeout))
                }
                _ => None,
            },
            failure_reason: None,
            unhealthy_reason: None,
            modified: (None, now),
            has_reported_probe_error: false,
            check,
        }
    }

    /// Returns the latest time at which `poll` must be called.
    pub fn deadline(&self) -> Instant {
        self.runner
            .as_ref()
            .and_then(ServiceProbeRunner::deadline)
            .unwrap_or(self.due)
    }

    /// Returns the socket of the pending TCP probe. It becomes writable when the connection attempt
    /// completes.
    pub fn connecting(&self) -> Option<BorrowedFd<'_>> {
        self.connecting.as_ref().map(AsFd::as_fd)
    }

    /// Changes the watchdog interval and resets the failure count.
    pub fn set_interval(&mut self, interval: Duration, now: Instant) {
        self.check.interval = interval;
        self.reset(now);
    }

    /// Records a `WATCHDOG=1` message from the process.
    pub fn record_heartbeat(&mut self, now: Instant) {
        self.record_result(Ok(true), now);
    }

    /// Runs a probe if one is due, or collects the result of a pending probe. Never blocks.
    pub fn poll(&mut self, now: Instant) -> Option<LivenessProblem> {
        let result = match self.connection_result() {
            Some(result) => result,
            None if now < self.due => return None,
            None if now > self.deadline() + STALL_THRESHOLD => {
                self.reset(now);
                return None;
            }
            None => self.run_probe(now)?,
        };
        self.connecting = None;
        self.record_result(result, now)
    }

    fn interval(&self) -> Duration {
        match self.unhealthy_reason {
            Some(_) => self.check.interval.min(MAX_UNHEALTHY_INTERVAL),
            None => self.check.interval,
        }
    }

    pub(super) fn reset(&mut self, now: Instant) {
        self.consecutive_failures = 0;
        self.due = now + self.interval();
        self.connecting = None;
        self.runner.iter_mut().for_each(ServiceProbeRunner::cancel);
        self.modified.1 = now;
    }

    /// Returns the result of the pending TCP probe, or `None` if no probe has completed.
    fn connection_result(&self) -> Option<io::Result<bool>> {
        match connect::is_connected(self.connecting.as_ref()?) {
            Ok(false) => None,
            other => Some(other.or_else(classify_connect_error)),
        }
    }

    /// Runs the probe. Returns `None` if its result is still pending.
    fn run_probe(&mut self, now: Instant) -> Option<io::Result<bool>> {
        match &self.check.probe {
            // No watchdog message arrived within the interval.
            LivenessProbe::Watchdog => Some(Ok(false)),
            LivenessProbe::Tcp { .. } if self.connecting.is_some() => Some(Ok(false)),
            LivenessProbe::Tcp {
                address,
                ids,
                timeout,
            } => match connect::begin(listen_address::find(*address, |other| {
                may_belong_to_service(other, *ids)
            })) {
                Ok(stream) => {
                    self.due = now + *timeout;
                    self.connecting = Some(stream);
                    self.connection_result()
                }
                Err(e) => Some(classify_connect_error(e)),
            },
            LivenessProbe::Service(..) => Some(match self.runner.as_mut()?.poll(now, self.due)? {
                ProbeOutcome::Passed => Ok(true),
                ProbeOutcome::Failed(reason) => {
                    self.failure_reason = Some(reason);
                    Ok(false)
                }
                ProbeOutcome::CannotRun(reason) => Err(io::Error::other(reason)),
            }),
            LivenessProbe::File { path, max_age } => {
                let max_age = *max_age;
                Some(read_mtime(path).map(|time| self.is_fresh(time, max_age, now)))
            }
        }
    }

    /// Returns `true` if the file's mtime changed within `max_age`. A missing file counts as unmodified.
    fn is_fresh(&mut self, time: Option<FileTimestamp>, max_age: Duration, now: Instant) -> bool {
        if time.is_some() && time != self.modified.0 {
            self.modified = (time, now);
        }
        now.saturating_duration_since(self.modified.1) <= max_age
    }

    fn record_result(&mut self, result: io::Result<bool>, now: Instant) -> Option<LivenessProblem> {
        self.due = now + self.check.interval;
        match result {
            Ok(false) => {
                self.consecutive_failures += 1;
                let problem = (self.consecutive_failures >= self.check.failures).then(|| {
                    let reason = self
                        .failure_reason
                        .clone()
                        .unwrap_or_else(|| self.check.failure_message());
                    let text = format!("{reason}, consecutive failures: {}", self.consecutive_failures);
                    self.unhealthy_reason = Some(reason);
                    LivenessProblem::Unhealthy(text)
                });
                self.due = now + self.interval();
                problem
            }
            Ok(true) => {
                self.unhealthy_reason = None;
                self.consecutive_failures = 0;
                None
            }
            Err(e) => {
                self.consecutive_failures = 0;
                let first = !std::mem::replace(&mut self.has_reported_probe_error, true);
                first.then(|| LivenessProblem::CannotProbe(e.to_string()))
            }
        }
    }
}

/// Returns `true` if the socket that listens on `address` may belong to the service. A socket with an unknown
/// owner counts as the service's, so that a service is not stopped merely because its descriptors cannot be
/// inspected.
fn may_belong_to_service(address: SocketAddr, ids: (u32, u32)) -> bool {
    matches!(
        listen_address::socket_owner(address, ids),
        None | Some(ListenerOwnerCheckResult::Candidate | ListenerOwnerCheckResult::Unknown)
    )
}

/// Converts a connection error into a probe result. `Ok(true)` means that the service is alive, and
/// `Ok(false)` means that the probe failed. An error that is unrelated to the service is returned unchanged.
fn classify_connect_error(e: io::Error) -> io::Result<bool> {
    match e.kind() {
        io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut => Ok(false),
        // A reset means that the service had accepted the connection.
        io::ErrorKind::ConnectionReset => Ok(true),
        _ => Err(e),
    }
}

fn read_mtime(path: &Path) -> io::Result<Option<FileTimestamp>> {
    match ConfinedRootDir::open("/").and_then(|root| root.stat(path)) {
        Ok(stat) => Ok(Some(stat.mtime)),
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => Ok(None),
        Err(e) => Err(io::Error::new(e.kind(), format!("{}: {e}", path.display()))),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use sys::poll::{FdPollCondition, wait_with_conditions};

    use super::*;

    fn seconds(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    fn check_spec(probe: LivenessProbe) -> LivenessCheckSpec {
        LivenessCheckSpec {
            probe,
            interval: seconds(10),
            failures: 3,
        }
    }

    fn is_unhealthy(finding: Option<LivenessProblem>) -> bool {
        matches!(finding, Some(LivenessProblem::Unhealthy(_)))
    }

    #[test]
    fn heartbeat_resets_missed_watchdog_count() {
        let start = Instant::now();
        let mut checker = LivenessChecker::start(check_spec(LivenessProbe::Watchdog), start);
        assert_eq!(checker.poll(start + seconds(9)), None);
        for bad in [10, 20] {
            assert_eq!(checker.poll(start + seconds(bad)), None);
        }
        checker.record_heartbeat(start + seconds(29));
        assert_eq!(checker.deadline(), start + seconds(39));
        for bad in [39, 49] {
            assert_eq!(checker.poll(start + seconds(bad)), None);
        }
        let reason = "no WATCHDOG=1 received for 10s, consecutive failures: 3";
        assert_eq!(
            checker.poll(start + seconds(59)),
            Some(LivenessProblem::Unhealthy(reason.into()))
        );
    }

    #[test]
    fn stall_resets_failure_count() {
        let start = Instant::now();
        let mut checker = LivenessChecker::start(check_spec(LivenessProbe::Watchdog), start);
        checker.poll(start + seconds(10));
        checker.poll(start + seconds(20));
        // A third failed probe would mark the service as unhealthy. The next probe must not count as a
        // failure, because the checker itself was suspended for a minute and the service may have been
        // suspended too.
        let back = start + seconds(90);
        assert_eq!(checker.poll(back), None);
        assert_eq!(checker.deadline(), back + seconds(10));
        assert_eq!(checker.poll(back + seconds(10)), None);
        assert_eq!(checker.poll(back + seconds(20)), None);
        assert!(
            is_unhealthy(checker.poll(back + seconds(30))),
            "what is dead is still found"
        );
    }

    #[test]
    fn file_probe_requires_mtime_change_regardless_of_value() {
        let start = Instant::now();
        let probe = LivenessProbe::File {
            path: "/run/alive".into(),
            max_age: seconds(60),
        };
        let mut checker = LivenessChecker::start(check_spec(probe), start);
        let time = |sec| Some(FileTimestamp { sec, nsec: 0 });
        let mut fresh = |time, at| checker.is_fresh(time, seconds(60), start + seconds(at));
        assert!(fresh(None, 60), "it has its time to make the file");
        assert!(!fresh(None, 61));
        assert!(
            fresh(time(5), 70),
            "years old for a clock that was wrong at the start"
        );
        assert!(fresh(time(5), 130) && !fresh(time(5), 131));
        assert!(fresh(time(4), 140), "a clock that was put back");
        assert!(fresh(None, 200) && !fresh(None, 201));
        checker.reset(start + seconds(500));
        assert!(checker.is_fresh(time(4), seconds(60), start + seconds(560)));
    }

    #[test]
    fn unrelated_errors_do_not_count_as_failures() {
        let classify = |code| classify_connect_error(io::Error::from_raw_os_error(code)).ok();
        assert_eq!(classify(libc::ECONNREFUSED), Some(false));
        assert_eq!(classify(libc::ETIMEDOUT), Some(false));
        assert_eq!(classify(libc::ECONNRESET), Some(true));
        for outside in [
            libc::EADDRNOTAVAIL,
            libc::EMFILE,
            libc::ENOBUFS,
            libc::EPERM,
            libc::ENETUNREACH,
        ] {
            assert_eq!(classify(outside), None);
        }
        let start = Instant::now();
        let mut checker = LivenessChecker::start(check_spec(LivenessProbe::Watchdog), start);
        checker.record_result(Ok(false), start);
        checker.record_result(Ok(false), start);
        let probe_error = || Err(io::Error::other("no port"));
        assert_eq!(
            checker.record_result(probe_error(), start),
            Some(LivenessProblem::CannotProbe("no port".into()))
        );
        assert_eq!(checker.record_result(probe_error(), start), None, "said once");
        assert_eq!(checker.record_result(Ok(false), start), None, "no row any more");
    }

    #[test]
    fn detects_closed_and_unresponsive_ports() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let probe = LivenessProbe::Tcp {
            address: listener.local_addr().unwrap(),
            ids: (0, 0),
            timeout: seconds(5),
        };
        let start = Instant::now();
        let mut checker = LivenessChecker::start(check_spec(probe), start);
        // Even a loopback connection may complete asynchronously, so wait until the socket is writable.
        let mut probe_at = |at: u64| {
            let finding = checker.poll(start + seconds(at));
            if checker.connecting().is_none() {
                return finding;
            }
            let soon = Some(Instant::now() + seconds(5));
            wait_with_conditions(&[], checker.connecting().map(FdPollCondition::Connected), soon).unwrap();
            checker.poll(start + seconds(at))
        };
        assert_eq!(probe_at(10), None);
        drop(listener);
        assert_eq!((probe_at(20), probe_at(30)), (None, None));
        assert!(is_unhealthy(probe_at(40)));
        // If the listener's accept queue is full, the connection never completes. The probe must then fail at
        // its timeout, without blocking the checker.
        let full = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        nix::sys::socket::listen(&full, nix::sys::socket::Backlog::new(0).unwrap()).unwrap();
        let address = full.local_addr().unwrap();
        let _first = TcpStream::connect(address).unwrap();
        let mut check = check_spec(LivenessProbe::Tcp {
            address,
            ids: (0, 0),
            timeout: seconds(5),
        });
        check.failures = 1;
        let mut checker = LivenessChecker::start(check, start);
        assert_eq!(checker.poll(start + seconds(10)), None);
        assert_eq!(checker.deadline(), start + seconds(15));
        assert_eq!(checker.poll(start + seconds(14)), None);
        assert!(is_unhealthy(checker.poll(start + seconds(15))));
    }
}
