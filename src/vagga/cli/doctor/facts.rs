//! Collects facts about the host for `vagga doctor`, including a test of whether namespaces can be created.
//! The `findings` module evaluates the results.

use std::path::{Path, PathBuf};
use std::{env, fs};

use nix::sys::statvfs::{FsFlags, statvfs};
use vagga_base::failure::VaggaError;
use vagga_base::host_packages::{self, HostPackage};
use vagga_base::ids::configured_range::default_ranges;
use vagga_base::ids::{self, CallingUser, ContainerIdMaps, IdMapWarning};
use vagga_base::sandbox::restrictions::{HostUserNamespaceRestrictions, read_proc_number, read_proc_text};

use super::networks::HostNetworkSupport;
use super::probe::{NamespaceProbeResult, probe_container, probe_overlay};

/// All information about the host that `doctor` evaluates.
#[derive(Debug, Clone, PartialEq)]
pub struct HostDiagnosticReadings {
    /// Host settings that can restrict user namespaces and mounts.
    pub surroundings: HostUserNamespaceRestrictions,
    /// Kernel release, such as `6.12.0-1-amd64`.
    pub kernel: String,
    /// Name of the calling user.
    pub user: String,
    /// The UID and GID maps for a container with the default `uids` and `gids` ranges, and the warnings from
    /// computing the maps.
    pub ids: Result<(ContainerIdMaps, Vec<IdMapWarning>), VaggaError>,
    /// Result of the test that creates namespaces and mounts, or `None` if the UID and GID maps could not be
    /// computed.
    pub probe: Option<NamespaceProbeResult>,
    /// Host support for services that have their own network.
    pub networks: HostNetworkSupport,
    /// Value of `fs.inotify.max_user_watches`.
    pub inotify_watches: Option<i64>,
    /// Value of `fs.inotify.max_user_instances`.
    pub inotify_instances: Option<i64>,
    pub cgroups: HostCgroupMode,
    /// The file system that stores the images.
    pub disk: Option<StorageSpaceAndFeatures>,
    /// Each package, with the file that vagga uses if the package is installed.
    pub packages: Vec<(HostPackage, Option<PathBuf>)>,
    /// The command that installs all missing packages.
    pub install_command: String,
    /// External object directory that the current Git repository uses, as after `git clone --shared`.
    pub git_alternates: Option<PathBuf>,
}

/// The cgroup hierarchies that are mounted on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostCgroupMode {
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
pub struct StorageSpaceAndFeatures {
    /// The directory that was queried: the storage directory or its nearest existing ancestor.
    pub path: PathBuf,
    /// Bytes available to the user.
    pub bytes: u64,
    /// Available inodes, or `None` if the file system has no fixed inode count (btrfs).
    pub inodes: Option<u64>,
    /// Whether the file system is mounted `noexec`.
    pub noexec: bool,
    /// The result of a test mount of an overlay whose layers are on this file system: 0 on success, otherwise
    /// the errno. `None` if the mount was not attempted.
    pub overlay: Option<i32>,
}

impl HostDiagnosticReadings {
    /// Inspects the host and tests the namespace, mount and network features that vagga needs. The image
    /// storage directory `storage` does not have to exist yet.
    pub fn collect(storage: &Path) -> HostDiagnosticReadings {
        let caller = CallingUser::read();
        let mut warnings = Vec::new();
        let ids = ids::compute_maps(&caller, &default_ranges(), &default_ranges(), &mut warnings);
        let maps = ids.as_ref().ok();
        let probe = maps.map(probe_container);
        let networks = HostNetworkSupport::collect(maps);
        let disk = storage.ancestors().find_map(|path| disk_info(path, maps));
        HostDiagnosticReadings {
            surroundings: HostUserNamespaceRestrictions::read(),
            kernel: read_proc_text("/proc/sys/kernel/osrelease"),
            user: caller.name,
            ids: ids.map(|maps| (maps, warnings)),
            probe,
            networks,
            inotify_watches: read_proc_number("/proc/sys/fs/inotify/max_user_watches"),
            inotify_instances: read_proc_number("/proc/sys/fs/inotify/max_user_instances"),
            cgroups: cgroup_mode(&read_proc_text("/proc/self/mounts")),
            disk,
            packages: HostPackage::ALL.map(|package| (package, package.find())).into(),
            install_command: host_packages::install_command(&[]),
            git_alternates: git_alternates(&env::current_dir().unwrap_or_default()),
        }
    }
}

/// Determines the cgroup mode from the contents of `/proc/self/mounts`.
fn cgroup_mode(mounts: &str) -> HostCgroupMode {
    let has = |kind| mounts.lines().any(|line| line.split(' ').nth(2) == Some(kind));
    match (has("cgroup"), has("cgroup2")) {
        (false, false) => HostCgroupMode::None,
        (true, false) => HostCgroupMode::V1,
        (true, true) => HostCgroupMode::Hybrid,
        (false, true) => HostCgroupMode::V2,
    }
}

#[allow(clippy::useless_conversion)] // The fields are narrower on some architectures.
fn disk_info(path: &Path, maps: Option<&ContainerIdMaps>) -> Option<StorageSpaceAndFeatures> {
    if path.as_os_str().is_empty() {
        return None;
    }
    let s = statvfs(path).ok()?;
    Some(StorageSpaceAndFeatures {
        path: path.to_path_buf(),
        bytes: u64::from(s.blocks_available()).saturating_mul(u64::from(s.fragment_size())),
        inodes: (s.files() > 0).then(|| u64::from(s.files_available())),
        noexec: s.flags().contains(FsFlags::ST_NOEXEC),
        overlay: maps.and_then(|maps| probe_overlay(maps, path)),
    })
}

/// Returns the first absolute path in `objects/info/alternates` of the Git repository that contains `dir`.
fn git_alternates(dir: &Path) -> Option<PathBuf> {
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
    fn detects_git_alternates() {
        let temp = sys::testing::TestTempDir::new();
        let info = temp.0.join(".git/objects/info");
        fs::create_dir_all(&info).unwrap();
        assert_eq!(git_alternates(&temp.0), None);
        fs::write(info.join("alternates"), "# x\n../x\n/srv/a.git/objects\n").unwrap();
        assert_eq!(git_alternates(&info), Some("/srv/a.git/objects".into()));
    }

    #[test]
    fn detects_cgroup_mode() {
        assert_eq!(
            cgroup_mode("cgroup2 /sys/fs/cgroup cgroup2 rw 0 0"),
            HostCgroupMode::V2
        );
        assert_eq!(
            cgroup_mode("c /a cgroup rw 0 0\nd /b cgroup2 rw 0 0"),
            HostCgroupMode::Hybrid
        );
        assert_eq!(cgroup_mode("c /a cgroup rw 0 0"), HostCgroupMode::V1);
        assert_eq!(cgroup_mode("proc /proc proc rw 0 0"), HostCgroupMode::None);
    }

    #[test]
    fn collects_facts_for_missing_storage_dir() {
        let facts = HostDiagnosticReadings::collect(Path::new("/no/such/directory"));
        assert!(!facts.kernel.is_empty());
        assert_eq!(facts.disk.unwrap().path, Path::new("/"));
    }
}
