//! Reads instance states from the metric files that lithos writes on this node.
//!
//! The files may come from a different version of lithos, so entries that cannot be parsed are ignored.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use cluster::ClockReading;
use common::daemon::pid_file;
use common::metrics::instance::{self, InstanceStateMetric, PublishedInstance, ServiceInstancePhase};
use common::metrics::instance_files::{FailingChecks, read_failing_checks};
use common::metrics::reader::RawMetricFiles;
use common::metrics::values::MetricValue;
use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use sys::proc::{running_name, switches_while_signal_pending};
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::instances::state::{ReportedInstanceExitCause, ReportedInstancePhase};
use verwalter_model::instances::{InstancesByRole, ServiceInstanceStatus};

/// The default path of the metric files of lithos, without their extensions.
pub const DEFAULT_METRICS_PREFIX: &str = "/run/lithos/metrics";

/// Time for which the last reported instance states stay valid after lithos stops reporting. The time is long
/// enough for lithos to rewrite its metric files or to restart.
const STALE_STATE_GRACE_PERIOD: Duration = Duration::from_millis(1500);
/// A supervisor that has not handled the exit of a child for this long is frozen, and its states are outdated.
const FROZEN_TIMEOUT: Duration = Duration::from_secs(4);

/// A reader for the metric files of lithos that caches the last reported instance states.
#[derive(Debug)]
pub struct LithosInstanceStatusReader {
    prefix: PathBuf,
    files: Option<RawMetricFiles>,
    observations: BTreeMap<String, ObservedInstancePhase>,
    failing_checks: FailingChecks,
    /// The `ooms` counters above zero, by metric group.
    oom_kills: BTreeMap<String, u64>,
    /// The time at which lithos stopped reporting. `None` while lithos is reporting.
    stale_since: Option<ClockReading>,
    /// While an exit is unhandled, the supervisor's number of context switches and the time of its first reading.
    stall: Option<(u64, MonotonicTime)>,
}

#[derive(Debug, Clone, Copy)]
struct ObservedInstancePhase {
    instance: InstanceStateMetric,
    /// The time of the instance's last start or exit.
    since: UnixTime,
    /// The monotonic time at which this state was first observed.
    first_seen_at: MonotonicTime,
}

impl LithosInstanceStatusReader {
    /// Creates a reader. `prefix` is the path of the metric files without their extensions.
    pub fn new(prefix: PathBuf) -> LithosInstanceStatusReader {
        LithosInstanceStatusReader {
            prefix,
            files: None,
            observations: BTreeMap::new(),
            failing_checks: FailingChecks::new(),
            oom_kills: BTreeMap::new(),
            stale_since: None,
            stall: None,
        }
    }

    /// Returns all service instances on this node. The result is empty if lithos has never run.
    ///
    /// Containers keep running if the lithos supervisor process, `lithos_tree`, is killed. When lithos stops
    /// reporting, the instances of applications that are still scheduled on this node are therefore reported
    /// as [`ReportedInstancePhase::Unknown`].
    pub fn poll(&mut self, is_scheduled: impl Fn(&str) -> bool, now: ClockReading) -> InstancesByRole {
        let is_reporting = self.read(now).is_ok() && self.is_supervisor_working(now.monotonic);
        self.stale_since = (!is_reporting).then(|| self.stale_since.unwrap_or(now));
        let mut services = self.services(now);
        if let Some(stale_since) = self
            .stale_since
            .filter(|stale_since| now.monotonic >= stale_since.monotonic + STALE_STATE_GRACE_PERIOD)
        {
            services.retain(|role, _| is_scheduled(role));
            for instance in services.values_mut().flat_map(BTreeMap::values_mut).flatten() {
                (instance.state, instance.since, instance.crashes) =
                    (ReportedInstancePhase::Unknown, stale_since.wall, false);
                instance.check = None;
            }
        }
        services
    }

    /// Returns whether lithos was running and its files were readable at the last poll.
    pub fn is_reporting(&self) -> bool {
        self.stale_since.is_none()
    }

    /// Returns the number of OOM kills for each service of `role` that had any, including those of replaced instances.
    pub fn oom_kills(&self, role: &str) -> BTreeMap<String, u64> {
        let prefix = format!("processes.{role}.");
        self.oom_kills
            .iter()
            .filter_map(|(group, count)| Some((group.strip_prefix(&prefix)?.into(), *count)))
            .collect()
    }

    fn read(&mut self, now: ClockReading) -> io::Result<()> {
        let files = RawMetricFiles::read(&self.prefix)?;
        if self.files.as_ref() != Some(&files) {
            self.update_from_metrics(files.metrics()?, now);
            self.files = Some(files);
        }
        let is_ready = |seen: &ObservedInstancePhase| seen.instance.phase == ServiceInstancePhase::Ready;
        if self.observations.values().all(is_ready) {
            self.failing_checks.clear();
        } else {
            self.failing_checks = read_failing_checks(&self.prefix);
        }
        Ok(())
    }

