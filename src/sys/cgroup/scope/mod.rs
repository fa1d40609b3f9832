//! A container's cgroup across all hierarchies: setting limits, adding processes and removing the cgroup.

mod freeze;
mod oom;
mod teardown;

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use super::hierarchy::CgroupHierarchy;
use super::limits::{CgroupControlFileSetting, CgroupLimits, LIMITING_CONTROLLERS};
use super::{COPIES_SLICE, CgroupVersion, control, scope_name};
use crate::path::ConfinedRootDir;
pub use oom::CgroupOomKillCounter;

/// A container's cgroup directory in one hierarchy.
#[derive(Debug)]
struct ContainerCgroupDirectory {
    version: CgroupVersion,
    controllers: Vec<String>,
    /// Name of the hierarchy's mount directory, such as `memory` or `cpu,cpuacct`. `None` if the hierarchy
    /// does no resource accounting.
    mount_name: Option<String>,
    /// The parent cgroup.
    slice: ConfinedRootDir,
    dir: ConfinedRootDir,
    /// Whether the cgroup was newly created rather than reused.
    is_new: bool,
}

/// The cgroup of one container, across all hierarchies. Dropping the value does not remove the cgroup.
#[derive(Debug)]
pub struct ContainerCgroup {
    name: String,
    directories: Vec<ContainerCgroupDirectory>,
    limit_warnings: Vec<String>,
}

impl ContainerCgroup {
    pub(super) fn create(
        hierarchies: &[CgroupHierarchy],
        subslice: Option<&str>,
        name: String,
    ) -> io::Result<ContainerCgroup> {
        let mut directories = Vec::new();
        for hierarchy in hierarchies {
            match ContainerCgroupDirectory::create(hierarchy, subslice, &name) {
                Ok(part) => directories.push(part),
                // Ignore a failure in a v2 hierarchy without controllers. On a host with both cgroup v1 and
                // v2, such a hierarchy is used only for killing the container and waiting for its exit.
                Err(_)
                    if hierarchy.version == CgroupVersion::V2
                        && !directories.is_empty()
                        && hierarchy.controllers.is_empty() => {}
                Err(e) => return Err(e),
            }
        }
        Ok(ContainerCgroup::new(name, directories))
    }

    pub(super) fn open<'a>(
        hierarchies: impl Iterator<Item = &'a CgroupHierarchy>,
        container: &str,
    ) -> io::Result<Option<ContainerCgroup>> {
        let name = scope_name(container)?;
        let mut directories = Vec::new();
        for hierarchy in hierarchies {
            match ContainerCgroupDirectory::open(hierarchy, &name) {
                Ok(part) => directories.push(part),
                Err(e) if control::is_not_found(&e) => {}
                Err(e) => return Err(e),
            }
        }
        Ok((!directories.is_empty()).then(|| ContainerCgroup::new(name, directories)))
    }

    fn new(name: String, directories: Vec<ContainerCgroupDirectory>) -> ContainerCgroup {
        ContainerCgroup {
            name,
            directories,
            limit_warnings: Vec::new(),
        }
    }

    /// Returns a log message for each limit that could not be set, because the controller is missing or the
    /// kernel rejected the value. The container runs without these limits.
    pub fn limit_warnings(&self) -> &[String] {
        &self.limit_warnings
    }

    /// Sets `limits`. `unenforceable` describes those that are already known to have no effect.
    pub(super) fn apply_limits(&mut self, limits: &CgroupLimits, unenforceable: Vec<String>) {
        self.limit_warnings = unenforceable;
        for controller in LIMITING_CONTROLLERS {
            let Some(part) = self
                .directories
                .iter()
                .find(|part| part.has_controller(controller))
            else {
                continue;
            };
            let (mut settings, _) = limits.settings(controller, part.version);
            if !part.is_new {
                let read = |file: &str| part.read_control_file(file);
                settings.extend(limits.stale_limit_resets(controller, part.version, read));
            }
            self.limit_warnings.extend(part.apply(settings));
        }
    }

    /// Returns the version, mount directory name and cgroup descriptor for each hierarchy that does resource
    /// accounting.
    pub fn hierarchies(&self) -> impl Iterator<Item = (CgroupVersion, &str, BorrowedFd<'_>)> {
        let parts = self.directories.iter();
        parts.filter_map(|part| Some((part.version, part.mount_name.as_deref()?, part.dir.as_fd())))
    }

    /// Returns the container's v2 cgroup directory, if there is one, for use with `CLONE_INTO_CGROUP` of
    /// clone3(2).
    ///
    /// A child that is cloned with this descriptor starts inside the cgroup. Unlike `add_process`, this does
    /// not block other forks on the host. The child inherits its v1 cgroups from its parent (see `join_v1`).
    ///
    /// Do not create a cgroup namespace in the same clone3 call, because its root would be the *parent's*
    /// cgroup. Unshare the namespace afterwards instead.
    pub fn clone_into_fd(&self) -> Option<BorrowedFd<'_>> {
        let part = self
            .directories
            .iter()
            .find(|part| part.version == CgroupVersion::V2)?;
        Some(part.dir.as_fd())
    }

    /// Moves this single-threaded process into the container's v1 cgroups, so that its future children
    /// inherit them. This is cheaper than `add_process`. The caller then clones the child directly into the
    /// v2 cgroup, using `clone_into_fd`.
    pub fn join_v1(&self) -> io::Result<()> {
        let matches_version = |part: &&ContainerCgroupDirectory| part.version == CgroupVersion::V1;
        self.directories
            .iter()
            .filter(matches_version)
            .try_for_each(|part| self.write(part, "tasks", "0"))
    }

    /// Moves this single-threaded process into the container's cgroup in every hierarchy.
    pub fn join(&self) -> io::Result<()> {
        self.join_v1()?;
        self.write_procs(CgroupVersion::V2, "0")
    }

    /// Moves the process `pid` and all its threads into the cgroup. This takes a few milliseconds. Starting
    /// the process inside the cgroup with `clone_into_fd` avoids that delay.
    ///
    /// Fails with `ESRCH` if the process has exited, with `EACCES` if permission is denied, and with `ENOMEM`
    /// or `EAGAIN` if the move would exceed the cgroup's limits.
    pub fn add_process(&self, pid: i32) -> io::Result<()> {
        self.write_procs(CgroupVersion::V1, &pid.to_string())?;
        self.write_procs(CgroupVersion::V2, &pid.to_string())
    }

    fn write_procs(&self, version: CgroupVersion, pid: &str) -> io::Result<()> {
        let matches_version = |part: &&ContainerCgroupDirectory| part.version == version;
        self.directories
            .iter()
            .filter(matches_version)
            .try_for_each(|part| self.write(part, "cgroup.procs", pid))
    }

    fn write(&self, part: &ContainerCgroupDirectory, file: &str, value: &str) -> io::Result<()> {
        control::write(part.dir.as_fd(), file, value).map_err(|e| {
            io::Error::new(
                e.kind(),
                format!("failed to write {value} to {file} in cgroup {}: {e}", self.name),
            )
        })
    }

    /// Returns the PIDs, in the current PID namespace, of the processes in the cgroup and its descendants.
    pub fn processes(&self) -> io::Result<Vec<i32>> {
        let mut all_pids = Vec::new();
        for part in &self.directories {
            match control::subtree_pids(part.dir.as_fd()) {
                Ok(pids) => all_pids.extend(pids),
                Err(e) => control::ignore_not_found(Err(e))?,
            }
        }
        all_pids.sort_unstable();
        all_pids.dedup();
        Ok(all_pids)
    }

    /// Opens the cgroup's OOM kill counter, which remains usable after this value is dropped.
    pub fn oom_counter(&self) -> Option<CgroupOomKillCounter> {
        let part = self
            .directories
            .iter()
            .find(|part| part.has_controller("memory"))?;
        CgroupOomKillCounter::open(part.dir.as_fd(), part.version).ok()
    }
}

