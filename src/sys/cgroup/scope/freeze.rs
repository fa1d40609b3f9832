//! Freezes the processes of a container with the cgroup v2 or v1 freezer.

use std::io;
use std::os::fd::AsFd;

use super::{ContainerCgroup, ContainerCgroupDirectory};
use crate::cgroup::hierarchy::CgroupHierarchy;
use crate::cgroup::{CgroupVersion, control};

impl ContainerCgroup {
    /// See `CgroupManager::freeze`.
    pub(in crate::cgroup) fn freeze_in(&self, hierarchy: &CgroupHierarchy) -> io::Result<bool> {
        let freezer = match ContainerCgroupDirectory::open(hierarchy, &self.name) {
            Err(e) if control::is_not_found(&e) && self.processes()?.is_empty() => return Ok(true),
            Err(e) if control::is_not_found(&e) => {
                hierarchy.prepare()?;
                ContainerCgroupDirectory::create(hierarchy, None, &self.name)?
            }
            opened => opened?,
        };
        match self.freeze_with(&freezer) {
            // The container has exited, and its cgroup was removed.
            Err(e) if control::is_not_found(&e) && self.processes()?.is_empty() => Ok(true),
            result => result,
        }
    }

    fn freeze_with(&self, freezer: &ContainerCgroupDirectory) -> io::Result<bool> {
        let dir = freezer.dir.as_fd();
        match freezer.version {
            CgroupVersion::V1 => control::write(dir, "freezer.state", "FROZEN")?,
            CgroupVersion::V2 => control::write(dir, "cgroup.freeze", "1")?,
        }
        // Containers do not start in the v1 freezer. A process can fork until it has been moved, so only a call
        // that finds no process outside can succeed.
        let mut outside = self.processes()?;
        let inside = control::subtree_pids(dir)?;
        outside.retain(|pid| !inside.contains(pid));
        for pid in &outside {
            match control::write(dir, "cgroup.procs", &pid.to_string()) {
                Err(e) if e.raw_os_error() == Some(libc::ESRCH) => {}
                result => result?,
            }
        }
        let is_frozen = match freezer.version {
            CgroupVersion::V1 => control::read(dir, "freezer.state")?.trim() == "FROZEN",
            CgroupVersion::V2 => {
                control::parse_field(&control::read(dir, "cgroup.events")?, "frozen") == Some(1)
            }
        };
        Ok(is_frozen && outside.is_empty())
    }
}
