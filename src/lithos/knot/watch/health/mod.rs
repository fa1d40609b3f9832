//! Health checks of a service: the readiness check, followed by the liveness check.

pub mod checks;
pub mod liveness;
pub mod place;
pub mod readiness;
pub mod sd_notify;

use std::borrow::Cow;
use std::io;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use crate::daemon::ready;
use crate::lithos::knot::decide::design::{Condition, Process, Supervision};
use crate::lithos::knot::watch::health::checks::Vital;
use crate::lithos::knot::watch::health::liveness::{Finding, Watch};
use crate::lithos::knot::watch::health::readiness::{Readiness, Verdict};
use crate::lithos::knot::watch::health::sd_notify::{Notices, Said};

/// An event from a service's health checks. Each event is reported once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum News {
    /// The readiness check passed (`true`) or timed out (`false`).
    Ready(bool),
    /// A result of the liveness check.
    Health(Finding),
    /// The stopping process requested this much additional time to exit.
    Ends(Duration),
}

/// Runs the readiness and liveness checks of one process. Does nothing if neither is configured.
#[derive(Debug)]
pub struct Signs {
    rules: Supervision,
    notices: Option<Notices>,
    /// Sockets that were already listening on the readiness port before the process started.
    before: Vec<u64>,
    ready: Readiness,
    watch: Option<Watch>,
    /// Whether the process is stopping. Liveness checks are suspended during shutdown.
    ends: bool,
}

impl Signs {
    /// Creates a monitor for a process that is about to start. The container `name` becomes part of the
    /// notification socket's address.
    ///
    /// Fails if that socket cannot be created.
    pub fn new(rules: &Supervision, name: &str) -> io::Result<Signs> {
        let notifies = matches!(&rules.ready, Some(ready) if ready.condition == Condition::Notify);
        let speaks = notifies || rules.watchdog().is_some();
        Ok(Signs {
            rules: rules.clone(),
            notices: if speaks {
                Some(Notices::listen(name)?)
            } else {
                None
            },
            before: match rules.ready.as_ref().map(|ready| &ready.condition) {
                Some(Condition::Tcp(address)) => ready::strangers(address),
                _ => Vec::new(),
            },
            ready: Readiness::default(),
            watch: None,
            ends: false,
        })
    }

