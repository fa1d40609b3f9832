//! Detects OOM kills of a container's other processes while its main process keeps running. A server whose
//! worker processes keep getting killed must not appear healthy.

use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use sys::cgroup::CgroupOomKillCounter;
use sys::poll::FdPollCondition;

/// Delay between an OOM notification and reading the cgroup's OOM kill counter. If the victim was the main
/// process, the delay lets init handle that exit first.
const CHECK_DELAY: Duration = Duration::from_millis(100);
/// Minimum interval between checks, because a cgroup at its memory limit generates notifications
/// continuously.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Counts and reports the OOM kills in a container's cgroup.
#[derive(Debug)]
pub struct OomKillMonitor {
    counter: CgroupOomKillCounter,
    /// The value of the cgroup's OOM kill counter when the current main process started.
    kills_at_start: u64,
    /// The value of the cgroup's OOM kill counter when kills were last reported.
    reported_kills: u64,
    /// Time of the next check, or `None` while waiting for a notification.
    due: Option<Instant>,
    /// Whether OOM notifications from the kernel are ignored until the next periodic check of the kill
    /// counter.
    is_throttled: bool,
}

impl OomKillMonitor {
    /// Creates a monitor that ignores all earlier kills.
    pub fn new(counter: CgroupOomKillCounter) -> OomKillMonitor {
        let kills = counter.read();
        OomKillMonitor {
            counter,
            kills_at_start: kills,
            reported_kills: kills,
            due: None,
            is_throttled: false,
        }
    }

    /// Returns the number of OOM kills in the cgroup before the current main process started.
    pub fn earlier_kills(&self) -> u64 {
        self.kills_at_start
    }

    /// Returns the monitor's file descriptors, which the caller must keep open.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.counter.fds()
    }

    /// Returns the OOM notification to poll for, or `None` if a check is already scheduled.
    pub fn poll_event(&self) -> Option<FdPollCondition<'_>> {
        self.due.is_none().then(|| self.counter.poll_condition())
    }

    /// Returns the time of the next scheduled check.
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Schedules a check in response to an OOM notification.
    pub fn schedule_check(&mut self, now: Instant) {
        self.due.get_or_insert(now + CHECK_DELAY);
    }

    /// Reads the OOM kill counter if a check is due. Returns a log message if there are kills that have not
    /// been reported yet.
    pub fn poll(&mut self, now: Instant) -> Option<String> {
        self.due.take_if(|due| *due <= now)?;
        let kills = self.counter.read();
        let new_kills = kills.saturating_sub(std::mem::replace(&mut self.reported_kills, kills));
        // After an OOM notification, schedule at least one periodic check even if the kill counter has not
        // increased, because the next notification may already be pending.
        self.is_throttled = new_kills > 0 || !self.is_throttled;
        self.due = self.is_throttled.then(|| now + CHECK_INTERVAL);
        let processes = match new_kills {
            0 => return None,
            1 => "a process".into(),
            _ => format!("{new_kills} processes"),
        };
        Some(format!(
            "out of memory: the OOM killer killed {processes} in the container"
        ))
    }

    /// Returns `true` if there were any OOM kills during the run of the main process that just exited. Those
    /// kills then count as reported.
    pub fn finish_run(&mut self) -> bool {
        self.reported_kills = self.counter.read();
        std::mem::replace(&mut self.kills_at_start, self.reported_kills) < self.reported_kills
    }
}
