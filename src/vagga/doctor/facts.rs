//! Collects facts about the host and runs the namespace probe. The `findings` module evaluates the results.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::{statvfs, FsFlags};

use super::networks::Networks;
use super::probe::{attempt, attempt_overlay, Trial};
use crate::vagga::config::range::default_ranges;
use crate::vagga::failure::Failure;
use crate::vagga::fetch::ca_bundle;
use crate::vagga::ids::{self, Caller, Helpers, IdMaps};
use crate::vagga::sandbox::surroundings::{number, text, Surroundings};

/// All information about the host that `_doctor` evaluates.
#[derive(Debug, Clone, PartialEq)]
pub struct Facts {
    /// Host settings that can restrict user namespaces and mounts.
    pub surroundings: Surroundings,
    /// Kernel release, such as `6.12.0-1-amd64`.
    pub kernel: String,
    /// Name of the calling user.
    pub user: String,
    /// ID maps for the default `uids` and `gids`, and the warnings from computing them.
    pub ids: Result<(IdMaps, Vec<String>), Failure>,
    /// Result of the namespace probe, or `None` if the ID maps could not be computed.
    pub trial: Option<Trial>,
    /// Host support for services that have their own network.
    pub networks: Networks,
    /// Locations of `newuidmap` and `newgidmap`. They are not looked up for root.
    pub helpers: Helpers,
    /// Value of `fs.inotify.max_user_watches`.
    pub inotify_watches: Option<i64>,
    /// Value of `fs.inotify.max_user_instances`.
    pub inotify_instances: Option<i64>,
    pub cgroups: Cgroups,
    /// The file system that stores the images.
    pub disk: Option<Disk>,
    /// Path of `gpgv` or `sqv`, whichever is found first.
    pub signature_checker: Option<PathBuf>,
    /// Path of the `git` executable.
    pub git: Option<PathBuf>,
    /// Path of the CA bundle for HTTPS.
    pub certificates: Option<PathBuf>,
    /// External object directory that the current Git repository uses, as after `git clone --shared`.
    pub borrowed: Option<PathBuf>,
}

/// The cgroup hierarchies that are mounted on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cgroups {
    /// No cgroup file system is mounted.
    None,
    /// Only cgroup v1 controllers are mounted.
    V1,
    /// Both cgroup v1 controllers and the unified hierarchy are mounted.
    Hybrid,
    /// Only the unified hierarchy (cgroup v2) is mounted.
    V2,
}

/// Free space and capabilities of the file system that stores the images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    /// The directory that was queried: the storage directory or its nearest existing ancestor.
    pub path: PathBuf,
    /// Bytes available to the user.
    pub bytes: u64,
    /// Available inodes, or `None` if the file system has no fixed inode count (btrfs).
    pub inodes: Option<u64>,
    /// Whether the file system is mounted `noexec`.
    pub noexec: bool,
    /// Errno from mounting an overlay with layers on this file system: 0 on success, `None` if not tested.
    pub overlay: Option<i32>,
}

impl Facts {
    /// Inspects the host and runs the probes. `storage` does not have to exist yet.
    pub fn collect(storage: &Path) -> Facts {
        let caller = Caller::read();
        let mut warnings = Vec::new();
        let ids = ids::maps_of(&caller, &default_ranges(), &default_ranges(), &mut warnings);
        let maps = ids.as_ref().ok();
        let trial = maps.map(attempt);
        let networks = Networks::look(maps);
        let disk = storage.ancestors().find_map(|path| disk(path, maps));
        Facts {
            surroundings: Surroundings::read(),
            kernel: text("/proc/sys/kernel/osrelease"),
            user: caller.name,
            ids: ids.map(|maps| (maps, warnings)),
            trial,
            networks,
            helpers: caller.helpers,
            inotify_watches: number("/proc/sys/fs/inotify/max_user_watches"),
            inotify_instances: number("/proc/sys/fs/inotify/max_user_instances"),
            cgroups: cgroups(&text("/proc/self/mounts")),
            disk,
            signature_checker: ["gpgv", "sqv", "gpgv-sq"].into_iter().find_map(program),
            git: program("git"),
            certificates: ca_bundle(),
            borrowed: borrowed(&env::current_dir().unwrap_or_default()),
        }
    }
}

/// Determines the cgroup mode from the contents of `/proc/self/mounts`.
fn cgroups(mounts: &str) -> Cgroups {
    let has = |kind| mounts.lines().any(|line| line.split(' ').nth(2) == Some(kind));
    match (has("cgroup"), has("cgroup2")) {
        (false, false) => Cgroups::None,
        (true, false) => Cgroups::V1,
        (true, true) => Cgroups::Hybrid,
        (false, true) => Cgroups::V2,
    }
}

#[allow(clippy::useless_conversion)] // The fields are narrower on some architectures.
fn disk(path: &Path, maps: Option<&IdMaps>) -> Option<Disk> {
    if path.as_os_str().is_empty() {
        return None;
    }
    let s = statvfs(path).ok()?;
    Some(Disk {
        path: path.to_path_buf(),
        bytes: u64::from(s.blocks_available()).saturating_mul(u64::from(s.fragment_size())),
        inodes: (s.files() > 0).then(|| u64::from(s.files_available())),
        noexec: s.flags().contains(FsFlags::ST_NOEXEC),
        overlay: maps.and_then(|maps| attempt_overlay(maps, path)),
    })
}

pub(super) fn program(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|file| file.is_file())
}

/// Returns the first absolute path in `objects/info/alternates` of the Git repository that contains `dir`.
fn borrowed(dir: &Path) -> Option<PathBuf> {
    let repository = dir
        .ancestors()
        .map(|dir| dir.join(".git"))
        .find(|git| git.exists())?;
    let alternates = fs::read_to_string(repository.join("objects/info/alternates")).ok()?;
    alternates
        .lines()
        .map(PathBuf::from)
        .find(|path| path.is_absolute())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_of_another_repository_are_seen() {
        let temp = crate::sys::fs::tests::Temp::new();
        let info = temp.0.join(".git/objects/info");
        fs::create_dir_all(&info).unwrap();
        assert_eq!(borrowed(&temp.0), None);
        fs::write(info.join("alternates"), "# x\n../x\n/srv/a.git/objects\n").unwrap();
        assert_eq!(borrowed(&info), Some("/srv/a.git/objects".into()));
    }

    #[test]
    fn cgroup_versions() {
        assert_eq!(cgroups("cgroup2 /sys/fs/cgroup cgroup2 rw 0 0"), Cgroups::V2);
        assert_eq!(
            cgroups("c /a cgroup rw 0 0\nd /b cgroup2 rw 0 0"),
            Cgroups::Hybrid
        );
        assert_eq!(cgroups("c /a cgroup rw 0 0"), Cgroups::V1);
        assert_eq!(cgroups("proc /proc proc rw 0 0"), Cgroups::None);
    }

    #[test]
    fn facts_of_this_host_can_be_collected() {
        let facts = Facts::collect(Path::new("/no/such/directory"));
        assert!(!facts.kernel.is_empty());
        assert_eq!(facts.disk.unwrap().path, Path::new("/"));
    }
}
