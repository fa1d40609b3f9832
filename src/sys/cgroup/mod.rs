//! Manages cgroups for lithos on cgroup v1, v2 and hybrid hosts. lithos owns one cgroup, the *slice*, which
//! contains one cgroup per container, a *scope*.
//!
//! The slice (`lithos.slice` by default) is a child of the *base* cgroup. Scopes are named
//! `SANDBOX:PROCESS.N.scope`, and those of copies are one level deeper, in [`COPIES_SLICE`].
//! On v2 the slice also contains a `supervisor` cgroup for `lithos_tree` and its
//! helpers, because a cgroup that enables controllers for its children cannot contain processes. If the slice
//! is outside the systemd service of `lithos_tree`, that process stays in the service's cgroup instead.
//!
//! On v1 the base is the cgroup of PID 1. On v2 it depends on the cgroup in which the process started:
//!
//! * In the `supervisor` child cgroup of a systemd unit, the base is that unit's cgroup.
//! * In a cgroup without other processes, the base is that cgroup, unless PID 1 is systemd.
//! * Otherwise the base is the root cgroup.
//!
//! A restarted `lithos_tree` finds the same base, whether or not it is PID 1.
//!
//! All access goes through file descriptors inside the mounted hierarchies. The only file written outside the
//! slice is the base's `cgroup.subtree_control`. A limit that cannot be set does not stop the container. It
//! is reported through `ContainerCgroup::limit_warnings` instead.

mod control;
mod copies;
mod hierarchy;
pub mod layout;
mod limits;
mod name;
mod scope;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};

pub use copies::{COPIES_SLICE, copies_memory_limit};
use hierarchy::CgroupHierarchy;
use layout::CgroupMembership;
pub use layout::SUPERVISOR_CGROUP;
pub use limits::{CPU_PERIOD_US, CgroupLimits, DEFAULT_CPU_SHARES, DeviceIoLimit};
pub use name::{container_name, scope_name};
pub use scope::{CgroupOomKillCounter, ContainerCgroup};

use crate::block;

/// The cgroup version of a hierarchy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupVersion {
    /// cgroup v1, with a separate hierarchy per controller or set of controllers.
    V1,
    /// cgroup v2, with a single hierarchy for all controllers.
    V2,
}

/// Controllers to use if none are configured, given by their cgroup v1 names. The entry `"name"` is not a
/// controller. It selects a named hierarchy such as `name=systemd`, which only groups processes.
pub const DEFAULT_CONTROLLERS: [&str; 6] = ["name", "cpu", "cpuacct", "memory", "blkio", "pids"];

/// Options for `CgroupManager::detect`: the parent cgroup of all containers and the controllers to use.
#[derive(Debug, Clone, Copy)]
pub struct CgroupDetectionOptions<'a> {
    /// Name of the parent cgroup of all containers, such as `lithos.slice`. It must be a single path
    /// component.
    pub name: &'a str,
    /// Controllers by their v1 names, such as `name`, `name=systemd`, `cpu`, `cpuacct`, `memory`, `blkio` and
    /// `pids`. If the list is empty, the available [`DEFAULT_CONTROLLERS`] are used.
    pub controllers: &'a [String],
    /// PID of the running `lithos_tree` whose cgroups should be used. `None` if this process is `lithos_tree`
    /// or was started by it.
    pub tree_pid: Option<i32>,
}

/// The data from `/proc` that is needed to locate the cgroup hierarchies and the parent cgroup of all
/// containers.
struct ProcfsCgroupFileContents {
    mountinfo: Vec<u8>,
    process_cgroups: Vec<CgroupMembership>,
    init_cgroups: Vec<CgroupMembership>,
    /// The PID of the process whose cgroups are listed in the `process_cgroups` field.
    pid: i32,
}

/// Creates and opens container cgroups in all cgroup hierarchies that are in use.
#[derive(Debug)]
pub struct CgroupManager {
    hierarchies: Vec<CgroupHierarchy>,
    /// The freezer of a host without cgroup v2. A container gets a cgroup in it when it is first frozen.
    v1_freezer: Option<CgroupHierarchy>,
    missing_controllers: Vec<String>,
}

impl CgroupManager {
    /// Finds the mounted cgroup hierarchies without modifying them.
    ///
    /// Fails if no hierarchy is mounted, a configured controller does not exist, or `/proc` cannot be read.
    /// The error message suggests a fix.
    pub fn detect(options: &CgroupDetectionOptions<'_>) -> io::Result<CgroupManager> {
        CgroupManager::from_proc_info(options, &ProcfsCgroupFileContents::read(options.tree_pid)?)
    }

