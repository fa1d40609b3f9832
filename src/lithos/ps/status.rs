//! Collects the status information for `lithos_ps` that `/proc` does not provide. Restart counts come from
//! the metrics of `lithos_tree`. Configuration drift is found by comparing the records that `lithos_tree`
//! keeps of its running containers with the current configuration files.
//!
//! Only supervisors run by root or the current user are inspected, because any user can name a program
//! `lithos_tree`. Unreadable data is omitted.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use common::metrics::instance::{self, PublishedInstance};
use common::metrics::job::{self, JobStatus, JobStatusMap};
use common::metrics::values::MetricValue;
use common::metrics::{MetricLabels, reader};
use sys::time::UnixTime;

use crate::running::{RunningContainer, RunningSupervisor, sort_containers};
use crate::tree::{self, ContainerReloadAction, StartBlockingContainer};

/// Restart counts, crash loops and configuration drift for the containers of one `lithos_tree`.
#[derive(Debug, Default)]
pub struct LithosSupervisorStatus {
    /// Restart counts, keyed by `SANDBOX/PROCESS`.
    restarts: BTreeMap<String, u64>,
    /// Causes of crash loops, such as `exit code 1, 27 restarts`, keyed by `SANDBOX/PROCESS.N`.
    crashes: BTreeMap<String, String>,
    jobs: JobStatusMap,
    /// The action (start, stop, replace or keep) that a configuration reload would take for each container,
    /// keyed by `SANDBOX/PROCESS.N`. `None` if the configuration cannot be read.
    reload_actions: Option<BTreeMap<String, ContainerReloadAction>>,
    /// The configuration files edited after each container started, keyed by `SANDBOX/PROCESS.N`.
    edited_files: BTreeMap<String, Vec<&'static str>>,
    /// A map from each blocked instance (`SANDBOX/PROCESS.N`) to the container or dependency that it waits for.
    blocked_by: BTreeMap<String, StartBlockingContainer>,
}

/// The difference between a running container and the current configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerConfigDrift {
    /// The container matches the configuration.
    None,
    /// The container runs with an outdated configuration or image.
    Outdated,
    /// The container is running but is not in the configuration.
    NotConfigured,
    /// The container still matches its entry in the processes file, but other configuration files that it
    /// read at startup have been edited since.
    Edited,
}

impl LithosSupervisorStatus {
    /// Reads the metrics and configuration of the `lithos_tree` process `tree`. Returns an empty status if
    /// that process is not running, or if it is run by neither root nor the current user.
    pub fn load(tree: &RunningSupervisor) -> LithosSupervisorStatus {
        let process = PathBuf::from(format!("/proc/{}", tree.pid));
        if tree.pid == 0 || !is_trusted(&process) {
            return LithosSupervisorStatus::default();
        }
        let names: Vec<String> = tree.knots.iter().map(entry_name).collect();
        let preview = master_file_path(&process, tree)
            .and_then(|master| tree::preview_reload(&master, &BTreeMap::new(), None).ok());
        let (mut verdicts, rest) = preview.map(|p| (p.actions, (p.edited, p.blocked_by))).unzip();
        let (edited, waits) = rest.unwrap_or_default();
        if let Some(actions) = &mut verdicts {
            align_with_scan(actions, &tree.knots);
        }
        let prefix = metrics_prefix(&process);
        let metrics = prefix.as_deref().and_then(|prefix| reader::read(prefix).ok());
        let metrics = metrics.unwrap_or_default();
        LithosSupervisorStatus {
            crashes: instance::published(&metrics).filter_map(crash_loop).collect(),
            restarts: restart_counts(&BTreeMap::from_iter(metrics), names.iter().map(String::as_str)),
            jobs: prefix
                .and_then(|prefix| job::read(&prefix).ok())
                .unwrap_or_default(),
            reload_actions: verdicts,
            edited_files: edited,
            blocked_by: waits,
        }
    }

    /// Returns the restart count, summed over all instances of the container's processes file entry.
    pub fn restarts(&self, knot: &RunningContainer) -> Option<u64> {
        self.restarts.get(&entry_name(knot)).copied()
    }