    /// Returns `process` with the environment variables for sd_notify(3) and sd_watchdog_enabled(3) added, if
    /// they are needed.
    pub fn told<'a>(&self, process: &'a Process) -> Cow<'a, Process> {
        let mut process = Cow::Borrowed(process);
        if let Some(notices) = &self.notices {
            let socket = ("NOTIFY_SOCKET".to_string(), notices.address().to_string());
            process.to_mut().set(vec![socket]);
        }
        if let Some(interval) = self.rules.watchdog() {
            let process = process.to_mut();
            process.set(vec![("WATCHDOG_USEC".into(), interval.as_micros().to_string())]);
            process.pid_variables.push("WATCHDOG_PID".into());
        }
        process
    }

    /// Starts the checks once the process is running. Returns `true` if there is no readiness check, so that
    /// the process is ready immediately.
    pub fn begin(&mut self, now: Instant) -> bool {
        self.ready = Readiness::begin(self.rules.ready.as_ref(), &self.before, now);
        let unasked = self.rules.ready.is_none();
        if unasked {
            self.watch_over(now);
        }
        unasked
    }

    /// Returns the notification socket, to be polled for readability.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.notices.as_ref().map(Notices::fd)
    }

    /// Returns the socket of a pending TCP liveness probe, to be polled for writability.
    pub fn connecting(&self) -> Option<BorrowedFd<'_>> {
        self.watch.as_ref().and_then(Watch::connecting)
    }

    /// Returns the time at which `poll` must be called next.
    pub fn deadline(&self) -> Option<Instant> {
        let health = self.watch.as_ref().map(Watch::deadline);
        self.ready.deadline().into_iter().chain(health).min()
    }

    /// Stops the liveness check, because the process has received its stop signal.
    pub fn ends(&mut self) {
        self.ends = true;
        self.watch = None;
    }

    /// Stops all checks, because the process has exited.
    pub fn cancel(&mut self) {
        self.ends();
        self.ready = Readiness::default();
        self.notices = None;
    }

    /// Reads pending notifications, runs the checks that are due, and returns the resulting events.
    pub fn look(&mut self, now: Instant) -> Vec<News> {
        let said = self.notices.as_ref().map(Notices::hear).unwrap_or_default();
        let mut news = Vec::new();
        if let Some(more) = said.more {
            self.ready.extend(now + more);
            news.extend(self.ends.then_some(News::Ends(more)));
        }
        let verdict = self.ready.look(now, said.ready);
        if verdict != Verdict::Pending {
            news.push(News::Ready(verdict == Verdict::Ready));
            // Start the liveness check even after a readiness timeout, because the process may have hung
            // during startup.
            self.watch_over(now);
        }
        news.extend(self.health(said, now).map(News::Health));
        news
    }

    fn watch_over(&mut self, now: Instant) {
        self.watch = match &self.rules.health {
            Some(health) if !self.ends => Some(Watch::begin(health.clone(), now)),
            _ => None,
        };
    }

    fn speaks_every(&mut self, interval: Duration, now: Instant) {
        let health = self.rules.health.as_mut();
        let Some(health) = health.filter(|health| health.vital == Vital::Watchdog) else {
            return;
        };
        health.interval = interval;
        match interval.is_zero() {
            // An interval of 0 disables the watchdog.
            true => (self.rules.health, self.watch) = (None, None),
            false => self
                .watch
                .iter_mut()
                .for_each(|watch| watch.speaks_every(interval, now)),
        }
    }

    fn health(&mut self, said: Said, now: Instant) -> Option<Finding> {
        if let Some(interval) = said.interval {
            self.speaks_every(interval, now);
        }
        if self.rules.watchdog().is_some() && !self.ends {
            if said.sick {
                return Some(Finding::Sick("the process sent WATCHDOG=trigger".into()));
            }
            if let (true, Some(watch)) = (said.alive, &mut self.watch) {
                watch.told(now);
            }
        }
        self.watch.as_mut()?.look(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lithos::knot::decide::design::Ready;
    use crate::lithos::knot::watch::health::checks::Health;
    use crate::lithos::knot::watch::health::sd_notify::tests::say;

    fn rules(ready: Option<Condition>, watchdog: bool) -> Supervision {
        let timeout = Duration::from_secs(60);
        Supervision {
            ready: ready.map(|condition| Ready {
                condition,
                ids: (0, 0),
                timeout,
            }),
            health: watchdog.then_some(Health {
                vital: Vital::Watchdog,
                interval: Duration::from_secs(10),
                failures: 1,
            }),
            ..Supervision::default()
        }
    }

    fn sick(news: &[News]) -> bool {
        matches!(news, [News::Health(Finding::Sick(_))])
    }

    #[test]
    fn nothing_asked_is_never_due() {
        let mut signs = Signs::new(&rules(None, false), "a/b.0").unwrap();
        let now = Instant::now();
        assert!(signs.begin(now));
        assert!(signs.deadline().is_none() && signs.fd().is_none() && signs.connecting().is_none());
        assert_eq!(signs.look(now), []);
    }

    #[test]
    fn one_socket_says_ready_and_alive_and_health_counts_from_then() {
        let mut signs = Signs::new(&rules(Some(Condition::Notify), true), "a/b.0").unwrap();
        let start = Instant::now();
        let at = |n| start + Duration::from_secs(n);
        assert!(!signs.begin(start));
        assert_eq!(signs.look(at(30)), [], "not ready, so not dead");
        let address = signs.notices.as_ref().unwrap().address().to_string();
        say(&address, "READY=1");
        assert_eq!(signs.look(at(30)), [News::Ready(true)]);
        assert_eq!(signs.deadline(), Some(at(40)));
        say(&address, "WATCHDOG=1");
        assert_eq!(signs.look(at(40)), [], "what was said in time is heard in time");
        assert!(sick(&signs.look(at(50))));
        say(&address, "WATCHDOG=trigger");
        assert!(sick(&signs.look(at(51))));
        signs.ends();
        say(&address, "WATCHDOG=trigger");
        assert_eq!((signs.look(at(70)), signs.deadline()), (vec![], None));
        for _ in 0..1000 {
            say(&address, "STATUS=still fine");
            assert_eq!(signs.look(at(70)), []);
        }
    }

    #[test]
    fn a_service_can_ask_for_more_time_and_for_another_interval() {
        let mut signs = Signs::new(&rules(Some(Condition::Notify), true), "a/b.0").unwrap();
        let start = Instant::now();
        let at = |n| start + Duration::from_secs(n);
        signs.begin(start);
        let address = signs.notices.as_ref().unwrap().address().to_string();
        say(&address, "EXTEND_TIMEOUT_USEC=30000000");
        assert_eq!(signs.look(at(50)), []);
        assert_eq!(signs.look(at(79)), [], "it had 60 s");
        say(&address, "READY=1\nWATCHDOG_USEC=40000000");
        assert_eq!(signs.look(at(79)), [News::Ready(true)]);
        assert_eq!(signs.deadline(), Some(at(119)));
        say(&address, "WATCHDOG_USEC=0");
        assert_eq!((signs.look(at(80)), signs.deadline()), (vec![], None));
        signs.ends();
        say(&address, "EXTEND_TIMEOUT_USEC=7000000");
        assert_eq!(signs.look(at(90)), [News::Ends(Duration::from_secs(7))]);
    }

    #[test]
    fn what_is_never_ready_is_watched_after_the_time_for_it() {
        let never = Condition::File("/nowhere/at/all".into());
        let mut signs = Signs::new(&rules(Some(never), true), "a/b.0").unwrap();
        let start = Instant::now();
        signs.begin(start);
        let late = start + Duration::from_secs(60);
        assert_eq!(signs.look(late), [News::Ready(false)]);
        assert!(sick(&signs.look(late + Duration::from_secs(10))));
    }

    #[test]
    fn a_process_is_told_where_and_how_often_to_speak() {
        let process = Process::default();
        let silent = Signs::new(&rules(None, false), "a/b.0").unwrap();
        assert!(matches!(silent.told(&process), Cow::Borrowed(_)));
        let signs = Signs::new(&rules(None, true), "a/b.0").unwrap();
        let told = signs.told(&process);
        let names: Vec<_> = told.environment.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["NOTIFY_SOCKET", "WATCHDOG_USEC"]);
        assert_eq!(told.environment[1].1, "10000000");
        assert_eq!(told.pid_variables, ["WATCHDOG_PID"]);
    }
}
