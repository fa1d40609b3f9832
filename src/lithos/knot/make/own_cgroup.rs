//! Creates a container's cgroup with its resource limits, and mounts it inside the container.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use log::Level;

use crate::container::enter::CGROUPS;
use crate::container::{Op, Source};
use crate::daemon::pid_file;
use crate::lithos::config::{Master, ProcessKind};
use crate::lithos::knot::decide::design::Design;
use crate::lithos::knot::decide::load::Loaded;
use crate::lithos::knot::make::disks;
use crate::lithos::knot::watch::report::Report;
use crate::lithos::running::TREE;
use crate::sys::cgroup::{Cgroups, Limits, Options, Scope, Version};
use crate::sys::mount::{self, Flags};
use crate::sys::path::Root;

/// Mount flags for the cgroup directories inside the container.
const FLAGS: Flags = Flags::READ_ONLY
    .and(Flags::NOSUID)
    .and(Flags::NODEV)
    .and(Flags::NOEXEC);

/// Creates the container's cgroup and applies its limits. Returns `None` if cgroups are disabled.
///
/// With `has_tree`, this short-lived process joins the cgroup v1 hierarchies, so that the container inherits
/// them.
pub fn make(
    loaded: &Loaded,
    design: &Design,
    report: &Report,
    has_tree: bool,
) -> Result<Option<Scope>, String> {
    let fail = |e: io::Error| format!("cannot set up the cgroup: {e}");
    let by_tree = has_tree && loaded.instance.kind == ProcessKind::Daemon;
    // A `lithos_knot` started by `lithos_tree` is already in that process's cgroup.
    let found = match by_tree {
        true => detect(&loaded.master, None),
        false => groups(&loaded.master),
    };
    let Some(groups) = found.map_err(fail)? else {
        return Ok(None);
    };
    if !by_tree {
        groups.prepare().map_err(fail)?;
    }
    let (io_max, mut unset) = disks::resolve(&design.disks);
    let limits = Limits {
        io_max,
        ..design.limits.clone()
    };
    let scope = groups.create(&design.name, &limits).map_err(fail)?;
    unset.extend_from_slice(scope.unset());
    for unset in unset {
        report.say(Level::Warn, &format!("{}: {unset}", design.name));
    }
    if has_tree {
        scope.join_v1().map_err(fail)?;
    }
    Ok(Some(scope))
}

/// Locates the cgroups of this host's `lithos_tree`, whether or not it is running, for a process that it did
/// not start. Returns `None` if cgroups are disabled.
///
/// This function modifies nothing. See `Cgroups::detect` for the possible errors.
pub fn groups(master: &Master) -> io::Result<Option<Cgroups>> {
    let tree = running_tree(&master.runtime_dir);
    detect(master, tree)
}

fn detect(master: &Master, tree: Option<i32>) -> io::Result<Option<Cgroups>> {
    let options = |name| Options {
        name,
        controllers: &master.cgroup_controllers,
        tree,
    };
    let name = master.cgroup_name.as_deref();
    name.map(|name| Cgroups::detect(&options(name))).transpose()
}

/// Returns the PID from `master.pid` if that `lithos_tree` is running.
fn running_tree(runtime: &Path) -> Option<i32> {
    pid_file::running(&runtime.join("master.pid"), TREE)
}

/// Prepares read-only mounts of the container's cgroup, from which programs read their limits. Returns
/// descriptors that must stay open until the mounts are attached, and the mount operations.
///
/// With cgroup v1, each hierarchy that enforces a limit gets its own directory, as on a host.
pub fn show(scope: &Scope) -> io::Result<(Vec<OwnedFd>, Vec<Op>)> {
    let at = |tree: &OwnedFd, target: &Path| Op::Volume {
        source: Source::Detached(tree.as_raw_fd()),
        target: target.into(),
        flags: FLAGS,
    };
    let top = Path::new(CGROUPS);
    let shown: Vec<_> = scope.hierarchies().collect();
    if let [(Version::Two, _, dir)] = shown[..] {
        let tree = mount::detach(dir, FLAGS)?;
        let op = at(&tree, top);
        return Ok((vec![tree], vec![op]));
    }
    let tree = mount::detached_filesystem("tmpfs", Flags::NOSUID, OsStr::new("mode=755,size=4096"))?;
    let places = Root::from_fd(tree.try_clone()?, top.into());
    let mut ops = vec![at(&tree, top)];
    let mut trees = Vec::new();
    for (_, name, dir) in shown {
        places.mkdir(name, 0o755)?;
        // Create symlinks such as `cpu` to `cpu,cpuacct`.
        for part in name.split(',').filter(|part| *part != name) {
            places.symlink(Path::new(name), part)?;
        }
        let group = mount::detach(dir, FLAGS)?;
        ops.push(at(&group, &top.join(name)));
        trees.push(group);
    }
    mount::set_flags(tree.as_fd(), false, FLAGS)?;
    trees.push(tree);
    Ok((trees, ops))
}
