//! The cgroup that contains the containers of all sandboxes with `copy-of`, and limits their combined memory.
//!
//! A priority for the OOM killer is not enough: the kernel first evicts every container's page cache, which stalls the
//! host for minutes. The copies share one limit, because separate limits would add up to more than the host has.

use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use super::hierarchy::CgroupHierarchy;
use super::{CgroupLimits, CgroupManager, CgroupVersion, ContainerCgroup, control, scope_name};

/// A child of the lithos slice.
pub const COPIES_SLICE: &str = "lithos-copies.slice";

/// Returns the memory limit of the copies, if the other processes leave `spare_bytes` unused. The remainder is for the
/// page cache and the growth of those processes.
pub fn copies_memory_limit(spare_bytes: u64) -> u64 {
    spare_bytes / 3 * 2
}

impl CgroupManager {
    /// Like [`CgroupManager::create`], for a container of a copy. Also adjusts the shared memory limit to the host's
    /// `available_bytes`.
    pub fn create_for_copy(
        &self,
        container: &str,
        limits: &CgroupLimits,
        available_bytes: u64,
    ) -> io::Result<ContainerCgroup> {
        let name = scope_name(container)?;
        let mut hierarchies = self.hierarchies.iter();
        let memory = hierarchies.find(|hierarchy| hierarchy.controllers.iter().any(|c| c == "memory"));
        let spare = memory.map_or(available_bytes, |memory| spare_memory(memory, available_bytes));
        let shared_limits = CgroupLimits {
            memory: Some(copies_memory_limit(spare)),
            cpu_shares: limits.cpu_shares,
            ..CgroupLimits::default()
        };
        let mut shared = ContainerCgroup::create(&self.hierarchies, None, COPIES_SLICE.into())?;
        shared.apply_limits(&shared_limits, self.unenforceable_limits(&shared_limits));
        for hierarchy in &self.hierarchies {
            hierarchy.prepare_for_children(COPIES_SLICE)?;
            // A leftover cgroup of this name in the lithos slice would hide the new one.
            if let Ok(slice) = hierarchy.open_slice() {
                control::remove(slice.as_fd(), OsStr::new(&name))?;
            }
        }
        let mut scope = ContainerCgroup::create(&self.hierarchies, Some(COPIES_SLICE), name)?;
        let warnings = [shared.limit_warnings(), &self.unenforceable_limits(limits)].concat();
        scope.apply_limits(limits, warnings);
        Ok(scope)
    }
}

/// Returns the memory that would be available without the copies. `/proc/meminfo` ignores the limits of the cgroups
/// around lithos.
fn spare_memory(hierarchy: &CgroupHierarchy, available_bytes: u64) -> u64 {
    let (limit_file, unreclaimable_fields) = match hierarchy.version {
        CgroupVersion::V1 => ("memory.limit_in_bytes", ["total_rss", "total_shmem"]),
        CgroupVersion::V2 => ("memory.max", ["anon", "shmem"]),
    };
    let used = |group: &Path| -> u64 {
        let stat = hierarchy.read(group, "memory.stat").unwrap_or_default();
        let fields = unreclaimable_fields.iter();
        fields
            .filter_map(|field| control::parse_field(&stat, field))
            .sum()
    };
    let below_limit = |group: &Path| {
        let limit: u64 = hierarchy.read(group, limit_file).ok()?.trim().parse().ok()?;
        Some(limit.saturating_sub(used(group)))
    };
    let slice = hierarchy.slice_path();
    let available = slice
        .ancestors()
        .filter_map(below_limit)
        .fold(available_bytes, u64::min);
    available.saturating_add(used(&slice.join(COPIES_SLICE)))
}