    fn from_proc_info(
        options: &CgroupDetectionOptions<'_>,
        sources: &ProcfsCgroupFileContents,
    ) -> io::Result<CgroupManager> {
        if options.name.is_empty() || options.name.starts_with('.') || options.name.contains(['/', '\0']) {
            return Err(invalid_input(format!(
                "cgroup-name {:?} must be a single directory name that contains no slash and does not start \
                 with a dot",
                options.name
            )));
        }
        let (hierarchies, missing_controllers) = hierarchy::select(options, sources)?;
        let is_v1_only = hierarchies
            .iter()
            .all(|hierarchy| hierarchy.version == CgroupVersion::V1);
        Ok(CgroupManager {
            v1_freezer: is_v1_only
                .then(|| hierarchy::find_v1_freezer(options, sources))
                .flatten(),
            hierarchies,
            missing_controllers,
        })
    }

    /// Returns the controllers in [`DEFAULT_CONTROLLERS`] that this host lacks. Resource limits that need
    /// them cannot be enforced.
    #[cfg(test)]
    pub fn missing_controllers(&self) -> &[String] {
        &self.missing_controllers
    }

    /// Creates the lithos slice (the parent cgroup of all containers) if it is missing, and enables
    /// controllers for its children. On v2, a cgroup that enables controllers cannot contain processes, so
    /// this process moves into a child cgroup named `supervisor` if necessary.
    ///
    /// This is for programs other than `lithos_tree` that create container cgroups. `lithos_tree` calls
    /// `enter` instead.
    ///
    /// Fails with `EACCES` or `EROFS`, or with `EBUSY` if other processes are in a cgroup whose controllers
    /// must be enabled.
    pub fn prepare(&self) -> io::Result<()> {
        self.hierarchies.iter().try_for_each(CgroupHierarchy::prepare)
    }

    /// Creates the parent cgroup of all containers like `prepare`, and moves this process into it. The
    /// process must be single-threaded.
    pub fn enter(&self) -> io::Result<()> {
        self.hierarchies.iter().try_for_each(CgroupHierarchy::enter)
    }

    /// Returns whether this process is in the subgroup `supervisor` of a systemd service that has no lithos
    /// slice yet.
    pub fn is_in_unused_service(&self) -> bool {
        self.hierarchies.iter().any(CgroupHierarchy::is_in_unused_service)
    }

    /// Moves this process from the subgroup `supervisor` to the cgroup of its systemd service. The next
    /// [`CgroupManager::detect`] then places the lithos slice outside the service.
    pub fn leave_subgroup(&self) -> io::Result<()> {
        let mut hierarchies = self.hierarchies.iter().filter(|h| h.is_in_unused_service());
        hierarchies.try_for_each(CgroupHierarchy::move_to_base)
    }

    /// Creates or reuses the cgroup of `container`, an instance name of the form `SANDBOX/PROCESS.N`, and
    /// applies `limits`. The parent cgroup must already exist (see `prepare`). Limits that cannot be set are
    /// reported through `ContainerCgroup::limit_warnings`.
    pub fn create(&self, container: &str, limits: &CgroupLimits) -> io::Result<ContainerCgroup> {
        let mut scope = ContainerCgroup::create(&self.hierarchies, None, scope_name(container)?)?;
        scope.apply_limits(limits, self.unenforceable_limits(limits));
        Ok(scope)
    }

    /// Returns a message for each of `limits` that would have no effect on this host. Modifies nothing.
    pub fn unenforceable_limits(&self, limits: &CgroupLimits) -> Vec<String> {
        let problem = |controller| self.unenforceable_limit(limits, controller);
        let problems = limits::LIMITING_CONTROLLERS.into_iter().filter_map(problem);
        problems
            .map(|problem| format!("this host cannot enforce {problem}"))
            .collect()
    }

    fn unenforceable_limit(&self, limits: &CgroupLimits, controller: &str) -> Option<String> {
        let provides = |hierarchy: &&CgroupHierarchy| hierarchy.controllers.iter().any(|c| c == controller);
        let Some(hierarchy) = self.hierarchies.iter().find(provides) else {
            let v1_name = if controller == "io" { "blkio" } else { controller };
            let reason = if self.missing_controllers.iter().any(|name| name == v1_name) {
                "the cgroup controller is not available; enable it in the kernel, or remove these limits"
            } else {
                "the controller is not listed in cgroup-controllers; add it to that key in the master file"
            };
            return limits
                .uses_controller(controller)
                .then(|| format!("{controller} limits: {reason}"));
        };
        let has_weight = limits
            .io_weight
            .is_some_and(|weight| weight != limits::DEFAULT_IO_WEIGHT);
        if controller == "io" && has_weight && !self.supports_io_weights() {
            let reason = "no disk uses the bfq scheduler (/sys/block/*/queue/scheduler) or a cost model \
                          (io.cost.qos); enable one of them, or use max-io instead";
            return Some(format!("io-weight: {reason}"));
        }
        let (_, unsupported) = limits.settings(controller, hierarchy.version);
        unsupported.map(|name| format!("{name}: it needs cgroup v2; remove it"))
    }