impl ContainerCgroupDirectory {
    fn create(
        hierarchy: &CgroupHierarchy,
        subslice: Option<&str>,
        name: &str,
    ) -> io::Result<ContainerCgroupDirectory> {
        let slice = hierarchy.open_parent(subslice)?;
        let is_new = hierarchy.create_child(&slice, name)?;
        let part = ContainerCgroupDirectory::from_hierarchy(hierarchy, slice, name, is_new)?;
        hierarchy.inherit_cpuset(&part.slice, &part.dir)?;
        Ok(part)
    }

    fn open(hierarchy: &CgroupHierarchy, name: &str) -> io::Result<ContainerCgroupDirectory> {
        let open_in = |subslice| {
            ContainerCgroupDirectory::from_hierarchy(hierarchy, hierarchy.open_parent(subslice)?, name, false)
        };
        match open_in(None) {
            Err(e) if control::is_not_found(&e) => open_in(Some(COPIES_SLICE)),
            opened => opened,
        }
    }

    fn from_hierarchy(
        hierarchy: &CgroupHierarchy,
        slice: ConfinedRootDir,
        name: &str,
        is_new: bool,
    ) -> io::Result<ContainerCgroupDirectory> {
        Ok(ContainerCgroupDirectory {
            version: hierarchy.version,
            controllers: hierarchy.controllers.clone(),
            mount_name: hierarchy.tracks_resources.then(|| hierarchy.mount_name()),
            dir: slice.subroot(name)?,
            slice,
            is_new,
        })
    }

    /// Returns the contents of a control file, or an empty string if it cannot be read.
    fn read_control_file(&self, file: &str) -> String {
        control::read(self.dir.as_fd(), file).unwrap_or_default()
    }

    fn has_controller(&self, controller: &str) -> bool {
        self.controllers.iter().any(|c| c == controller)
    }

    /// Writes `settings` and returns an error message for each one that fails. Rejected settings are retried
    /// once at the end, because their validity can depend on a later setting (such as the v1 memory and
    /// memory+swap limits).
    fn apply(&self, settings: Vec<CgroupControlFileSetting>) -> Vec<String> {
        let to_write = settings.into_iter().filter(|s| !(s.is_default && self.is_new));
        let rejected: Vec<CgroupControlFileSetting> =
            to_write.filter(|setting| self.set(setting).is_err()).collect();
        let failure = |setting: &CgroupControlFileSetting| {
            let error = self.set(setting).err()?;
            let file = setting.files.first().copied().unwrap_or_default();
            Some(format!(
                "cannot set {file} to {}: {error}; the container runs without this cgroup limit, so check \
                 the value in its configuration",
                setting.value
            ))
        };
        rejected.iter().filter_map(failure).collect()
    }

    fn set(&self, setting: &CgroupControlFileSetting) -> io::Result<()> {
        for file in setting.files {
            match control::write(self.dir.as_fd(), file, &setting.value) {
                Err(e) if control::is_not_found(&e) => {}
                result => return result,
            }
        }
        if setting.is_optional {
            Ok(())
        } else {
            Err(io::Error::from_raw_os_error(libc::ENOENT))
        }
    }
}

#[cfg(test)]
impl ContainerCgroup {
    /// Returns the contents of a control file from the first hierarchy that has it, or an empty string.
    pub(super) fn read_control_file(&self, file: &str) -> String {
        let read = |part: &ContainerCgroupDirectory| control::read(part.dir.as_fd(), file).ok();
        self.directories.iter().find_map(read).unwrap_or_default()
    }
}
