//! Tears down a container's cgroup: thaws its processes, waits until it is empty, and removes it.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Instant;

use super::{ContainerCgroup, ContainerCgroupDirectory};
use crate::cgroup::{CgroupVersion, control};
use crate::{pidfd, poll};

impl ContainerCgroup {
    /// Resumes frozen processes, if any. On cgroup v1, a frozen process cannot even be killed until it is
    /// thawed.
    pub fn thaw(&self) {
        for part in &self.directories {
            let _ = match part.version {
                CgroupVersion::V1 => control::write(part.dir.as_fd(), "freezer.state", "THAWED"),
                CgroupVersion::V2 => control::write(part.dir.as_fd(), "cgroup.freeze", "0"),
            };
        }
    }

    /// Opens a pidfd for every process in the cgroup except the calling process. Cgroup membership is checked
    /// again after opening, so that a pidfd never refers to an unrelated process with a reused PID.
    fn open_pidfds(&self) -> io::Result<Vec<OwnedFd>> {
        let self_pid = std::process::id() as i32;
        let mut pidfds = Vec::new();
        for pid in self.processes()?.into_iter().filter(|pid| *pid != self_pid) {
            match pidfd::open(pid) {
                Ok(fd) => pidfds.push((pid, fd)),
                Err(e) if e.raw_os_error() == Some(libc::ESRCH) => {}
                Err(e) => return Err(e),
            }
        }
        let current_pids = self.processes()?;
        pidfds.retain(|(pid, _)| current_pids.contains(pid));
        Ok(pidfds.into_iter().map(|(_, fd)| fd).collect())
    }

    /// Blocks, without periodic wakeups, until the cgroup and its descendants contain no process. Returns
    /// `false` if `deadline` passes first. `None` waits forever. A removed cgroup counts as empty.
    pub fn wait_empty(&self, deadline: Option<Instant>) -> io::Result<bool> {
        if let Some(part) = self.directory_for(CgroupVersion::V2) {
            match wait_until_unpopulated(part, deadline) {
                Err(e) if control::is_not_found(&e) => {}
                Ok(true) => {}
                other => return other,
            }
        }
        self.wait_for_v1_processes(deadline)
    }

    /// Waits for each process to exit, because cgroup v1 has no event for a cgroup becoming empty.
    fn wait_for_v1_processes(&self, deadline: Option<Instant>) -> io::Result<bool> {
        if self
            .directories
            .iter()
            .all(|part| part.version == CgroupVersion::V2)
        {
            return Ok(true);
        }
        loop {
            let pidfds = self.open_pidfds()?;
            if pidfds.is_empty() {
                return Ok(true);
            }
            if !wait_all(&pidfds, deadline)? {
                return Ok(false);
            }
        }
    }

    /// Removes the cgroup and its descendants from all hierarchies. Succeeds if it is already removed. Fails
    /// with `EBUSY` if it still contains processes.
    pub fn remove(&self) -> io::Result<()> {
        let remove =
            |part: &ContainerCgroupDirectory| control::remove(part.slice.as_fd(), OsStr::new(&self.name));
        // Try every hierarchy, even if removal fails in one of them.
        let results: Vec<io::Result<()>> = self.directories.iter().map(remove).collect();
        results
            .into_iter()
            .collect::<io::Result<()>>()
            .map_err(|e| io::Error::new(e.kind(), format!("cgroup {}: {e}", self.name)))
    }

    fn directory_for(&self, version: CgroupVersion) -> Option<&ContainerCgroupDirectory> {
        self.directories.iter().find(|part| part.version == version)
    }
}

/// Waits until `cgroup.events` reports that the v2 cgroup is empty. Returns `false` if `deadline` passes
/// first.
fn wait_until_unpopulated(part: &ContainerCgroupDirectory, deadline: Option<Instant>) -> io::Result<bool> {
    let mut file = control::open(part.dir.as_fd(), "cgroup.events")?;
    loop {
        if !is_populated(&mut file)? {
            return Ok(true);
        }
        if !poll::wait_change(file.as_fd(), deadline)? {
            return Ok(false);
        }
    }
}

fn is_populated(events: &mut File) -> io::Result<bool> {
    let mut text = String::new();
    events.rewind()?;
    events.read_to_string(&mut text)?;
    Ok(control::parse_field(&text, "populated") == Some(1))
}

/// Waits for all processes in `pidfds` to exit. Returns `false` if `deadline` passes first.
fn wait_all(pidfds: &[OwnedFd], deadline: Option<Instant>) -> io::Result<bool> {
    for process in pidfds {
        if poll::wait(&[process.as_fd()], deadline)? == [false] {
            return Ok(false);
        }
    }
    Ok(true)
}
