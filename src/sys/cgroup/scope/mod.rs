//! A container's cgroup across all hierarchies: setting limits, adding processes and removing the cgroup.

mod end;
mod oom;

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use super::branch::Branch;
use super::limits::{Limits, Setting};
use super::{control, scope_name, Version};
use crate::sys::path::Root;
pub use oom::OomCounter;

/// A container's cgroup directory in one hierarchy.
#[derive(Debug)]
struct Part {
    version: Version,
    controllers: Vec<String>,
    /// Name of the hierarchy's mount directory, such as `memory` or `cpu,cpuacct`. `None` if the hierarchy
    /// does no resource accounting.
    mounted: Option<String>,
    /// The parent cgroup.
    slice: Root,
    dir: Root,
    /// Whether the cgroup was newly created rather than reused.
    is_new: bool,
}

/// The cgroup of one container, across all hierarchies. Dropping the value does not remove the cgroup.
#[derive(Debug)]
pub struct Scope {
    name: String,
    parts: Vec<Part>,
    unset: Vec<String>,
}

impl Scope {
    pub(super) fn create(branches: &[Branch], container: &str) -> io::Result<Scope> {
        let name = scope_name(container)?;
        let mut parts = Vec::new();
        for branch in branches {
            match Part::make(branch, &name) {
                Ok(part) => parts.push(part),
                // On a hybrid host, a v2 hierarchy without controllers only helps with killing and waiting,
                // so it is optional.
                Err(_)
                    if branch.version == Version::Two
                        && !parts.is_empty()
                        && branch.controllers.is_empty() => {}
                Err(e) => return Err(e),
            }
        }
        Ok(Scope::new(name, parts))
    }

    pub(super) fn open(branches: &[Branch], container: &str) -> io::Result<Option<Scope>> {
        let name = scope_name(container)?;
        let mut parts = Vec::new();
        for branch in branches {
            match Part::open(branch, &name) {
                Ok(part) => parts.push(part),
                Err(e) if control::is_gone(&e) => {}
                Err(e) => return Err(e),
            }
        }
        Ok((!parts.is_empty()).then(|| Scope::new(name, parts)))
    }

    fn new(name: String, parts: Vec<Part>) -> Scope {
        Scope {
            name,
            parts,
            unset: Vec::new(),
        }
    }

    /// Returns a log message for each limit that could not be set, because the controller is missing or the
    /// kernel rejected the value. The container runs without these limits.
    pub fn unset(&self) -> &[String] {
        &self.unset
    }

    pub(super) fn limit(&mut self, limits: &Limits, absent: &[String]) {
        for controller in ["memory", "cpu", "pids", "io"] {
            match self.parts.iter().find(|part| part.has(controller)) {
                Some(part) => {
                    let (mut settings, missing) = limits.settings(controller, part.version);
                    if !part.is_new {
                        settings.extend(limits.stale(controller, part.version, |file| part.text(file)));
                    }
                    self.unset
                        .extend(missing.map(|what| format!("{what} is not available")));
                    let failed = part.apply(settings);
                    self.unset.extend(failed);
                }
                None if limits.wants(controller) => {
                    let known = absent
                        .iter()
                        .any(|name| name == controller || name == "blkio" && controller == "io");
                    let why = if known {
                        "the controller is not available on this host"
                    } else {
                        "the controller is not listed in cgroup-controllers"
                    };
                    self.unset
                        .push(format!("{controller} limits are not enforced: {why}"));
                }
                None => {}
            }
        }
    }

    /// Records a warning that the configured I/O weight has no effect on this host.
    pub(super) fn weighs_nothing(&mut self) {
        if self.parts.iter().any(|part| part.has("io")) {
            let why = "no disk on this host uses the bfq scheduler (/sys/block/*/queue/scheduler) or a cost model (io.cost.qos)";
            self.unset.push(format!("io-weight has no effect: {why}"));
        }
    }

    /// Returns the version, mount directory name and cgroup descriptor for each hierarchy that does resource
    /// accounting.
    pub fn hierarchies(&self) -> impl Iterator<Item = (Version, &str, BorrowedFd<'_>)> {
        let parts = self.parts.iter();
        parts.filter_map(|part| Some((part.version, part.mounted.as_deref()?, part.dir.as_fd())))
    }

