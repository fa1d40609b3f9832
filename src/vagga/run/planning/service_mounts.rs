//! Computes the mounts of one command or service. Local containers and deployments both start from this list.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use common::lithos_config::container::TmpfsSubdirConfig;
use common::service::{PersistentVolumeOptions, RootfsWriteMode, SnapshotVolumeOptions, TmpfsVolumeOptions};
use vagga_project::config::{CommandScriptOrArgv, ServiceSpec, VaggaContainerConfig, VaggaVolumeConfig};

/// One mount of a command or service. It hides everything below `point`, except for later mounts.
#[derive(Debug, Clone)]
pub struct ServiceMount {
    pub point: PathBuf,
    pub volume: VaggaVolumeConfig,
    pub origin: MountOrigin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountOrigin {
    /// `/tmp` or `/run`, which every container has.
    Default,
    /// A `VOLUME` of the image.
    Image,
    /// The `volumes` of the container or command.
    Configured,
}

/// Selects whether the default mounts follow vagga's or Docker's conventions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DefaultMountConvention {
    /// vagga's defaults: `/tmp` and `/run` are fresh tmpfs mounts.
    Vagga,
    /// Docker's defaults, used for `run: !Image`. `/run` has the image's contents, and the image's own `/tmp`
    /// is used if the root is writable.
    Docker {
        /// Whether the root file system is writable.
        writable: bool,
        hides_project: bool,
    },
}

impl DefaultMountConvention {
    pub fn of(info: &ServiceSpec) -> DefaultMountConvention {
        match &info.run {
            CommandScriptOrArgv::Image(options) => DefaultMountConvention::Docker {
                hides_project: options.hide_project,
                writable: info.write_mode != RootfsWriteMode::read_only,
            },
            _ => DefaultMountConvention::Vagga,
        }
    }

    /// Returns whether the project is not mounted at `/work`.
    pub fn hides_project(self) -> bool {
        matches!(self, Self::Docker { hides_project, .. } if hides_project)
    }
}

/// Returns the mounts in the order in which they are created.
pub fn service_mounts(
    container: &VaggaContainerConfig,
    command_volumes: &BTreeMap<PathBuf, VaggaVolumeConfig>,
    image_volumes: &BTreeMap<PathBuf, PersistentVolumeOptions>,
    convention: DefaultMountConvention,
) -> Vec<ServiceMount> {
    let defaults = match convention {
        DefaultMountConvention::Vagga => default_volumes(),
        DefaultMountConvention::Docker { writable, .. } => docker_default_volumes(writable),
    };
    let mut by_point = BTreeMap::new();
    let mut add = |point: &PathBuf, volume, origin| {
        by_point.insert(
            point.clone(),
            ServiceMount {
                point: point.clone(),
                volume,
                origin,
            },
        );
    };
    for (point, volume) in defaults {
        add(&point, volume, MountOrigin::Default);
    }
    for (point, volume) in image_volumes {
        add(
            point,
            VaggaVolumeConfig::Persistent(volume.clone()),
            MountOrigin::Image,
        );
    }
    for (point, volume) in container.volumes.iter().chain(command_volumes) {
        add(point, volume.clone(), MountOrigin::Configured);
    }
    let mut mounts = Vec::from_iter(by_point.into_values());
    if !image_volumes.is_empty() {
        // Mount the configured volumes after the image's volumes outside them, so that they end up on top. An image's
        // `VOLUME` may name the same directory through a symbolic link.
        let configured = container.volumes.keys().chain(command_volumes.keys());
        mounts.sort_by_key(|mount| {
            mount.origin != MountOrigin::Default
                && configured.clone().any(|above| mount.point.starts_with(above))
        });
    }
    mounts
}

/// Returns the default volumes for [`DefaultMountConvention::Docker`].
fn docker_default_volumes(writable: bool) -> BTreeMap<PathBuf, VaggaVolumeConfig> {
    let mut all = default_volumes();
    let run = SnapshotVolumeOptions {
        container: None,
        size: 100 << 20,
        owner_uid: None,
        owner_gid: None,
    };
    all.insert("/run".into(), VaggaVolumeConfig::Snapshot(run));
    if writable {
        all.remove(Path::new("/tmp"));
    }
    all
}

/// Returns the default volumes for `/tmp` and `/run`, which the configuration can override.
fn default_volumes() -> BTreeMap<PathBuf, VaggaVolumeConfig> {
    let tmpfs = |mode| TmpfsVolumeOptions {
        size: None,
        mode,
        subdirs: BTreeMap::new(),
        files: BTreeMap::new(),
    };
    let mut run = tmpfs(0o755);
    let shm = TmpfsSubdirConfig { mode: 0o1777 };
    run.subdirs.insert("shm".into(), shm);
    BTreeMap::from([
        ("/tmp".into(), VaggaVolumeConfig::Tmpfs(tmpfs(0o1777))),
        ("/run".into(), VaggaVolumeConfig::Tmpfs(run)),
    ])
}
