//! Runs the liveness check of a service, either by probing it periodically or by waiting for watchdog
//! messages.
//!
//! Stopping a healthy service is worse than detecting a failure late, and an external problem would stop all
//! instances at once. The check is therefore conservative:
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

use crate::lithos::knot::watch::health::checks::{Health, Vital};
use crate::lithos::knot::watch::health::place;
use crate::sys::connect;
use crate::sys::fs::Time;
use crate::sys::listeners::Holder;
use crate::sys::path::Root;

/// A wakeup that is later than this means that `lithos_knot` was stalled. Ordinary load causes delays of only
/// a few milliseconds.
const HELD_UP: Duration = Duration::from_secs(1);

/// A problem that a liveness check reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// The probe cannot run for the given reason. Reported only once.
    Unseen(String),
    /// The process is unhealthy for the given reason and must be stopped.
    Sick(String),
}

/// Runs the liveness check of a process and counts consecutive failures.
#[derive(Debug)]
pub struct Watch {
    rules: Health,
    /// Number of consecutive failed probes.
    failed: u32,
    /// Time of the next probe, or the timeout of the pending connection.
    due: Instant,
    connecting: Option<TcpStream>,
    /// The file's last observed mtime, and the time at which that change was observed.
    modified: (Option<Time>, Instant),
    unseen: bool,
}

impl Watch {
    /// Creates a checker whose first probe is due after one interval.
    pub fn begin(rules: Health, now: Instant) -> Watch {
        Watch {
            failed: 0,
            due: now + rules.interval,
            connecting: None,
            modified: (None, now),
            unseen: false,
            rules,
        }
    }

    /// Returns the latest time at which `poll` must be called.
    pub fn deadline(&self) -> Instant {
        self.due
    }

    /// Returns the socket of the pending TCP probe. It becomes writable when the connection attempt
    /// completes.
    pub fn connecting(&self) -> Option<BorrowedFd<'_>> {
        self.connecting.as_ref().map(AsFd::as_fd)
    }

    /// Changes the watchdog interval and resets the failure count.
    pub fn speaks_every(&mut self, interval: Duration, now: Instant) {
        self.rules.interval = interval;
        self.forget(now);
    }

    /// Records a `WATCHDOG=1` message from the process.
    pub fn told(&mut self, now: Instant) {
        self.judge(Ok(true), now);
    }

    /// Runs a probe if one is due, or collects the result of a pending probe. Never blocks.
    pub fn look(&mut self, now: Instant) -> Option<Finding> {
        let seen = match self.answer() {
            Some(seen) => seen,
            None if now < self.due => return None,
            None if now > self.due + HELD_UP => {
                self.forget(now);
                return None;
            }
            None => self.ask(now)?,
        };
        self.connecting = None;
        self.judge(seen, now)
    }

    fn forget(&mut self, now: Instant) {
        self.failed = 0;
        self.due = now + self.rules.interval;
        self.connecting = None;
        self.modified.1 = now;
    }

    /// Returns the result of the pending TCP probe, or `None` if no probe has completed.
    fn answer(&self) -> Option<io::Result<bool>> {
        match connect::is_connected(self.connecting.as_ref()?) {
            Ok(false) => None,
            other => Some(other.or_else(blame)),
        }
    }

    /// Runs the probe. Returns `None` if its result is still pending.
    fn ask(&mut self, now: Instant) -> Option<io::Result<bool>> {
        match &self.rules.vital {
            // No watchdog message arrived within the interval.
            Vital::Watchdog => Some(Ok(false)),
            Vital::Tcp { .. } if self.connecting.is_some() => Some(Ok(false)),
            Vital::Tcp {
                address,
                ids,
                timeout,
            } => match connect::begin(place::find(*address, |other| may_be_it(other, *ids))) {
                Ok(stream) => {
                    self.due = now + *timeout;
                    self.connecting = Some(stream);
                    self.answer()
                }
                Err(e) => Some(blame(e)),
            },
            Vital::File { path, max_age } => {
                let max_age = *max_age;
                Some(modified(path).map(|time| self.is_fresh(time, max_age, now)))
            }
        }
    }

    /// Returns `true` if the file's mtime changed within `max_age`. A missing file counts as unmodified.
    fn is_fresh(&mut self, time: Option<Time>, max_age: Duration, now: Instant) -> bool {
        if time.is_some() && time != self.modified.0 {
            self.modified = (time, now);
        }
        now.saturating_duration_since(self.modified.1) <= max_age
    }

    fn judge(&mut self, seen: io::Result<bool>, now: Instant) -> Option<Finding> {
        self.due = now + self.rules.interval;
        match seen {
            Ok(false) => {
                self.failed += 1;
                let why = || {
                    format!(
                        "{}, consecutive failures: {}",
                        self.rules.complaint(),
                        self.failed
                    )
                };
                (self.failed >= self.rules.failures).then(|| Finding::Sick(why()))
            }
            Ok(true) => {
                self.failed = 0;
                None
            }
            Err(e) => {
                self.failed = 0;
                let first = !std::mem::replace(&mut self.unseen, true);
                first.then(|| Finding::Unseen(e.to_string()))
            }
        }
    }
}

