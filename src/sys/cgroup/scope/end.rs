//! Tears down a container's cgroup: thaws its processes, waits until it is empty, and removes it.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Instant;

use super::{Part, Scope};
use crate::sys::cgroup::{control, Version};
use crate::sys::{pidfd, poll};

impl Scope {
    /// Resumes frozen processes, if any. On cgroup v1, a frozen process cannot even be killed until it is
    /// thawed.
    pub fn thaw(&self) {
        for part in &self.parts {
            let _ = match part.version {
                Version::One => control::write(part.dir.as_fd(), "freezer.state", "THAWED"),
                Version::Two => control::write(part.dir.as_fd(), "cgroup.freeze", "0"),
            };
        }
    }

    /// Opens a pidfd for every process in the cgroup except this one. Membership is checked again after
    /// opening, so that a pidfd never refers to an unrelated process with a reused PID.
    fn open_processes(&self) -> io::Result<Vec<OwnedFd>> {
        let me = std::process::id() as i32;
        let mut open = Vec::new();
        for pid in self.processes()?.into_iter().filter(|pid| *pid != me) {
            match pidfd::open(pid) {
                Ok(fd) => open.push((pid, fd)),
                Err(e) if e.raw_os_error() == Some(libc::ESRCH) => {}
                Err(e) => return Err(e),
            }
        }
        let still = self.processes()?;
        open.retain(|(pid, _)| still.contains(pid));
        Ok(open.into_iter().map(|(_, fd)| fd).collect())
    }

    /// Blocks, without periodic wakeups, until the cgroup and its descendants contain no process. Returns
    /// `false` if `deadline` passes first. `None` waits forever. A removed cgroup counts as empty.
    pub fn wait_empty(&self, deadline: Option<Instant>) -> io::Result<bool> {
        if let Some(part) = self.part(Version::Two) {
            match wait_for_event(part, deadline) {
                Err(e) if control::is_gone(&e) => {}
                Ok(true) => {}
                other => return other,
            }
        }
        self.wait_for_each(deadline)
    }

    /// Waits for each process to exit, because cgroup v1 has no event for a cgroup becoming empty.
    fn wait_for_each(&self, deadline: Option<Instant>) -> io::Result<bool> {
        if self.parts.iter().all(|part| part.version == Version::Two) {
            return Ok(true);
        }
        loop {
            let open = self.open_processes()?;
            if open.is_empty() {
                return Ok(true);
            }
            if !wait_all(&open, deadline)? {
                return Ok(false);
            }
        }
    }

    /// Removes the cgroup and its descendants from all hierarchies. Succeeds if it is already removed. Fails
    /// with `EBUSY` if it still contains processes.
    pub fn remove(&self) -> io::Result<()> {
        let remove = |part: &Part| control::remove(part.slice.as_fd(), OsStr::new(&self.name));
        // Try every hierarchy, even if removal fails in one of them.
        let results: Vec<io::Result<()>> = self.parts.iter().map(remove).collect();
        results
            .into_iter()
            .collect::<io::Result<()>>()
            .map_err(|e| io::Error::new(e.kind(), format!("cgroup {}: {e}", self.name)))
    }

    fn part(&self, version: Version) -> Option<&Part> {
        self.parts.iter().find(|part| part.version == version)
    }
}

/// Waits until `cgroup.events` reports that the v2 cgroup is empty. Returns `false` if `deadline` passes
/// first.
fn wait_for_event(part: &Part, deadline: Option<Instant>) -> io::Result<bool> {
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
    Ok(control::field(&text, "populated") == Some(1))
}

/// Waits for all processes in `pidfds` to exit. Returns `false` if `deadline` passes first.
fn wait_all(open: &[OwnedFd], deadline: Option<Instant>) -> io::Result<bool> {
    for process in open {
        if poll::wait(&[process.as_fd()], deadline)? == [false] {
            return Ok(false);
        }
    }
    Ok(true)
}