    /// Returns the cause of each crash loop, keyed by instance name.
    pub fn crashes(&self) -> &BTreeMap<String, String> {
        &self.crashes
    }

    pub fn jobs(&self) -> &JobStatusMap {
        &self.jobs
    }

    /// Returns the latest run of the container's entry if that entry is a job.
    pub fn job(&self, knot: &RunningContainer) -> Option<&JobStatus> {
        self.jobs.get(&entry_name(knot))
    }

    /// Returns the container's configuration drift, or `None` if the configuration cannot be read.
    pub fn drift(&self, knot: &RunningContainer) -> Option<ContainerConfigDrift> {
        Some(match self.reload_actions.as_ref()?.get(&knot.full_name()) {
            Some(ContainerReloadAction::Keep) if self.edited_files(knot).is_some() => {
                ContainerConfigDrift::Edited
            }
            Some(ContainerReloadAction::Keep) => ContainerConfigDrift::None,
            Some(ContainerReloadAction::Replace) => ContainerConfigDrift::Outdated,
            Some(ContainerReloadAction::Start) => ContainerConfigDrift::None,
            Some(ContainerReloadAction::Stop) | None => ContainerConfigDrift::NotConfigured,
        })
    }

    /// Returns the label that shows the container's configuration drift, such as `<outdated>`.
    pub fn drift_label(&self, knot: &RunningContainer) -> Option<String> {
        match self.drift(knot)? {
            ContainerConfigDrift::Outdated => Some("<outdated>".into()),
            ContainerConfigDrift::NotConfigured => Some("<not configured>".into()),
            ContainerConfigDrift::Edited => {
                Some(format!("<edited: {}>", self.edited_files(knot)?.join(", ")))
            }
            ContainerConfigDrift::None => None,
        }
    }

    /// Returns the configuration files that were edited after the container started, if any.
    pub fn edited_files(&self, knot: &RunningContainer) -> Option<&[&'static str]> {
        self.edited_files.get(&knot.full_name()).map(Vec::as_slice)
    }

    /// Returns the containers of `tree` plus a placeholder with PID 0 for each configured instance or job that
    /// is not running.
    pub fn containers_including_missing(&self, tree: &RunningSupervisor) -> Vec<RunningContainer> {
        let mut knots = tree.knots.clone();
        let mut missing: BTreeSet<String> = self.jobs.keys().map(|job| format!("{job}.0")).collect();
        missing.retain(|job| knots.iter().all(|knot| knot.full_name() != *job));
        missing.extend(self.missing_instances().into_iter().flatten().map(String::from));
        knots.extend(missing.iter().filter_map(|name| {
            let (sandbox, rest) = name.split_once('/')?;
            let (process, index) = rest.rsplit_once('.')?;
            Some(RunningContainer {
                pid: 0,
                name: (sandbox.into(), process.into(), index.into()),
                instance: String::new(),
                main_processes: Vec::new(),
            })
        }));
        sort_containers(&mut knots);
        knots
    }

    /// Returns a map from each blocked instance to the container or dependency that it waits for.
    pub fn blocked_by(&self) -> &BTreeMap<String, StartBlockingContainer> {
        &self.blocked_by
    }

    /// Returns the names of configured instances that are not running, or `None` if the configuration cannot
    /// be read.
    pub fn missing_instances(&self) -> Option<Vec<&str>> {
        let verdicts = self.reload_actions.as_ref()?.iter();
        let start = verdicts.filter(|(_, verdict)| **verdict == ContainerReloadAction::Start);
        Some(start.map(|(name, _)| name.as_str()).collect())
    }

    #[cfg(test)]
    pub fn sample() -> LithosSupervisorStatus {
        let verdict = |name: &str, verdict| (format!("shop/web.{name}"), verdict);
        LithosSupervisorStatus {
            restarts: BTreeMap::from([("shop/web".into(), 3), ("blog/php".into(), 0)]),
            crashes: BTreeMap::from([("shop/web.2".into(), "exit code 1, 3 restarts".into())]),
            jobs: JobStatusMap::new(),
            reload_actions: Some(BTreeMap::from([
                verdict("0", ContainerReloadAction::Keep),
                verdict("1", ContainerReloadAction::Start),
                verdict("2", ContainerReloadAction::Replace),
                verdict("10", ContainerReloadAction::Stop),
                ("blog/php.0".into(), ContainerReloadAction::Keep),
            ])),
            edited_files: BTreeMap::from([("blog/php.0".into(), vec!["container file", "sandbox file"])]),
            blocked_by: BTreeMap::from([(
                "shop/web.1".into(),
                StartBlockingContainer {
                    name: "blog/php.0".into(),
                    resource: "/srv".into(),
                    is_dependency: false,
                },
            )]),
        }
    }
}

