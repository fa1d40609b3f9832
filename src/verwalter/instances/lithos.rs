//! Reads instance states from the metric files that lithos writes on this node.
//!
//! The files may come from a different version of lithos, so entries that cannot be parsed are ignored.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;

use super::state::{ExitCause, InstanceState};
use super::{Instance, Services};
use crate::cluster::Now;
use crate::daemon::pid_file;
use crate::metrics::instance::{self, Instance as Known};
use crate::metrics::reader::Files;
use crate::metrics::values::Value;
use crate::sys::proc::running_name;

/// Time for which the last reported states stay valid after lithos stops reporting. This covers a rewrite of
/// the metric files or a restart of lithos.
const LAPSE: u64 = 1500;

/// A reader for the metric files of lithos that caches the last reported instance states.
#[derive(Debug)]
pub struct Lithos {
    prefix: PathBuf,
    files: Option<Files>,
    known: BTreeMap<String, Seen>,
    /// The time at which lithos stopped reporting. `None` while lithos is reporting.
    lost: Option<Now>,
    /// True if lithos runs containers but reports no instance states, as old versions do.
    is_old: bool,
}

#[derive(Debug, Clone, Copy)]
struct Seen {
    instance: Known,
    /// The time at which the instance entered this state, in milliseconds since the Unix epoch.
    since: u64,
    /// The monotonic time at which this state was first observed, in milliseconds.
    at: u64,
}

impl Lithos {
    /// Creates a reader. `prefix` is the path of the metric files without their extensions.
    pub fn new(prefix: PathBuf) -> Lithos {
        Lithos {
            prefix,
            files: None,
            known: BTreeMap::new(),
            lost: None,
            is_old: false,
        }
    }

    /// Returns all instances. The result is empty if lithos has never run or is too old to report instance
    /// states.
    ///
    /// Containers outlive a killed `lithos_tree`. When lithos stops reporting, the instances of roles that
    /// are still scheduled on this node are therefore reported as [`InstanceState::Unknown`].
    pub fn look(&mut self, is_wanted: impl Fn(&str) -> bool, now: Now) -> Services {
        let is_told = self.read(now).is_ok() && !self.is_dead();
        self.lost = (!is_told).then(|| self.lost.unwrap_or(now));
        let mut services = self.services(now);
        if let Some(lost) = self.lost.filter(|lost| now.steady >= lost.steady + LAPSE) {
            services.retain(|role, _| is_wanted(role));
            for one in services.values_mut().flat_map(BTreeMap::values_mut).flatten() {
                (one.state, one.since, one.crashes) = (InstanceState::Unknown, lost.wall, false);
            }
        }
        services
    }

    /// Returns true if the running lithos is too old to report instance states.
    pub fn is_old(&self) -> bool {
        self.is_old && self.lost.is_none()
    }

    fn read(&mut self, now: Now) -> io::Result<()> {
        let files = Files::read(&self.prefix)?;
        if self.files.as_ref() != Some(&files) {
            self.take(files.metrics()?, now);
            self.files = Some(files);
        }
        Ok(())
    }

    /// Returns true if the `lithos_tree` process that wrote the metric files has exited. Its PID file is in
    /// the same directory.
    fn is_dead(&self) -> bool {
        let pid = pid_file::read(&self.prefix.with_file_name("master.pid"));
        pid.filter(|pid| *pid > 0)
            .is_some_and(|pid| match running_name(pid) {
                Some(name) => name != "lithos_tree",
                // If `/proc` is mounted with `hidepid`, only root can see the process.
                None => kill(Pid::from_raw(pid), None) != Err(Errno::EPERM),
            })
    }

    fn take(&mut self, metrics: Vec<(String, Value)>, now: Now) {
        let has_states = metrics.iter().any(|(_, value)| matches!(value, Value::State(..)));
        let runs = |(about, value): &(String, Value)| {
            about.contains("\"running\"") && matches!(value, Value::Integer(1..))
        };
        self.is_old = !has_states && metrics.iter().any(runs);
        let states = metrics.into_iter().filter_map(|(about, value)| match value {
            Value::State(since, text) => Some((name(&about)?, since, text)),
            _ => None,
        });
        let mut before = std::mem::take(&mut self.known);
        for (name, since, text) in states {
            let former = before.remove(&name);
            // A zero timestamp means that lithos is writing this state right now.
            let read = instance::parse(&text).filter(|_| since > 0);
            let seen = match (read, former) {
                (Some(instance), Some(former)) if (instance, since) == (former.instance, former.since) => {
                    former
                }
                (Some(instance), _) => Seen {
                    instance,
                    since,
                    at: now.steady,
                },
                (None, Some(former)) => former,
                (None, None) => continue,
            };
            self.known.insert(name, seen);
        }
    }

