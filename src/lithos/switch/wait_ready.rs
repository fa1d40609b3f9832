//! Implements `lithos_switch --wait`, which waits until a sandbox's containers match its new processes file.
//! `lithos restart` waits for the restarted containers in the same way.
//!
//! Progress is determined from the running processes and from the records that `lithos_tree` keeps of its
//! containers. The report that `lithos_tree` writes after a reload is not used for this.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use common::cli::output::print_stderr;
use common::daemon::executable;
use common::metrics::instance::{InstanceStateMetric, published};
use common::metrics::reader;
use sys::poll::wait;
use sys::time::MonotonicTime;

use crate::config::{ConfiguredProcessKind, ProcessesFileConfig};
use crate::instance;
use crate::policy::MAX_INSTANCES;
use crate::running::KNOT_PROCESS_NAME;
use crate::tree::configuration::last_good;
use crate::tree::containers::records::ContainerRecordStore;
use crate::tree::lifecycle::split_name;
use crate::tree::lifecycle::{DesiredContainerInstance, DesiredDaemonConfig, DiscoveredContainer};
use crate::tree::takeover::adoption::{RunningContainerSearchResult, scan_containers};

/// The exit code if the processes file was replaced but the containers did not reach the configured state.
pub const EXIT_NOT_READY: i32 = 4;
/// The interval between progress checks. A process exit triggers an earlier check.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the running containers of a sandbox match a new processes file.
#[derive(Debug)]
pub struct SandboxConfigRolloutWaiter {
    /// The sandbox name.
    pub sandbox: String,
    /// The JSON configuration of each daemon instance that should be running, keyed by `SANDBOX/PROCESS.N`.
    desired: BTreeMap<String, String>,
    /// Like `desired`, for the instances of `keep-surge` that can each take the place of a desired one.
    substitutes: BTreeMap<String, String>,
    /// The containers that a restart may stop or start. `None` if the whole sandbox is being switched.
    restarted: Option<BTreeSet<String>>,
    runtime: PathBuf,
    master: PathBuf,
    timeout: Duration,
}

/// The progress of a sandbox's containers towards the new processes file.
#[derive(Debug, PartialEq, Eq)]
enum SandboxConfigRolloutProgress {
    /// All containers match the processes file.
    Done,
    /// The containers do not match the new processes file yet. Each message describes one unmet condition.
    Pending(Vec<String>),
    /// The containers will never match the new processes file, for the given reason.
    Failed(String),
}

impl SandboxConfigRolloutWaiter {
    /// Creates a waiter for the daemons in `processes`. `master` is the path of the master file.
    pub fn new(
        sandbox: &str,
        processes: &ProcessesFileConfig,
        runtime: &Path,
        master: &Path,
        timeout: Duration,
    ) -> SandboxConfigRolloutWaiter {
        let daemons = processes
            .iter()
            .filter(|(_, entry)| entry.kind == ConfiguredProcessKind::Daemon);
        let (mut desired, mut substitutes) = (BTreeMap::new(), BTreeMap::new());
        for (process, entry) in daemons.filter(|(_, entry)| entry.instances > 0) {
            let describe = |index| {
                let json = instance::ContainerInstanceConfig::from_entry(entry, index).to_json();
                (format!("{sandbox}/{process}.{index}"), json)
            };
            desired.extend((0..entry.instances).map(describe));
            if entry.keep_surge {
                substitutes.extend(
                    (entry.instances..)
                        .take(entry.max_surge.min(MAX_INSTANCES) as usize)
                        .map(describe),
                );
            }
        }
        SandboxConfigRolloutWaiter {
            sandbox: sandbox.to_string(),
            desired,
            substitutes,
            restarted: None,
            runtime: runtime.to_path_buf(),
            master: std::path::absolute(master).unwrap_or_else(|_| master.to_path_buf()),
            timeout,
        }
    }

    /// Makes this waiter, which must have no processes, wait for the replacement of `instances`. `involved`
    /// names these instances and the surge instances of their entry.
    pub fn for_restart(mut self, instances: &[&DesiredContainerInstance], involved: &[String]) -> Self {
        let desired = instances
            .iter()
            .map(|instance| (instance.name.clone(), instance.json.clone()));
        self.desired = desired.collect();
        self.restarted = Some(involved.iter().cloned().collect());
        self
    }

    /// Accepts the surge instances of `entry` in place of its regular ones, if it has `keep-surge`.
    pub fn with_substitutes_of(mut self, entry: &DesiredDaemonConfig) -> Self {
        let kept = entry.surge_instances.iter().filter(|_| entry.keeps_surge);
        self.substitutes
            .extend(kept.map(|instance| (instance.name.clone(), instance.json.clone())));
        self
    }

