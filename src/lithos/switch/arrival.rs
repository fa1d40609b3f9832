//! Implements `lithos_switch --wait`, which waits until a sandbox's containers match its new processes file.
//!
//! Progress is determined from the container records and running processes, not from the supervisor's reload
//! report.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::cli::output::complain;
use crate::daemon::program;
use crate::lithos::config::{ProcessKind, Processes};
use crate::lithos::instance;
use crate::lithos::running::KNOT;
use crate::lithos::tree::configuration::last_good;
use crate::lithos::tree::containers::records::Records;
use crate::lithos::tree::lifecycle::{Entry, Found};
use crate::lithos::tree::takeover::adoption::{find, Findings};
use crate::metrics::values::Value;
use crate::metrics::{self, reader};
use crate::sys::monotonic;
use crate::sys::poll::wait;

/// The exit code if the file was replaced but the containers did not reach the configured state.
const NOT_THERE: i32 = 4;
/// The interval between progress checks. A process exit triggers an earlier check.
const PAUSE: Duration = Duration::from_millis(100);

/// Waits until the running containers of a sandbox match a new processes file.
#[derive(Debug)]
pub struct Arrival {
    /// The sandbox name.
    pub sandbox: String,
    /// The JSON description of each configured daemon instance, keyed by `SANDBOX/PROCESS.N`.
    wanted: BTreeMap<String, String>,
    runtime: PathBuf,
    master: PathBuf,
    patience: Duration,
}

/// The progress of a sandbox's containers towards the new processes file.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    /// All containers match the processes file.
    Done,
    /// The switch is still in progress. Each message describes one unmet condition.
    Missing(Vec<String>),
    /// The switch cannot succeed, for the given reason.
    Over(String),
}

impl Arrival {
    /// Creates a waiter for the daemons in `processes`. `master` is the path of the master file.
    pub fn of(
        sandbox: &str,
        processes: &Processes,
        runtime: &Path,
        master: &Path,
        patience: Duration,
    ) -> Arrival {
        let daemons = processes
            .iter()
            .filter(|(_, entry)| entry.kind == ProcessKind::Daemon);
        let wanted = daemons.flat_map(|(process, entry)| {
            (0..entry.instances).map(move |index| {
                let json = instance::Instance::of(entry, index).to_json();
                (format!("{sandbox}/{process}.{index}"), json)
            })
        });
        Arrival {
            sandbox: sandbox.to_string(),
            wanted: wanted.collect(),
            runtime: runtime.to_path_buf(),
            master: std::path::absolute(master).unwrap_or_else(|_| master.to_path_buf()),
            patience,
        }
    }

    /// Waits until the containers match the processes file, the timeout expires or `lithos_tree` exits.
    /// Returns the exit code for `lithos_switch`.
    ///
    /// `since` is the monotonic time in milliseconds at which `lithos_tree` started reading the file.
    pub fn wait(&self, tree: &OwnedFd, since: u64) -> i32 {
        let end = Instant::now().checked_add(self.patience);
        loop {
            let findings = self.find();
            let known = match last_good::read(&self.runtime) {
                Ok(known) if self.is_in_force(&known) => known,
                Ok(_) => return not_there("the supervisor has since loaded a different configuration"),
                Err(e) => {
                    return not_there(&format!(
                        "the supervisor's active configuration cannot be read: {e}; check the \
                         containers with lithos ps"
                    ))
                }
            };
            let missing = match self.progress(&findings, &known, since) {
                Progress::Done => return 0,
                Progress::Over(why) => return not_there(&why),
                Progress::Missing(missing) => missing,
            };
            if end.is_some_and(|end| Instant::now() >= end) {
                let (patience, missing) = (self.patience, missing.join(", "));
                return not_there(&format!("the wait timed out after {patience:?}: {missing}"));
            }
            let leaving = findings.adopted.iter().filter(|one| self.leaves(&one.found));
            let ends: Vec<_> = std::iter::once(tree.as_fd())
                .chain(leaving.map(|one| one.pidfd.as_fd()))
                .collect();
            let soon = Instant::now() + PAUSE;
            match wait(&ends, Some(end.map_or(soon, |end| soon.min(end)))) {
                Ok(ended) if ended.first() == Some(&true) => {
                    return not_there(&format!("the supervisor exited while {}", missing.join(", ")))
                }
                Ok(_) => {}
                Err(e) => {
                    return not_there(&format!(
                        "the state of the containers cannot be determined: {e}; check them with lithos \
                         ps"
                    ))
                }
            }
        }
    }