    fn services(&self, now: Now) -> Services {
        let mut services = Services::new();
        for (name, seen) in &self.known {
            let Some((role, daemon, number)) = parts(name) else {
                continue;
            };
            let Seen { instance, since, at } = *seen;
            // The clock may have been set since it was written.
            let age = now.wall.saturating_sub(since).max(now.steady.saturating_sub(at));
            let all = services
                .entry(role.into())
                .or_default()
                .entry(daemon.into())
                .or_default();
            all.push(Instance {
                number,
                state: InstanceState::Reported(instance.phase),
                since,
                restarts: instance.restarts,
                cause: instance.cause.map(ExitCause::Reported),
                crashes: instance.crashes(age / 1000),
            });
        }
        for all in services.values_mut().flat_map(BTreeMap::values_mut) {
            all.sort_by_key(|one| one.number);
        }
        services
    }
}

/// Extracts the instance name from metric labels of the form `{"state":"SANDBOX/PROCESS.N"}`.
fn name(about: &str) -> Option<String> {
    let mut about: BTreeMap<String, String> = serde_json::from_str(about).ok()?;
    about.remove("state").filter(|name| parts(name).is_some())
}

fn parts(name: &str) -> Option<(&str, &str, u32)> {
    let (entry, number) = name.rsplit_once('.')?;
    let (role, daemon) = entry.split_once('/')?;
    Some((role, daemon, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Metric, Writer};
    use crate::sys::fs::tests::Temp;

    fn at(ms: u64) -> Now {
        Now {
            wall: 1_000_000 + ms,
            steady: ms,
        }
    }

    #[test]
    fn a_lithos_that_runs_containers_and_tells_of_none_is_old() {
        let t = Temp::new();
        let mut lithos = Lithos::new(t.0.join("metrics"));
        let writer = Writer::open(&t.0.join("metrics"), &[Metric::level("containers", "running")]).unwrap();
        for running in [0, 2] {
            writer.set(0, running);
            assert!(lithos.look(|_| true, at(0)).is_empty());
            assert_eq!(lithos.is_old(), running > 0);
        }
    }

    #[test]
    fn states_of_lithos_become_instances() {
        let t = Temp::new();
        let mut lithos = Lithos::new(t.0.join("metrics"));
        assert!(lithos.look(|_| true, at(0)).is_empty());
        let names = ["shop/web.10", "shop/web.9", "sql", "<b>/x.0"];
        let mut metrics = vec![Metric::counter("master", "restarts")];
        metrics.extend(names.map(Metric::state));
        let writer = Writer::open(&t.0.join("metrics"), &metrics).unwrap();
        let crashing = "ready, exit code 1, 3 restarts, every 2 s";
        for (index, text) in ["ready", crashing, "ready", "dances"].iter().enumerate() {
            writer.set_state(1, index, 1_000_500, text);
        }
        let services = lithos.look(|_| true, at(1000));
        assert_eq!(services.keys().collect::<Vec<_>>(), ["shop"]);
        let web = &services["shop"]["web"];
        let brief = |one: &Instance| (one.number, one.crashes, one.cause.clone().map(String::from));
        assert_eq!(
            [brief(&web[0]), brief(&web[1])],
            [(9, true, Some("exit code 1".into())), (10, false, None)]
        );
        // A partially written state is ignored. Later, the instance has run long enough to leave the crash
        // loop, even though the wall clock was set back.
        writer.set_state(1, 1, 0, "reastarting");
        assert!(lithos.look(|_| true, at(2000))["shop"]["web"][0].crashes);
        let back = Now {
            wall: 5,
            steady: 9000,
        };
        assert!(!lithos.look(|_| true, back)["shop"]["web"][0].crashes);
    }

    #[test]
    fn what_lithos_tells_no_more_is_unknown() {
        let t = Temp::new();
        let mut lithos = Lithos::new(t.0.join("metrics"));
        let metrics = ["shop/web.0", "old/web.0"].map(Metric::state);
        let writer = Writer::open(&t.0.join("metrics"), &metrics).unwrap();
        (0..2).for_each(|index| writer.set_state(0, index, 5, "ready"));
        let mut states = |ms| {
            let services = lithos.look(|role| role == "shop", at(ms));
            let all = services
                .values()
                .map(|daemons| String::from(daemons["web"][0].state.clone()));
            all.collect::<Vec<_>>()
        };
        assert_eq!(states(0), ["ready", "ready"]);
        // `lithos_tree` was killed. Its PID is either reused by another program or unused.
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