/// Returns `true` if the socket at `address` may belong to the service. An unknown owner counts, so that a
/// process whose descriptors are unreadable is not stopped for that.
fn may_be_it(place: SocketAddr, ids: (u32, u32)) -> bool {
    matches!(place::holder(place, ids), Holder::Ours | Holder::Unknown)
}

/// Classifies a connection error as a live service (`Ok(true)`), a failed probe (`Ok(false)`), or an
/// unrelated error.
fn blame(e: io::Error) -> io::Result<bool> {
    match e.kind() {
        io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut => Ok(false),
        // A reset means that the service had accepted the connection.
        io::ErrorKind::ConnectionReset => Ok(true),
        _ => Err(e),
    }
}

fn modified(path: &Path) -> io::Result<Option<Time>> {
    match Root::open("/").and_then(|root| root.stat(path)) {
        Ok(stat) => Ok(Some(stat.mtime)),
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => Ok(None),
        Err(e) => Err(io::Error::new(e.kind(), format!("{}: {e}", path.display()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::poll::{wait_also, Sign};
    use std::net::{Ipv4Addr, TcpListener};

    fn seconds(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    fn rules(vital: Vital) -> Health {
        Health {
            vital,
            interval: seconds(10),
            failures: 3,
        }
    }

    fn sick(found: Option<Finding>) -> bool {
        matches!(found, Some(Finding::Sick(_)))
    }

    #[test]
    fn silence_is_counted_and_a_word_makes_up_for_it() {
        let start = Instant::now();
        let mut watch = Watch::begin(rules(Vital::Watchdog), start);
        assert_eq!(watch.look(start + seconds(9)), None);
        for bad in [10, 20] {
            assert_eq!(watch.look(start + seconds(bad)), None);
        }
        watch.told(start + seconds(29));
        assert_eq!(watch.deadline(), start + seconds(39));
        for bad in [39, 49] {
            assert_eq!(watch.look(start + seconds(bad)), None);
        }
        let why = "no WATCHDOG=1 received for 10s, consecutive failures: 3";
        assert_eq!(watch.look(start + seconds(59)), Some(Finding::Sick(why.into())));
    }

    #[test]
    fn who_was_held_up_begins_to_count_anew() {
        let start = Instant::now();
        let mut watch = Watch::begin(rules(Vital::Watchdog), start);
        watch.look(start + seconds(10));
        watch.look(start + seconds(20));
        // A third failure would be fatal, but the checker was stalled for a minute, and the service may have
        // been too.
        let back = start + seconds(90);
        assert_eq!(watch.look(back), None);
        assert_eq!(watch.deadline(), back + seconds(10));
        assert_eq!(watch.look(back + seconds(10)), None);
        assert_eq!(watch.look(back + seconds(20)), None);
        assert!(
            sick(watch.look(back + seconds(30))),
            "what is dead is still found"
        );
    }

    #[test]
    fn a_file_has_to_change_whatever_its_time_says() {
        let start = Instant::now();
        let vital = Vital::File {
            path: "/run/alive".into(),
            max_age: seconds(60),
        };
        let mut watch = Watch::begin(rules(vital), start);
        let time = |sec| Some(Time { sec, nsec: 0 });
        let mut fresh = |time, at| watch.is_fresh(time, seconds(60), start + seconds(at));
        assert!(fresh(None, 60), "it has its time to make the file");
        assert!(!fresh(None, 61));
        assert!(
            fresh(time(5), 70),
            "years old for a clock that was wrong at the start"
        );
        assert!(fresh(time(5), 130) && !fresh(time(5), 131));
        assert!(fresh(time(4), 140), "a clock that was put back");
        assert!(fresh(None, 200) && !fresh(None, 201));
        watch.forget(start + seconds(500));
        assert!(watch.is_fresh(time(4), seconds(60), start + seconds(560)));
    }

    #[test]
    fn only_what_the_service_does_is_held_against_it() {
        let blamed = |code| blame(io::Error::from_raw_os_error(code)).ok();
        assert_eq!(blamed(libc::ECONNREFUSED), Some(false));
        assert_eq!(blamed(libc::ETIMEDOUT), Some(false));
        assert_eq!(blamed(libc::ECONNRESET), Some(true));
        for outside in [
            libc::EADDRNOTAVAIL,
            libc::EMFILE,
            libc::ENOBUFS,
            libc::EPERM,
            libc::ENETUNREACH,
        ] {
            assert_eq!(blamed(outside), None);
        }
        let start = Instant::now();
        let mut watch = Watch::begin(rules(Vital::Watchdog), start);
        watch.judge(Ok(false), start);
        watch.judge(Ok(false), start);
        let unseen = || Err(io::Error::other("no port"));
        assert_eq!(
            watch.judge(unseen(), start),
            Some(Finding::Unseen("no port".into()))
        );
        assert_eq!(watch.judge(unseen(), start), None, "said once");
        assert_eq!(watch.judge(Ok(false), start), None, "no row any more");
    }

    #[test]
    fn a_port_that_is_closed_is_found_and_one_that_hangs_too() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let vital = Vital::Tcp {
            address: listener.local_addr().unwrap(),
            ids: (0, 0),
            timeout: seconds(5),
        };
        let start = Instant::now();
        let mut watch = Watch::begin(rules(vital), start);
        // Even a loopback connection may complete asynchronously, so wait until the socket is writable.
        let mut look = |at: u64| {
            let found = watch.look(start + seconds(at));
            if watch.connecting().is_none() {
                return found;
            }
            let soon = Some(Instant::now() + seconds(5));
            wait_also(&[], watch.connecting().map(Sign::Connected), soon).unwrap();
            watch.look(start + seconds(at))
        };
        assert_eq!(look(10), None);
        drop(listener);
        assert_eq!((look(20), look(30)), (None, None));
        assert!(sick(look(40)));
        // With a full backlog the connection never completes. The probe fails at its timeout without
        // blocking.
        let full = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        nix::sys::socket::listen(&full, nix::sys::socket::Backlog::new(0).unwrap()).unwrap();
        let address = full.local_addr().unwrap();
        let _first = TcpStream::connect(address).unwrap();
        let mut rules = rules(Vital::Tcp {
            address,
            ids: (0, 0),
            timeout: seconds(5),
        });
        rules.failures = 1;
        let mut watch = Watch::begin(rules, start);
        assert_eq!(watch.look(start + seconds(10)), None);
        assert_eq!(watch.deadline(), start + seconds(15));
        assert_eq!(watch.look(start + seconds(14)), None);
        assert!(sick(watch.look(start + seconds(15))));
    }
}
