//! Creates a container's cgroup with its resource limits, and mounts it inside the container.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use common::container::enter::CGROUP_MOUNT_POINT;
use common::container::{BindMountSource, DetachedMountSource, MountOperation};
use common::daemon::pid_file;
use log::Level;
use sys::cgroup::{CgroupDetectionOptions, CgroupLimits, CgroupManager, CgroupVersion, ContainerCgroup};
use sys::mount::{self, MountFlags};
use sys::path::ConfinedRootDir;
use sys::proc::size_field_bytes;

use crate::config::{ConfiguredProcessKind, LithosMasterConfig};
use crate::knot::planning::load::LoadedContainerConfig;
use crate::knot::planning::spec::ContainerSpec;
use crate::knot::setup::disks;
use crate::knot::supervision::logger::ContainerLogger;
use crate::running::TREE_PROCESS_NAME;

/// Mount flags for the cgroup directories inside the container.
const FLAGS: MountFlags = MountFlags::READ_ONLY
    .union(MountFlags::NOSUID)
    .union(MountFlags::NODEV)
    .union(MountFlags::NOEXEC);

/// Creates the container's cgroup and applies its limits. Returns `None` if cgroups are disabled.
///
/// `has_tree` is true if `lithos_tree` or `lithos_cmd` started this `lithos_knot` process. In that case this
/// process exits soon, so it joins the cgroup v1 hierarchies itself, and the container inherits that
/// membership.
pub fn create(
    loaded: &LoadedContainerConfig,
    spec: &ContainerSpec,
    report: &ContainerLogger,
    has_tree: bool,
) -> Result<Option<ContainerCgroup>, String> {
    let fail = |e: io::Error| format!("cannot set up the cgroup: {e}");
    let by_tree = has_tree && loaded.instance.kind != ConfiguredProcessKind::Command;
    // If `lithos_tree` started this `lithos_knot` process, both are in the same cgroup. The supervisor's
    // cgroup hierarchy can then be found from this process's own cgroup.
    let detected = if by_tree {
        detect(&loaded.master, None)
    } else {
        find_tree_cgroups(&loaded.master)
    };
    let Some(cgroups) = detected.map_err(fail)? else {
        return Ok(None);
    };
    if !by_tree {
        cgroups.prepare().map_err(fail)?;
    }
    let (io_max, mut unset) = disks::resolve(&spec.disks);
    let limits = CgroupLimits {
        io_max,
        ..spec.limits.clone()
    };
    let created = if loaded.sandbox.is_copy() {
        available_memory().and_then(|bytes| cgroups.create_for_copy(&spec.name, &limits, bytes))
    } else {
        cgroups.create(&spec.name, &limits)
    };
    let scope = created.map_err(fail)?;
    unset.extend_from_slice(scope.limit_warnings());
    for unset in unset {
        report.log(Level::Warn, &format!("{}: {unset}", spec.name));
    }
    if has_tree {
        scope.join_v1().map_err(fail)?;
    }
    Ok(Some(scope))
}

fn available_memory() -> io::Result<u64> {
    size_field_bytes(&std::fs::read("/proc/meminfo")?, "MemAvailable").ok_or_else(|| {
        io::Error::other("/proc/meminfo lacks MemAvailable, which a copy's memory limit needs")
    })
}

/// Locates the cgroups that `lithos_tree` uses on this host, whether or not `lithos_tree` is running. This
/// function is for processes that `lithos_tree` did not start. Returns `None` if cgroups are disabled.
///
/// This function modifies nothing. See `CgroupManager::detect` for the possible errors.
pub fn find_tree_cgroups(master: &LithosMasterConfig) -> io::Result<Option<CgroupManager>> {
    let tree = running_tree(&master.runtime_dir);
    detect(master, tree)
}

fn detect(master: &LithosMasterConfig, tree: Option<i32>) -> io::Result<Option<CgroupManager>> {
    let options = |name| CgroupDetectionOptions {
        name,
        controllers: &master.cgroup_controllers,
        tree_pid: tree,
    };
    let name = master.cgroup_name.as_deref();
    name.map(|name| CgroupManager::detect(&options(name))).transpose()
}

/// Returns the PID of the running `lithos_tree`, read from its PID file `master.pid`. Returns `None` if it is
/// not running.
fn running_tree(runtime: &Path) -> Option<i32> {
    pid_file::running_pid(&runtime.join("master.pid"), TREE_PROCESS_NAME)
}

/// Prepares read-only mounts of the container's cgroup, from which programs read their limits. Returns
/// descriptors that must stay open until the mounts are attached, and the mount operations.
///
/// With cgroup v1, each hierarchy that enforces a limit gets its own directory, as on a host.
pub fn prepare_mounts(scope: &ContainerCgroup) -> io::Result<(Vec<OwnedFd>, Vec<MountOperation>)> {
    let mount_op = |tree: &OwnedFd, target: &Path| MountOperation::Volume {
        source: BindMountSource::Detached(DetachedMountSource::Open(tree.as_raw_fd())),
        target: target.into(),
        flags: FLAGS,
    };
    let top = Path::new(CGROUP_MOUNT_POINT);
    let hierarchies: Vec<_> = scope.hierarchies().collect();
    if let [(CgroupVersion::V2, _, dir)] = hierarchies[..] {
        let tree = mount::detached_private_bind(dir, FLAGS)?;
        let op = mount_op(&tree, top);
        return Ok((vec![tree], vec![op]));
    }
    let tree = mount::detached_filesystem("tmpfs", MountFlags::NOSUID, OsStr::new("mode=755,size=4096"))?;
    let mount_root = ConfinedRootDir::from_fd(tree.try_clone()?, top.into());
    let mut ops = vec![mount_op(&tree, top)];
    let mut trees = Vec::new();
    for (_, name, dir) in hierarchies {
        mount_root.mkdir(name, 0o755)?;
        // Create symlinks such as `cpu` to `cpu,cpuacct`.
        for part in name.split(',').filter(|part| *part != name) {
            mount_root.symlink(Path::new(name), part)?;
        }
        let group = mount::detached_private_bind(dir, FLAGS)?;
        ops.push(mount_op(&group, &top.join(name)));
        trees.push(group);
    }
    mount::set_flags(tree.as_fd(), false, FLAGS)?;
    trees.push(tree);
    Ok((trees, ops))
}