    /// Returns the exit code when `lithos_tree` is not running. The wait succeeds only if the sandbox has no
    /// configured daemons and no running containers.
    pub fn without_tree(&self) -> i32 {
        match self.progress(&self.find(), &BTreeMap::new(), 0) {
            Progress::Done if self.wanted.is_empty() => 0,
            Progress::Missing(missing) => not_there(&format!(
                "the supervisor is not running, and {}",
                missing.join(", ")
            )),
            _ => not_there("the supervisor is not running"),
        }
    }

    fn find(&self) -> Findings {
        let knot = program::sibling(KNOT).unwrap_or_default();
        find(&Records::new(&self.runtime), &self.master, &knot, None)
    }

    /// Returns whether the supervisor's active configuration is still this processes file, which a later
    /// switch may have replaced.
    fn is_in_force(&self, known: &BTreeMap<String, Entry>) -> bool {
        let instances = known.values().flat_map(|entry| &entry.instances);
        let own = instances.filter(|instance| self.is_own(&instance.name));
        let own: BTreeMap<&str, &str> = own.map(|one| (one.name.as_str(), one.json.as_str())).collect();
        let wanted = self.wanted.iter();
        own == wanted
            .map(|(name, json)| (name.as_str(), json.as_str()))
            .collect()
    }

    fn progress(&self, findings: &Findings, known: &BTreeMap<String, Entry>, since: u64) -> Progress {
        if let Some(why) = &findings.hidden {
            return Progress::Over(format!("the running containers cannot be listed: {why}"));
        }
        let found: Vec<&Found> = findings.adopted.iter().map(|one| &one.found).collect();
        let mut missing = match self.judge(
            &found,
            known,
            &self.completed_workers(),
            since,
            monotonic::millis(),
        ) {
            Progress::Missing(missing) => missing,
            Progress::Done => Vec::new(),
            over @ Progress::Over(_) => return over,
        };
        let made = findings.made.iter().filter(|(name, json)| {
            // Early in the setup, a container's name is briefly unknown.
            name.is_empty() || self.is_own(name) && self.wanted.get(name) != Some(json)
        });
        missing.extend(made.map(|(name, _)| format!("{name} is still being set up")));
        let strays = findings.strays.iter().filter(|(_, name)| self.is_own(name));
        missing
            .extend(strays.map(|(pid, name)| format!("{name} (pid {pid}) is running without a supervisor")));
        match missing.is_empty() {
            true => Progress::Done,
            false => Progress::Missing(missing),
        }
    }

    /// Returns the names of the instances that have completed a run. A worker with short runs may never be
    /// observed running.
    fn completed_workers(&self) -> BTreeSet<String> {
        let published = reader::read(&self.runtime.join("metrics")).unwrap_or_default();
        let completed = |(description, value): (String, Value)| {
            let Value::State(_, text) = value else { return None };
            metrics::instance::parse(&text).filter(|state| state.has_completed_run())?;
            let mut description: BTreeMap<String, String> = serde_json::from_str(&description).ok()?;
            description.remove("state")
        };
        published.into_iter().filter_map(completed).collect()
    }

    fn is_own(&self, name: &str) -> bool {
        name.split_once('/')
            .is_some_and(|(sandbox, _)| sandbox == self.sandbox)
    }

    fn leaves(&self, found: &Found) -> bool {
        self.is_own(&found.name) && self.wanted.get(&found.name) != Some(&found.json)
    }