    fn supports_io_weights(&self) -> bool {
        block::has_scheduler("bfq") || self.hierarchies.iter().any(CgroupHierarchy::is_io_cost_enabled)
    }

    /// Opens the cgroup of `container`. Returns `None` if it does not exist.
    pub fn open(&self, container: &str) -> io::Result<Option<ContainerCgroup>> {
        ContainerCgroup::open(self.hierarchies.iter().chain(&self.v1_freezer), container)
    }

    fn freezer(&self) -> Option<&CgroupHierarchy> {
        let v2 = self
            .hierarchies
            .iter()
            .find(|hierarchy| hierarchy.version == CgroupVersion::V2);
        v2.or(self.v1_freezer.as_ref())
    }

    /// Returns whether this host can freeze containers.
    pub fn has_freezer(&self) -> bool {
        self.freezer().is_some()
    }

    /// Starts or continues to freeze the processes of `cgroup`. Call it repeatedly until it returns `true`.
    pub fn freeze(&self, cgroup: &ContainerCgroup) -> io::Result<bool> {
        cgroup.freeze_in(self.freezer().ok_or(io::ErrorKind::Unsupported)?)
    }

    /// Resumes the processes of `container` if they are frozen.
    pub fn thaw(&self, container: &str) {
        if let Ok(Some(cgroup)) = self.open(container) {
            cgroup.thaw();
        }
    }

    /// Returns the PIDs of the processes in the cgroup of `lithos_tree`, across all hierarchies. Hierarchies
    /// that cannot be read are skipped.
    pub fn supervisor_pids(&self) -> BTreeSet<i32> {
        let members = |branch: &CgroupHierarchy| branch.supervisor_pids().unwrap_or_default();
        self.hierarchies.iter().flat_map(members).collect()
    }

    /// Lists the cgroups inside the lithos slice (the parent cgroup of all containers) across all
    /// hierarchies. Returns two sorted lists: the names of the containers that have a cgroup, and the names
    /// of all other cgroups except `supervisor`.
    pub fn scopes(&self) -> io::Result<(Vec<String>, Vec<String>)> {
        let mut names = BTreeSet::new();
        for branch in self.hierarchies.iter().chain(&self.v1_freezer) {
            names.extend(branch.child_names(None)?);
            if names.remove(COPIES_SLICE) {
                names.extend(branch.child_names(Some(COPIES_SLICE))?);
            }
        }
        let (scopes, others): (Vec<_>, Vec<_>) = names
            .into_iter()
            .filter(|name| name != SUPERVISOR_CGROUP)
            .partition(|name| container_name(name).is_some());
        Ok((
            scopes.iter().filter_map(|name| container_name(name)).collect(),
            others,
        ))
    }
}

impl ProcfsCgroupFileContents {
    fn read(tree_pid: Option<i32>) -> io::Result<ProcfsCgroupFileContents> {
        let cgroup_file = match tree_pid {
            Some(pid) => format!("/proc/{pid}/cgroup"),
            None => "/proc/self/cgroup".to_string(),
        };
        let read = |path: &str| {
            // Files in `/proc` report a size of 0, so reserve a typical size.
            let mut bytes = Vec::with_capacity(4096);
            let read = File::open(path).and_then(|mut file| file.read_to_end(&mut bytes));
            read.map(|_| bytes)
                .map_err(|e| crate::fs::with_path_context(e, "read", std::path::Path::new(path)))
        };
        let groups =
            |path: &str| read(path).map(|text| layout::parse_memberships(&String::from_utf8_lossy(&text)));
        Ok(ProcfsCgroupFileContents {
            mountinfo: read("/proc/self/mountinfo")?,
            process_cgroups: groups(&cgroup_file)?,
            init_cgroups: groups("/proc/1/cgroup")?,
            pid: tree_pid.unwrap_or(std::process::id() as i32),
        })
    }
}

fn invalid_input(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

#[cfg(test)]
mod tests;