/// Corrects the reload actions, which are based on the container records, to match the earlier scan of `/proc`.
/// Every configured instance is then listed exactly once, as running or as missing.
fn align_with_scan(actions: &mut BTreeMap<String, ContainerReloadAction>, scanned: &[RunningContainer]) {
    let scanned: BTreeSet<String> = scanned.iter().map(RunningContainer::full_name).collect();
    for (name, action) in actions {
        *action = match (*action, scanned.contains(name)) {
            // The container is still being set up and has no record yet.
            (ContainerReloadAction::Start, true) => ContainerReloadAction::Keep,
            // The container started after the scan.
            (ContainerReloadAction::Keep | ContainerReloadAction::Replace, false) => {
                ContainerReloadAction::Start
            }
            (action, _) => action,
        };
    }
}

fn entry_name(knot: &RunningContainer) -> String {
    format!("{}/{}", knot.name.0, knot.name.1)
}

/// Returns the path of the `master.yaml` that the supervisor uses.
///
/// A relative path is resolved against the supervisor's working directory, which does not change after
/// startup. Returns `None` if that directory cannot be read.
fn master_file_path(process: &Path, tree: &RunningSupervisor) -> Option<PathBuf> {
    let path = PathBuf::from(&tree.master);
    if path.is_absolute() {
        Some(path)
    } else {
        Some(std::fs::read_link(process.join("cwd")).ok()?.join(path))
    }
}

fn is_trusted(process: &Path) -> bool {
    let me = nix::unistd::geteuid().as_raw();
    std::fs::metadata(process).is_ok_and(|metadata| metadata.uid() == 0 || metadata.uid() == me)
}

/// Returns the `CANTAL_PATH` of a supervisor, at which it publishes its metrics and jobs.
fn metrics_prefix(process: &Path) -> Option<PathBuf> {
    let environ = std::fs::read(process.join("environ")).ok()?;
    let path = environ
        .split(|b| *b == 0)
        .find_map(|line| line.strip_prefix(b"CANTAL_PATH="))?;
    Some(OsStr::from_bytes(path).into())
}

fn restart_counts<'a>(
    values: &BTreeMap<String, MetricValue>,
    entries: impl Iterator<Item = &'a str>,
) -> BTreeMap<String, u64> {
    let count_for_entry = |entry: &str| {
        let group = format!("processes.{}", entry.replacen('/', ".", 1));
        match values.get(&MetricLabels::new(&group, "restarts").to_json()) {
            Some(MetricValue::Counter(count)) => Some((entry.to_string(), *count)),
            _ => None,
        }
    };
    entries.filter_map(count_for_entry).collect()
}

/// Returns the name of an instance that is in a crash loop, and the description of that loop.
fn crash_loop(instance: PublishedInstance) -> Option<(String, String)> {
    let age = UnixTime::now().duration_since(instance.since);
    let state = instance.state.filter(|state| state.is_crash_looping(age))?;
    Some((
        instance.name,
        format!("{}, {} restarts", state.cause?, state.restarts),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instance_that_starts_after_the_scan_is_listed() {
        let scanned = ["1", "2"].map(|index| RunningContainer {
            pid: 7,
            name: ("shop".into(), "web".into(), index.into()),
            instance: String::new(),
            main_processes: Vec::new(),
        });
        let mut status = LithosSupervisorStatus::sample();
        align_with_scan(status.reload_actions.as_mut().unwrap(), &scanned);
        assert_eq!(status.missing_instances().unwrap(), ["blog/php.0", "shop/web.0"]);
        assert_eq!(status.drift(&scanned[1]), Some(ContainerConfigDrift::Outdated));
    }
}
