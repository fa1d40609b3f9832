//! The control group of a container: its limits, and what the container sees of it.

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

/// How a container sees its group.
const FLAGS: Flags = Flags::READ_ONLY
    .and(Flags::NOSUID)
    .and(Flags::NODEV)
    .and(Flags::NOEXEC);

/// Makes the group with its limits; below a tree this process, which is about to end, leads the way into it.
/// `None`: there are no groups.
pub fn make(
    loaded: &Loaded,
    design: &Design,
    report: &Report,
    has_tree: bool,
) -> Result<Option<Scope>, String> {
    let fail = |e: io::Error| format!("cannot set up the cgroup: {e}");
    let by_tree = has_tree && loaded.instance.kind == ProcessKind::Daemon;
    // A knot of the tree is where the tree is.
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

/// The groups of this machine's tree, be it running or not, for a process that it has not started; `None`: they are
/// not used. Changes nothing.
///
/// Errors: as [`Cgroups::detect`].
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

/// The tree of `master.pid`, if it lives.
fn running_tree(runtime: &Path) -> Option<i32> {
    pid_file::running(&runtime.join("master.pid"), TREE)
}

/// The container's own group where programs look for their limits, read-only: the operations that mount it, and
/// descriptors that have to stay open until then. With version 1 each hierarchy that limits something has a directory,
/// as on a machine.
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
        // `cpu` leads to `cpu,cpuacct`.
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