    /// Returns false if the lithos supervisor process (`lithos_tree`) that wrote the metric files has exited or is
    /// frozen. Its PID file is in the same directory as the metric files.
    fn is_supervisor_working(&mut self, now: MonotonicTime) -> bool {
        let pid = pid_file::read(&self.prefix.with_file_name("master.pid"));
        pid.filter(|pid| *pid > 0)
            .is_none_or(|pid| match running_name(pid) {
                Some(name) => name == "lithos_tree" && !self.is_frozen(pid, now),
                // If `/proc` is mounted with `hidepid`, only root can see the process there. Check for the
                // process with a null signal instead.
                None => kill(Pid::from_raw(pid), None) == Err(Errno::EPERM),
            })
    }

    /// An idle supervisor never wakes up, so it has no heartbeat. The exit of a container must wake it, however.
    fn is_frozen(&mut self, pid: i32, now: MonotonicTime) -> bool {
        self.stall = switches_while_signal_pending(pid, libc::SIGCHLD).map(|switches| {
            let unchanged = self.stall.filter(|(previous, _)| *previous == switches);
            unchanged.unwrap_or((switches, now))
        });
        self.stall.is_some_and(|(_, since)| now >= since + FROZEN_TIMEOUT)
    }

    fn update_from_metrics(&mut self, metrics: Vec<(String, MetricValue)>, now: ClockReading) {
        self.oom_kills = instance::oom_kills(&metrics);
        let mut previous_states = std::mem::take(&mut self.observations);
        for PublishedInstance {
            name, since, state, ..
        } in instance::published(&metrics)
        {
            if split_instance_name(&name).is_none() {
                continue;
            }
            let previous = previous_states.remove(&name);
            // A zero timestamp means that lithos is writing this state right now.
            let parsed = state.filter(|_| since > UnixTime::ZERO);
            let seen = match (parsed, previous) {
                (Some(instance), Some(previous))
                    if (instance, since) == (previous.instance, previous.since) =>
                {
                    previous
                }
                (Some(instance), _) => ObservedInstancePhase {
                    instance,
                    since,
                    first_seen_at: now.monotonic,
                },
                (None, Some(previous)) => previous,
                (None, None) => continue,
            };
            self.observations.insert(name, seen);
        }
    }

    fn services(&self, now: ClockReading) -> InstancesByRole {
        let mut services = InstancesByRole::new();
        for (name, seen) in &self.observations {
            let Some((role, daemon, number)) = split_instance_name(name) else {
                continue;
            };
            let ObservedInstancePhase {
                instance,
                since,
                first_seen_at,
            } = *seen;
            // The wall clock may have been changed since lithos wrote the timestamp. The age is therefore at
            // least the monotonic time since this state was first observed.
            let age = now
                .wall
                .duration_since(since)
                .max(now.monotonic.duration_since(first_seen_at));
            let instances = services
                .entry(role.into())
                .or_default()
                .entry(daemon.into())
                .or_default();
            instances.push(ServiceInstanceStatus {
                number,
                state: ReportedInstancePhase::Reported(instance.phase),
                since,
                restarts: instance.restarts,
                cause: instance.cause.map(ReportedInstanceExitCause::Reported),
                crashes: instance.is_crash_looping(age),
                check: self.failing_checks.get(name).cloned(),
            });
        }
        for instances in services.values_mut().flat_map(BTreeMap::values_mut) {
            instances.sort_by_key(|instance| instance.number);
        }
        services
    }
}