    fn expected_json(&self, name: &str) -> Option<&String> {
        self.desired.get(name).or(self.substitutes.get(name))
    }

    /// Like `wait_until_ready`, but prints the error and returns the exit code for `lithos_switch`.
    pub fn wait(&self, tree: &OwnedFd, since: MonotonicTime) -> i32 {
        self.wait_until_ready(tree, since)
            .map_or_else(|reason| report_not_ready(&reason), |()| 0)
    }

    /// Waits until the containers match the processes file, the timeout expires or `lithos_tree` exits.
    ///
    /// `since` is the time at which `lithos_tree` started reading the file.
    pub fn wait_until_ready(&self, tree: &OwnedFd, since: MonotonicTime) -> Result<(), String> {
        let deadline = Instant::now().checked_add(self.timeout);
        loop {
            let findings = self.find_containers();
            let active_config =
                match last_good::read(&self.runtime) {
                    Ok(active_config) if self.is_active(&active_config) => active_config,
                    Ok(_) => return Err(
                        "the supervisor has since loaded a different configuration, probably from another \
                         deployment; check the containers with lithos ps"
                            .into(),
                    ),
                    Err(e) => {
                        return Err(format!(
                            "the supervisor's active configuration cannot be read: {e}; check the \
                         containers with lithos ps"
                        ));
                    }
                };
            let missing = match self.progress(&findings, &active_config, since) {
                SandboxConfigRolloutProgress::Done => return Ok(()),
                SandboxConfigRolloutProgress::Failed(reason) => return Err(reason),
                SandboxConfigRolloutProgress::Pending(missing) => missing,
            };
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                let (timeout, missing) = (self.timeout, missing.join(", "));
                return Err(format!("the wait timed out after {timeout:?}: {missing}"));
            }
            let outdated = findings
                .adopted
                .iter()
                .filter(|container| self.should_exit(&container.container));
            let pidfds: Vec<_> = std::iter::once(tree.as_fd())
                .chain(outdated.map(|container| container.pidfd.as_fd()))
                .collect();
            let next_poll = Instant::now() + POLL_INTERVAL;
            match wait(
                &pidfds,
                Some(deadline.map_or(next_poll, |deadline| next_poll.min(deadline))),
            ) {
                Ok(ended) if ended.first() == Some(&true) => {
                    return Err(format!("the supervisor exited while {}", missing.join(", ")));
                }
                Ok(_) => {}
                Err(e) => {
                    return Err(format!(
                        "the state of the containers cannot be determined: {e}; check them with lithos \
                         ps"
                    ));
                }
            }
        }
    }

    /// Returns the exit code when `lithos_tree` is not running. The wait succeeds only if the sandbox has no
    /// configured daemons and no running containers.
    pub fn exit_code_without_supervisor(&self) -> i32 {
        match self.progress(&self.find_containers(), &BTreeMap::new(), MonotonicTime::ZERO) {
            SandboxConfigRolloutProgress::Done if self.desired.is_empty() => 0,
            SandboxConfigRolloutProgress::Pending(missing) => report_not_ready(&format!(
                "the supervisor is not running, and {}",
                missing.join(", ")
            )),
            _ => report_not_ready("the supervisor is not running"),
        }
    }

    /// Lists the running containers except jobs, for which a switch never waits.
    fn find_containers(&self) -> RunningContainerSearchResult {
        let knot = executable::sibling(KNOT_PROCESS_NAME).unwrap_or_default();
        let mut found = scan_containers(
            &ContainerRecordStore::new(&self.runtime),
            &self.master,
            &knot,
            None,
        );
        let is_job = instance::ContainerInstanceConfig::is_job;
        found.adopted.retain(|adopted| !is_job(&adopted.container.json));
        found.in_setup.retain(|(_, json)| !is_job(json));
        found
    }

    /// Returns whether the active configuration of `lithos_tree` still matches the processes file that this
    /// run of `lithos_switch` installed. A later run may have replaced that file.
    fn is_active(&self, active_config: &BTreeMap<String, DesiredDaemonConfig>) -> bool {
        let instances = active_config
            .values()
            .filter(|entry| !entry.is_job)
            .flat_map(|entry| &entry.instances);
        let watched_instances = instances.filter(|instance| self.is_watched(&instance.name));
        let watched_instances: BTreeMap<&str, &str> = watched_instances
            .map(|container| (container.name.as_str(), container.json.as_str()))
            .collect();
        let desired = self.desired.iter();
        watched_instances
            == desired
                .map(|(name, json)| (name.as_str(), json.as_str()))
                .collect()
    }

    fn progress(
        &self,
        findings: &RunningContainerSearchResult,
        active_config: &BTreeMap<String, DesiredDaemonConfig>,
        since: MonotonicTime,
    ) -> SandboxConfigRolloutProgress {
        if let Some(reason) = &findings.incomplete_reason {
            return SandboxConfigRolloutProgress::Failed(format!(
                "the running containers cannot be listed: {reason}"
            ));
        }
        let states = self.instance_states();
        // A restart resets the restart counts, so any count belongs to a new container.
        let has_failed = |(_, state): &(&String, &InstanceStateMetric)| state.restarts > 0;
        if let Some((name, state)) = states
            .iter()
            .find(has_failed)
            .filter(|_| self.restarted.is_some())
        {
            return SandboxConfigRolloutProgress::Failed(format!(
                "{name} failed ({state}); see `lithos logs {name}`"
            ));
        }
        // A worker that exits normally after each short run may never be seen running.
        let completed = states.into_iter().filter(|(_, state)| state.has_completed_run());
        let completed = completed.map(|(name, _)| name).collect();
        let found: Vec<&DiscoveredContainer> = findings
            .adopted
            .iter()
            .map(|container| &container.container)
            .collect();
        let mut missing = match self.evaluate(&found, active_config, &completed, since, MonotonicTime::now())
        {
            SandboxConfigRolloutProgress::Pending(missing) => missing,
            SandboxConfigRolloutProgress::Done => Vec::new(),
            failed @ SandboxConfigRolloutProgress::Failed(_) => return failed,
        };
        let in_setup = findings.in_setup.iter().filter(|(name, json)| {
            // A container's name is briefly unknown (empty) early in its setup. Such a container might belong
            // to this sandbox.
            name.is_empty() || self.is_watched(name) && self.expected_json(name) != Some(json)
        });
        missing.extend(in_setup.map(|(name, _)| format!("{name} is still being set up")));
        let strays = findings.strays.iter().filter(|(_, name)| self.is_watched(name));
        missing
            .extend(strays.map(|(pid, name)| format!("{name} (pid {pid}) is running without a supervisor")));
        if missing.is_empty() {
            SandboxConfigRolloutProgress::Done
        } else {
            SandboxConfigRolloutProgress::Pending(missing)
        }
    }

    /// Returns the status of each watched instance from the metrics of `lithos_tree`.
    fn instance_states(&self) -> BTreeMap<String, InstanceStateMetric> {
        let metrics = reader::read(&self.runtime.join("metrics")).unwrap_or_default();
        let watched = published(&metrics).filter(|instance| self.is_watched(&instance.name));
        watched
            .filter_map(|instance| Some((instance.name, instance.state?)))
            .collect()
    }

    fn is_watched(&self, name: &str) -> bool {
        match &self.restarted {
            Some(restarted) => restarted.contains(name),
            None => name
                .split_once('/')
                .is_some_and(|(sandbox, _)| sandbox == self.sandbox),
        }
    }

    fn should_exit(&self, found: &DiscoveredContainer) -> bool {
        self.is_watched(&found.name) && self.expected_json(&found.name) != Some(&found.json)
    }

    /// Compares the running containers with the desired instances and the supervisor's active configuration.
    fn evaluate(
        &self,
        found: &[&DiscoveredContainer],
        active_config: &BTreeMap<String, DesiredDaemonConfig>,
        completed: &BTreeSet<String>,
        since: MonotonicTime,
        now: MonotonicTime,
    ) -> SandboxConfigRolloutProgress {
        let mut missing = Vec::new();
        for container in found.iter().filter(|container| self.is_watched(&container.name)) {
            let name = &container.name;
            let entry = name.rsplit_once('.').and_then(|(key, index)| {
                let entry = active_config.get(key)?;
                entry.instance(index.parse().ok()?)
            });
            let is_new = container.started.is_none_or(|started| started >= since);
            // A container that started after the reload cannot be outdated, because it already uses the image
            // that the image name currently resolves to.
            let is_outdated =
                !is_new && entry.is_some_and(|entry| !entry.matches(&container.json, container.image));
            if self.should_exit(container) || is_outdated || !is_new && self.restarted.is_some() {
                missing.push(format!("{name} has not exited"));
                continue;
            }
            if !is_new || completed.contains(name) {
                continue;
            }
            let uptime = now.duration_since(container.started.unwrap_or(now));
            match container.ready {
                Some(false) => {
                    return SandboxConfigRolloutProgress::Failed(format!(
                        "{name} did not become ready within its readiness timeout; check the container's \
                         log and its `ready` settings"
                    ));
                }
                Some(true)
                    if uptime
                        >= entry.map_or(Duration::ZERO, |entry| {
                            entry.probation(container.counts.rapid_exits)
                        }) => {}
                _ => missing.push(format!("{name} is not ready")),
            }
        }
        let is_running = |name: &&String| {
            completed.contains(*name) || found.iter().any(|container| container.name == **name)
        };
        let mut substitutes = Vec::from_iter(self.substitutes.keys().filter(is_running));
        for name in self.desired.keys().filter(|name| !is_running(name)) {
            let entry_of = |name| split_name(name).map(|(key, _)| key);
            match substitutes
                .iter()
                .position(|other| entry_of(other) == entry_of(name))
            {
                Some(position) => drop(substitutes.swap_remove(position)),
                None => missing.push(format!("{name} is not running")),
            }
        }
        missing.extend(
            substitutes
                .iter()
                .map(|name| format!("{name} is one instance too many")),
        );
        if missing.is_empty() {
            SandboxConfigRolloutProgress::Done
        } else {
            SandboxConfigRolloutProgress::Pending(missing)
        }
    }
}

