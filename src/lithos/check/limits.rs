//! Finds the resource limits of a container that this host cannot enforce.

use std::io::ErrorKind;

use sys::block::{disk, disk_beneath};
use sys::cgroup::{CgroupLimits, CgroupManager, DEFAULT_CPU_SHARES, DeviceIoLimit};

use crate::knot::planning::spec::{ContainerSpec, DiskIoLimit};

/// Returns a message for each limit of `spec` that a container would run without.
pub fn unenforceable(spec: &ContainerSpec, cgroups: &CgroupManager) -> Vec<String> {
    let limits = CgroupLimits {
        // Every container has shares, even if its file does not ask for them.
        cpu_shares: spec
            .limits
            .cpu_shares
            .filter(|shares| *shares != DEFAULT_CPU_SHARES),
        io_max: vec![DeviceIoLimit::default(); spec.disks.len()],
        ..spec.limits.clone()
    };
    let mut problems = cgroups.unenforceable_limits(&limits);
    problems.extend(spec.disks.iter().filter_map(disk_problem));
    problems
}

fn disk_problem(limit: &DiskIoLimit) -> Option<String> {
    let device = match &limit.path {
        None => disk(&limit.beneath),
        // The first start creates a missing volume, on the disk of its nearest existing parent.
        Some(path) => {
            let volume = path.ancestors().map(|path| disk_beneath(&limit.beneath, path));
            let parents = limit.beneath.ancestors().map(disk);
            let is_missing = |e: &std::io::Error| e.kind() == ErrorKind::NotFound;
            volume
                .chain(parents)
                .find(|device| !device.as_ref().is_err_and(is_missing))?
        }
    };
    // `lithos_knot` runs as root, and so can open what this user cannot.
    let error = device.err().filter(|e| e.kind() != ErrorKind::PermissionDenied)?;
    Some(format!("this host cannot enforce the {limit}: {error}"))
}
