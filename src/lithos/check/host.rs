//! Checks of the host requirements that apply to all containers.

use std::path::{Path, PathBuf};

use common::daemon::executable;
use sys::mount;

use super::ConfigCheckReport;
use crate::config::LithosMasterConfig;
use crate::knot::planning::load::public_hostname_entry;

/// Executables that must be installed in the same directory as `lithos_check`.
const REQUIRED_PROGRAMS: [&str; 2] = ["lithos_tree", "lithos_knot"];

/// Reports an error for each missing executable in `REQUIRED_PROGRAMS`.
pub fn check_required_programs(report: &mut ConfigCheckReport) {
    for missing in REQUIRED_PROGRAMS
        .iter()
        .filter_map(|name| executable::sibling(name).err())
    {
        report.error(missing);
    }
}

/// Checks that the kernel has the required mount API, and that the directory used as the containers' `/dev`
/// is usable. Also checks that the directories named in the host configuration `master` exist or can be
/// created.
pub fn check_host(master: &LithosMasterConfig, report: &mut ConfigCheckReport) {
    if !mount::has_mount_setattr() {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        report.error(format!(
            "cannot run containers on this host: lithos needs Linux 5.12 or later for mount_setattr(2), \
             but the kernel is {}; upgrade the kernel",
            release.trim_end()
        ));
    }
    if !master.devfs_dir.join("pts").is_dir() {
        let dir = master.devfs_dir.display();
        report.error(format!(
            "devfs-dir {dir} or its `pts` subdirectory is missing; run lithos mkdev {dir}"
        ));
    }
    let required_dirs = master.directories();
    let mut earlier_dirs: Vec<&PathBuf> = Vec::new();
    for dir in required_dirs.iter().chain(master.log_directories()) {
        let parent = dir.parent().unwrap_or(Path::new("/"));
        if !dir.is_dir()
            && !parent.is_dir()
            && !earlier_dirs.iter().any(|earlier| earlier.as_path() == parent)
        {
            let (dir, parent) = (dir.display(), parent.display());
            report.error(format!(
                "cannot create {dir}: the parent directory {parent} does not exist; create it first"
            ));
        }
        earlier_dirs.push(dir);
    }
}

/// Formats the host's name and IP address as the `public-hostname` option would resolve them.
pub fn describe_hostname() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    let public = public_hostname_entry();
    let address = public
        .as_ref()
        .map_or("none", |line| line.split(' ').next().unwrap_or_default());
    format!("hostname: {}\nip address: {address}\n", name.to_string_lossy())
}
