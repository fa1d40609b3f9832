//! Checks of the host requirements that apply to all containers.

use std::path::{Path, PathBuf};

use super::Report;
use crate::daemon::program;
use crate::lithos::config::Master;
use crate::lithos::knot::decide::load::public_name;
use crate::sys::mount;

/// Executables that must be installed in the same directory as `lithos_check`.
const SIBLINGS: [&str; 2] = ["lithos_tree", "lithos_knot"];

/// Reports an error for each missing executable in `REQUIRED_PROGRAMS`.
pub fn siblings(report: &mut Report) {
    for missing in SIBLINGS.iter().filter_map(|name| program::sibling(name).err()) {
        report.error(missing);
    }
}

/// Checks the kernel's mount API, the device directory, and that the directories in `master` exist or can be
/// created.
pub fn look(master: &Master, report: &mut Report) {
    if !mount::can_restrict() {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        report.error(format!(
            "cannot run containers on this host: lithos needs Linux 5.12 or later for mount_setattr(2), but \
             the kernel is {}",
            release.trim_end()
        ));
    }
    if !master.devfs_dir.join("pts").is_dir() {
        let dir = master.devfs_dir.display();
        report.error(format!(
            "devfs-dir {dir} or its `pts` subdirectory is missing; run lithos mkdev {dir}"
        ));
    }
    let own = master.directories();
    let mut made: Vec<&PathBuf> = Vec::new();
    for dir in own.iter().chain(master.log_directories()) {
        let parent = dir.parent().unwrap_or(Path::new("/"));
        if !dir.is_dir() && !parent.is_dir() && !made.iter().any(|one| one.as_path() == parent) {
            let (dir, parent) = (dir.display(), parent.display());
            report.error(format!(
                "cannot create {dir}: the parent directory {parent} does not exist"
            ));
        }
        made.push(dir);
    }
}

/// Formats the host's name and IP address as the `public-hostname` option would resolve them.
pub fn name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    let public = public_name();
    let address = public
        .as_ref()
        .map_or("none", |line| line.split(' ').next().unwrap_or_default());
    format!("hostname: {}\nip address: {address}\n", name.to_string_lossy())
}