    /// Returns the v2 cgroup directory, if there is one, for use with `CLONE_INTO_CGROUP` of clone3(2). The
    /// child then starts inside the cgroup, and other forks on the host are not blocked as they are by
    /// `add_process`. The child inherits its v1 cgroups from its parent (see `join_v1`).
    ///
    /// A cgroup namespace created by the same clone3 call is rooted at the *parent's* cgroup, so unshare the
    /// namespace afterwards instead.
    pub fn join_fd(&self) -> Option<BorrowedFd<'_>> {
        let part = self.parts.iter().find(|part| part.version == Version::Two)?;
        Some(part.dir.as_fd())
    }

    /// Moves this single-threaded process into the container's v1 cgroups, which its future children inherit.
    /// This is cheaper than `add_process`, and is meant to be followed by a clone into `clone_into_fd`.
    pub fn join_v1(&self) -> io::Result<()> {
        let ours = |part: &&Part| part.version == Version::One;
        self.parts
            .iter()
            .filter(ours)
            .try_for_each(|part| self.write(part, "tasks", "0"))
    }

    /// Moves this single-threaded process into the container's cgroup in every hierarchy.
    pub fn join(&self) -> io::Result<()> {
        self.join_v1()?;
        self.members(Version::Two, "0")
    }

    /// Moves the process `pid` and all its threads into the cgroup. This takes a few milliseconds, which
    /// `clone_into_fd` avoids.
    ///
    /// Fails with `ESRCH` if the process has exited, with `EACCES`, or with `ENOMEM` or `EAGAIN` because of
    /// the cgroup's limits.
    pub fn add(&self, pid: i32) -> io::Result<()> {
        self.members(Version::One, &pid.to_string())?;
        self.members(Version::Two, &pid.to_string())
    }

    fn members(&self, version: Version, pid: &str) -> io::Result<()> {
        let ours = |part: &&Part| part.version == version;
        self.parts
            .iter()
            .filter(ours)
            .try_for_each(|part| self.write(part, "cgroup.procs", pid))
    }

    fn write(&self, part: &Part, file: &str, value: &str) -> io::Result<()> {
        control::write(part.dir.as_fd(), file, value).map_err(|e| {
            io::Error::new(
                e.kind(),
                format!("cannot write {value} to {file} in cgroup {}: {e}", self.name),
            )
        })
    }

    /// Returns the PIDs, in the current PID namespace, of the processes in the cgroup and its descendants.
    pub fn processes(&self) -> io::Result<Vec<i32>> {
        let mut found = Vec::new();
        for part in &self.parts {
            match control::processes(part.dir.as_fd()) {
                Ok(pids) => found.extend(pids),
                Err(e) => control::gone_is_fine(Err(e))?,
            }
        }
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    /// Opens the cgroup's OOM kill counter, which remains usable after this value is dropped.
    pub fn oom_counter(&self) -> Option<OomCounter> {
        let part = self.parts.iter().find(|part| part.has("memory"))?;
        OomCounter::open(part.dir.as_fd(), part.version).ok()
    }
}

impl Part {
    fn make(branch: &Branch, name: &str) -> io::Result<Part> {
        let slice = branch.slice_root()?;
        let is_new = branch.make_in(&slice, name)?;
        let part = Part::of(branch, slice, name, is_new)?;
        branch.fill(&part.slice, &part.dir)?;
        Ok(part)
    }

    fn open(branch: &Branch, name: &str) -> io::Result<Part> {
        Part::of(branch, branch.slice_root()?, name, false)
    }

    fn of(branch: &Branch, slice: Root, name: &str, is_new: bool) -> io::Result<Part> {
        Ok(Part {
            version: branch.version,
            controllers: branch.controllers.clone(),
            mounted: branch.measures.then(|| branch.mounted()),
            dir: slice.sub(name)?,
            slice,
            is_new,
        })
    }

    /// Returns the contents of a control file, or an empty string if it cannot be read.
    fn text(&self, file: &str) -> String {
        control::read(self.dir.as_fd(), file).unwrap_or_default()
    }

    fn has(&self, controller: &str) -> bool {
        self.controllers.iter().any(|c| c == controller)
    }

    /// Writes `settings` and returns an error message for each one that fails. Rejected settings are retried
    /// once at the end, because their validity can depend on a later setting (such as the v1 memory and
    /// memory+swap limits).
    fn apply(&self, settings: Vec<Setting>) -> Vec<String> {
        let wanted = settings.into_iter().filter(|s| !(s.is_default && self.is_new));
        let refused: Vec<Setting> = wanted.filter(|setting| self.set(setting).is_err()).collect();
        let failure = |setting: &Setting| {
            let error = self.set(setting).err()?;
            let file = setting.files.first().copied().unwrap_or_default();
            Some(format!("cannot set {file} to {}: {error}", setting.value))
        };
        refused.iter().filter_map(failure).collect()
    }

    fn set(&self, setting: &Setting) -> io::Result<()> {
        for file in setting.files {
            match control::write(self.dir.as_fd(), file, &setting.value) {
                Err(e) if control::is_gone(&e) => {}
                done => return done,
            }
        }
        match setting.is_optional {
            true => Ok(()),
            false => Err(io::Error::from_raw_os_error(libc::ENOENT)),
        }
    }
}

#[cfg(test)]
impl Scope {
    /// Returns the contents of a control file from the first hierarchy that has it, or an empty string.
    pub(super) fn text(&self, file: &str) -> String {
        let read = |part: &Part| control::read(part.dir.as_fd(), file).ok();
        self.parts.iter().find_map(read).unwrap_or_default()
    }
}