fn report_not_ready(reason: &str) -> i32 {
    print_stderr(&format!(
        "lithos_switch: the processes file was replaced, but {reason}\n"
    ));
    EXIT_NOT_READY
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;

    const SINCE: MonotonicTime = MonotonicTime::from_millis(10_000);
    const EARLIER: MonotonicTime = MonotonicTime::from_millis(1);

    fn waiter(text: &str) -> SandboxConfigRolloutWaiter {
        let processes: ProcessesFileConfig = parse("p", text.as_bytes()).unwrap();
        SandboxConfigRolloutWaiter::new("app", &processes, Path::new("/"), Path::new("/m"), POLL_INTERVAL)
    }

    fn found(name: &str, image: &str, started: MonotonicTime, ready: Option<bool>) -> DiscoveredContainer {
        let json = waiter(&format!("x: {{image: {image}, config: /c}}")).desired["app/x.0"].clone();
        DiscoveredContainer {
            name: name.into(),
            pid: 5,
            json,
            image: None,
            started: Some(started),
            counts: Default::default(),
            ready,
            claims: None,
        }
    }

    #[test]
    fn completes_when_old_containers_exit_and_new_ones_are_ready() {
        let waiter_for_app =
            waiter("web: {image: new, config: /c}\njob: {image: new, config: /c, kind: Command}");
        let evaluate = |found: &[DiscoveredContainer]| {
            let found: Vec<&DiscoveredContainer> = found.iter().collect();
            waiter_for_app.evaluate(
                &found,
                &BTreeMap::new(),
                &BTreeSet::new(),
                SINCE,
                SINCE + Duration::from_secs(10),
            )
        };
        let missing = |messages: &[&str]| {
            SandboxConfigRolloutProgress::Pending(messages.iter().map(ToString::to_string).collect())
        };
        let ready = found("app/web.0", "new", SINCE, Some(true));
        assert_eq!(evaluate(&[]), missing(&["app/web.0 is not running"]));
        let old = found("app/web.0", "old", EARLIER, Some(true));
        assert_eq!(evaluate(&[old]), missing(&["app/web.0 has not exited"]));
        let starting = found("app/web.0", "new", SINCE, None);
        assert_eq!(evaluate(&[starting]), missing(&["app/web.0 is not ready"]));
        assert_eq!(
            evaluate(std::slice::from_ref(&ready)),
            SandboxConfigRolloutProgress::Done
        );
        let gone = found("app/gone.0", "new", EARLIER, Some(true));
        assert_eq!(
            evaluate(&[ready.clone(), gone]),
            missing(&["app/gone.0 has not exited"])
        );
        let spare = found("app/web.1", "new", SINCE, Some(true));
        assert_eq!(
            evaluate(&[ready.clone(), spare]),
            missing(&["app/web.1 has not exited"])
        );
        let other = found("app.eu/gone.0", "new", EARLIER, None);
        assert_eq!(evaluate(&[ready, other]), SandboxConfigRolloutProgress::Done);
        let never = found("app/web.0", "new", SINCE, Some(false));
        assert!(matches!(
            evaluate(&[never]),
            SandboxConfigRolloutProgress::Failed(_)
        ));
        let stays = found("app/web.0", "new", EARLIER, Some(false));
        assert_eq!(
            evaluate(&[stays]),
            SandboxConfigRolloutProgress::Done,
            "it ran before"
        );
    }
}