    /// Compares the running containers with the desired instances and the supervisor's active configuration.
    fn judge(
        &self,
        found: &[&Found],
        known: &BTreeMap<String, Entry>,
        completed: &BTreeSet<String>,
        since: u64,
        now: u64,
    ) -> Progress {
        let mut missing = Vec::new();
        for one in found.iter().filter(|one| self.is_own(&one.name)) {
            let name = &one.name;
            let entry = name.rsplit_once('.').and_then(|(key, index)| {
                let entry = known.get(key)?;
                entry.instance(index.parse().ok()?)
            });
            let is_new = one.started.is_none_or(|started| started >= since);
            // A container started after the reload already uses the image that the image name currently
            // resolves to.
            let is_other = !is_new && entry.is_some_and(|entry| !entry.is(&one.json, one.image));
            if self.leaves(one) || is_other {
                missing.push(format!("{name} has not exited"));
                continue;
            }
            if !is_new || completed.contains(name) {
                continue;
            }
            let lived = now.saturating_sub(one.started.unwrap_or(now));
            match one.ready {
                Some(false) => {
                    return Progress::Over(format!(
                        "{name} did not become ready within its readiness timeout"
                    ))
                }
                Some(true) if lived >= entry.map_or(0, |entry| entry.probation(one.ends)) => {}
                _ => missing.push(format!("{name} is not ready")),
            }
        }
        let runs = |name: &String| found.iter().any(|one| one.name == *name);
        let absent = self
            .wanted
            .keys()
            .filter(|name| !runs(name) && !completed.contains(*name));
        missing.extend(absent.map(|name| format!("{name} is not running")));
        match missing.is_empty() {
            true => Progress::Done,
            false => Progress::Missing(missing),
        }
    }
}

fn not_there(why: &str) -> i32 {
    complain(&format!(
        "lithos_switch: the processes file was replaced, but {why}\n"
    ));
    NOT_THERE
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lithos::config::parse;

    const SINCE: u64 = 10_000;

    fn arrival(text: &str) -> Arrival {
        let processes: Processes = parse("p", text.as_bytes()).unwrap();
        Arrival::of("app", &processes, Path::new("/"), Path::new("/m"), PAUSE)
    }

    fn found(name: &str, image: &str, started: u64, ready: Option<bool>) -> Found {
        let json = arrival(&format!("x: {{image: {image}, config: /c}}")).wanted["app/x.0"].clone();
        Found {
            name: name.into(),
            pid: 5,
            json,
            image: None,
            started: Some(started),
            ends: 0,
            ready,
            claims: None,
        }
    }

    #[test]
    fn done_is_when_the_old_have_ended_and_the_new_are_ready() {
        let arrival = arrival("web: {image: new, config: /c}\njob: {image: new, config: /c, kind: Command}");
        let judge = |found: &[Found]| {
            let found: Vec<&Found> = found.iter().collect();
            arrival.judge(&found, &BTreeMap::new(), &BTreeSet::new(), SINCE, 20_000)
        };
        let missing = |what: &[&str]| Progress::Missing(what.iter().map(ToString::to_string).collect());
        let ready = found("app/web.0", "new", SINCE, Some(true));
        assert_eq!(judge(&[]), missing(&["app/web.0 is not running"]));
        let old = found("app/web.0", "old", 1, Some(true));
        assert_eq!(judge(&[old]), missing(&["app/web.0 has not exited"]));
        let starting = found("app/web.0", "new", SINCE, None);
        assert_eq!(judge(&[starting]), missing(&["app/web.0 is not ready"]));
        assert_eq!(judge(std::slice::from_ref(&ready)), Progress::Done);
        let gone = found("app/gone.0", "new", 1, Some(true));
        assert_eq!(
            judge(&[ready.clone(), gone]),
            missing(&["app/gone.0 has not exited"])
        );
        let spare = found("app/web.1", "new", SINCE, Some(true));
        assert_eq!(
            judge(&[ready.clone(), spare]),
            missing(&["app/web.1 has not exited"])
        );
        let other = found("app.eu/gone.0", "new", 1, None);
        assert_eq!(judge(&[ready, other]), Progress::Done);
        let never = found("app/web.0", "new", SINCE, Some(false));
        assert!(matches!(judge(&[never]), Progress::Over(_)));
        let stays = found("app/web.0", "new", 1, Some(false));
        assert_eq!(judge(&[stays]), Progress::Done, "it ran before");
    }
}