fn split_instance_name(name: &str) -> Option<(&str, &str, u32)> {
    let (entry, number) = name.rsplit_once('.')?;
    let (role, daemon) = entry.split_once('/')?;
    Some((role, daemon, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use common::metrics::{MetricsWriter, PublishedMetricSpec};
    use sys::testing::TestTempDir;

    use super::*;

    fn at(ms: u64) -> ClockReading {
        ClockReading {
            wall: UnixTime::from_millis(1_000_000 + ms),
            monotonic: MonotonicTime::from_millis(ms),
        }
    }

    #[test]
    fn parses_instances_from_state_metrics() {
        let t = TestTempDir::new();
        let mut lithos = LithosInstanceStatusReader::new(t.0.join("metrics"));
        assert!(lithos.poll(|_| true, at(0)).is_empty());
        let names = ["shop/web.10", "shop/web.9", "sql", "<b>/x.0"];
        let mut metrics = vec![PublishedMetricSpec::counter("master", "restarts")];
        metrics.extend(names.map(PublishedMetricSpec::state));
        let writer = MetricsWriter::open(&t.0.join("metrics"), &metrics).unwrap();
        let crashing = "ready, exit code 1, 3 restarts, every 2 s";
        for (index, text) in ["ready", crashing, "ready", "dances"].iter().enumerate() {
            writer.set_state(1, index, at(500).wall, text);
        }
        let services = lithos.poll(|_| true, at(1000));
        assert_eq!(services.keys().collect::<Vec<_>>(), ["shop"]);
        let web = &services["shop"]["web"];
        let summarize = |instance: &ServiceInstanceStatus| {
            (
                instance.number,
                instance.crashes,
                instance.cause.clone().map(String::from),
            )
        };
        assert_eq!(
            [summarize(&web[0]), summarize(&web[1])],
            [(9, true, Some("exit code 1".into())), (10, false, None)]
        );
        // First, lithos has only partly written an instance's state, and the reader ignores that state.
        // Later, the instance has run long enough to no longer count as crash-looping, even though the wall
        // clock was set back.
        writer.set_state(1, 1, UnixTime::ZERO, "reastarting");
        assert!(lithos.poll(|_| true, at(2000))["shop"]["web"][0].crashes);
        let clock_set_back = ClockReading {
            wall: UnixTime::from_millis(5),
            monotonic: MonotonicTime::from_millis(9000),
        };
        assert!(!lithos.poll(|_| true, clock_set_back)["shop"]["web"][0].crashes);
    }

    #[test]
    fn states_become_unknown_when_a_frozen_lithos_misses_an_exit() {
        use std::io::Read;
        use std::process::{Command, Stdio};

        use nix::sys::signal::Signal;
        use nix::sys::wait::{WaitPidFlag, waitpid};

        let t = TestTempDir::new();
        let mut lithos = LithosInstanceStatusReader::new(t.0.join("metrics"));
        let metrics = [PublishedMetricSpec::state("shop/web.0")];
        let writer = MetricsWriter::open(&t.0.join("metrics"), &metrics).unwrap();
        writer.set_state(0, 0, UnixTime::from_millis(5), "ready");
        let mut supervisor = Command::new("sh")
            .args([
                "-c",
                "printf lithos_tree >/proc/$$/comm; trap : CHLD; echo; read line",
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        supervisor.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let pid = Pid::from_raw(supervisor.id() as i32);
        std::fs::write(t.0.join("master.pid"), pid.to_string()).unwrap();
        kill(pid, Signal::SIGSTOP).unwrap();
        waitpid(pid, Some(WaitPidFlag::WUNTRACED)).unwrap();

        let mut is_ready = |secs: u64| lithos.poll(|_| true, at(secs * 1000))["shop"]["web"][0].is_ready();
        let before_exit = [0, 10, 20].map(&mut is_ready);
        kill(pid, Signal::SIGCHLD).unwrap();
        let after_exit = [30, 33, 37, 39].map(&mut is_ready);
        supervisor.kill().unwrap();
        supervisor.wait().unwrap();
        assert_eq!((before_exit, after_exit), ([true; 3], [true, true, true, false]));
    }

    #[test]
    fn states_become_unknown_when_lithos_stops_reporting() {
        let t = TestTempDir::new();
        let mut lithos = LithosInstanceStatusReader::new(t.0.join("metrics"));
        let metrics = ["shop/web.0", "old/web.0"].map(PublishedMetricSpec::state);
        let writer = MetricsWriter::open(&t.0.join("metrics"), &metrics).unwrap();
        (0..2).for_each(|index| writer.set_state(0, index, UnixTime::from_millis(5), "ready"));
        let mut states = |ms| {
            let services = lithos.poll(|role| role == "shop", at(ms));
            let instances = services
                .values()
                .map(|daemons| String::from(daemons["web"][0].state.clone()));
            instances.collect::<Vec<_>>()
        };
        assert_eq!(states(0), ["ready", "ready"]);
        // The lithos supervisor process, `lithos_tree`, was killed. Its PID is either reused by another
        // program or unused.
        for (pid, ms) in [(std::process::id(), 10_000), (999_999_999, 20_000)] {
            std::fs::write(t.0.join("master.pid"), pid.to_string()).unwrap();
            assert_eq!(states(ms), ["ready", "ready"]);
            assert_eq!(states(ms + 2000), ["unknown"]);
            std::fs::remove_file(t.0.join("master.pid")).unwrap();
            assert_eq!(states(ms + 4000), ["ready", "ready"]);
        }
        // The metric files are first corrupt and then missing.
        std::fs::write(t.0.join("metrics.meta"), "state 9999999: {").unwrap();
        assert_eq!(states(30_000), ["ready", "ready"]);
        assert_eq!(states(32_000), ["unknown"]);
        writer.remove();
        assert_eq!(states(34_000), ["unknown"]);
    }
}
