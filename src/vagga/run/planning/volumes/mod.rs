//! Translates the configuration into mount operations: standard mounts, default volumes, the `volumes`
//! setting and files shared with the host.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};

use common::container::dev::GENERATED_FILES_DIR;
use common::container::plan::FileOwnerOverride;
use common::container::{BindMountSource, MountOperation, dev};
use common::service::{PersistentVolumeOptions, TmpfsVolumeOptions};
use sys::mount::MountFlags;
use sys::path::ConfinedRootDir;

use super::home;
pub use super::service_mounts::DefaultMountConvention;
use super::service_mounts::{ServiceMount, service_mounts};
use vagga_base::failure::{VaggaError, exit};
use vagga_project::config::volume_usage::effective_volumes;
use vagga_project::config::{ProjectConfig, ServiceSpec, VaggaContainerConfig, VaggaVolumeConfig};
use vagga_project::storage::masking::{self, MaskedProjectDirs};

/// Mount point of the project inside the container.
pub const PROJECT_MOUNT_POINT: &str = "/work";

/// The source of a container's `/etc/hosts` or `/etc/resolv.conf`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DnsConfigFileOrigin<'a> {
    /// The host's file at this path.
    Host(&'a Path),
    /// A generated file with these contents.
    Generated(&'a [u8]),
}

/// The host paths and settings needed to build a container's mount operations.
pub struct ContainerMountPlanParams<'a> {
    /// The project directory, which is mounted at `/work`.
    pub project: &'a Path,
    /// The cache directory, for `!CacheDir`.
    pub cache: &'a Path,
    /// External volumes from the settings. Maps each name under `/volumes` to a host path.
    pub external: &'a BTreeMap<PathBuf, PathBuf>,
    /// Directory of the vagga binary.
    pub binary_dir: &'a Path,
    /// The source of `/etc/resolv.conf`, or `None` if the host has no such file.
    pub resolv_conf: Option<DnsConfigFileOrigin<'a>>,
    /// The source of `/etc/hosts`, or `None` if the host has no such file.
    pub hosts: Option<DnsConfigFileOrigin<'a>>,
    /// Callback that returns the root file system of the named container's current image.
    pub image: &'a dyn Fn(&str) -> Result<BindMountSource, VaggaError>,
    /// Callback that returns the host directory to mount for a persistent volume, given the volume's mount
    /// point.
    pub persistent: &'a dyn Fn(&Path, &PersistentVolumeOptions) -> Result<BindMountSource, VaggaError>,
    /// The image's `VOLUME`s by mount point, see [`super::image_volumes`].
    pub image_volumes: &'a BTreeMap<PathBuf, PersistentVolumeOptions>,
    /// The directory to mount at `~/.cache` if the command's `HOME` falls back to `/tmp`.
    pub home_cache: Option<BindMountSource>,
    /// vagga's storage directories inside the project, such as `.vagga`, which must be hidden or made
    /// read-only under `/work`.
    pub cover: &'a MaskedProjectDirs,
    /// Whether the command gets read access to vagga's storage directories, which are otherwise hidden.
    pub reads_storage: bool,
    /// Whether root in the container is the host's root. If so, the parts of `/proc` that could modify the
    /// host are protected.
    pub is_host_root: bool,
    /// Selects the default mounts that the command expects.
    pub convention: DefaultMountConvention,
}

/// Returns all mount operations for a process in `container` whose command defines `command_volumes`.
///
/// Fails with exit code 124 for an invalid volume, or 121 if a volume refers to a container that is not
/// built.
pub fn mount_operations(
    container: &VaggaContainerConfig,
    command_volumes: &BTreeMap<PathBuf, VaggaVolumeConfig>,
    sources: &ContainerMountPlanParams<'_>,
) -> Result<Vec<MountOperation>, VaggaError> {
    let mounts = service_mounts(
        container,
        command_volumes,
        sources.image_volumes,
        sources.convention,
    );
    let volumes = BTreeMap::from_iter(
        mounts
            .iter()
            .map(|mount| (mount.point.clone(), mount.volume.clone())),
    );
    let mut ops = standard_mounts(sources);
    let in_storage = |path: &PathBuf| path.starts_with("/work/.vagga");
    let allow_storage_read = sources.reads_storage || volumes.keys().any(in_storage);
    if !sources.convention.hides_project() {
        ops.push(MountOperation::writable(sources.project, PROJECT_MOUNT_POINT));
        ops.extend(sources.cover.mount_ops(
            sources.project,
            Path::new(PROJECT_MOUNT_POINT),
            allow_storage_read,
        ));
    }
    for ServiceMount {
        point: path, volume, ..
    } in &mounts
    {
        check_target(path, sources.convention)?;
        let mounts = mount(path, volume, sources)?;
        match sources.convention {
            DefaultMountConvention::Vagga => ops.extend(mounts),
            DefaultMountConvention::Docker { .. } => {
                ops.extend(mounts.into_iter().map(tmpfs_if_source_missing))
            }
        }
        ops.extend(home_cache(path, &volumes, sources));
    }
    let files = [
        (&container.resolv_conf_path, sources.resolv_conf),
        (&container.hosts_file_path, sources.hosts),
    ];
    if files
        .iter()
        .any(|(_, file)| matches!(file, Some(DnsConfigFileOrigin::Generated(_))))
    {
        ops.push(MountOperation::Dir {
            path: GENERATED_FILES_DIR.into(),
            mode: 0o755,
            owner: FileOwnerOverride::default(),
        });
    }
    for (target, file) in files {
        if let (Some(target), Some(file)) = (target, file)
            && !volumes.contains_key(target)
        {
            ops.extend(host_file(target, file, sources.convention));
        }
    }
    Ok(ops)
}

/// Returns the operations that mount the persistent `~/.cache` inside the volume at `path`. The list is empty
/// unless that volume is the `/tmp` tmpfs, which serves as the fallback home directory. The list is also
/// empty if the configuration already puts something at the location of `~/.cache`.
fn home_cache(
    path: &Path,
    volumes: &BTreeMap<PathBuf, VaggaVolumeConfig>,
    sources: &ContainerMountPlanParams<'_>,
) -> Vec<MountOperation> {
    let cache = Path::new(home::HOME_CACHE_DIR);
    let (Some(source), Some(VaggaVolumeConfig::Tmpfs(home_tmpfs))) = (&sources.home_cache, volumes.get(path))
    else {
        return Vec::new();
    };
    let mut tmpfs_entries = home_tmpfs.subdirs.keys().chain(home_tmpfs.files.keys());
    let is_occupied = tmpfs_entries.any(|own| path.join(own).starts_with(cache));
    if path != Path::new(home::FALLBACK_HOME)
        || is_occupied
        || volumes.keys().any(|own| own.starts_with(cache))
    {
        return Vec::new();
    }
    let mount_point = MountOperation::Dir {
        path: cache.into(),
        mode: 0o755,
        owner: FileOwnerOverride::default(),
    };
    let mounted = MountOperation::Volume {
        source: source.clone(),
        target: cache.into(),
        flags: MountFlags::empty(),
    };
    vec![mount_point, mounted]
}

/// Returns the names of the `!Persistent` volumes that a command mounts.
pub fn persistent_volume_names(config: &ProjectConfig, info: &ServiceSpec) -> BTreeSet<String> {
    let name = |volume: &VaggaVolumeConfig| match volume {
        VaggaVolumeConfig::Persistent(persistent) => Some(persistent.name.clone()),
        _ => None,
    };
    effective_volumes(config, info)
        .into_values()
        .filter_map(name)
        .collect()
}

/// Returns whether `/dev/shm` is private to the container. That is the default, but a volume can replace it.
pub fn has_private_shm(
    container: &VaggaContainerConfig,
    command_volumes: &BTreeMap<PathBuf, VaggaVolumeConfig>,
) -> bool {
    let shm = Path::new("/dev/shm");
    let volume = command_volumes.get(shm).or_else(|| container.volumes.get(shm));
    volume.is_none_or(|volume| matches!(volume, VaggaVolumeConfig::Tmpfs(_)))
}

/// Returns the operations that bind-mount a host file or a generated file. Only a generated file is writable,
/// and only with Docker's conventions.
fn host_file(
    target: &Path,
    file: DnsConfigFileOrigin<'_>,
    convention: DefaultMountConvention,
) -> Vec<MountOperation> {
    let mut ops = Vec::new();
    let source = match file {
        DnsConfigFileOrigin::Host(path) => BindMountSource::Host(path.into()),
        DnsConfigFileOrigin::Generated(content) => {
            let path = Path::new(GENERATED_FILES_DIR).join(target.file_name().unwrap_or_default());
            ops.push(MountOperation::File {
                path: path.clone(),
                mode: 0o644,
                content: content.into(),
            });
            BindMountSource::Root(path)
        }
    };
    ops.push(MountOperation::Bind {
        source,
        target: target.into(),
        write: matches!(file, DnsConfigFileOrigin::Generated(_))
            && convention != DefaultMountConvention::Vagga,
    });
    ops
}

/// Returns the operations that mount `/dev`, `/proc` and `/sys`.
fn standard_mounts(sources: &ContainerMountPlanParams<'_>) -> Vec<MountOperation> {
    let mut ops = dev::minimal();
    ops.extend([
        MountOperation::Proc {
            target: "/proc".into(),
            guard: sources.is_host_root,
        },
        MountOperation::read_only("/sys", "/sys"),
    ]);
    ops
}

/// Replaces a `!Snapshot` mount, which copies a directory from the image, with an empty tmpfs if that
/// directory does not exist in the image.
fn tmpfs_if_source_missing(op: MountOperation) -> MountOperation {
    match op {
        MountOperation::Snapshot {
            from: Some(image),
            size,
            target,
            ..
        } if is_missing(&image, &target) => MountOperation::Tmpfs {
            target,
            size: Some(size),
            mode: 0o755,
            owner: FileOwnerOverride::default(),
        },
        op => op,
    }
}

/// Returns whether `path` is missing from `image`.
fn is_missing(image: &BindMountSource, path: &Path) -> bool {
    let root = match image {
        BindMountSource::Host(root) => root.clone(),
        BindMountSource::Beneath { dir, path } => dir.join(path.strip_prefix("/").unwrap_or(path)),
        BindMountSource::Root(_) | BindMountSource::Detached(_) => return false,
    };
    let missing = ConfinedRootDir::open(root).and_then(|root| root.stat(path));
    missing.is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
}

/// Rejects mount points that would hide the container's root directory or the project at `/work`.
fn check_target(path: &Path, convention: DefaultMountConvention) -> Result<(), VaggaError> {
    if path == Path::new("/") || (path == Path::new(PROJECT_MOUNT_POINT) && !convention.hides_project()) {
        return Err(setup_error(format!(
            "cannot mount a volume at {path:?}; use a directory below {path:?} instead"
        )));
    }
    Ok(())
}

/// Returns the operations that mount one volume.
fn mount(
    target: &Path,
    volume: &VaggaVolumeConfig,
    sources: &ContainerMountPlanParams<'_>,
) -> Result<Vec<MountOperation>, VaggaError> {
    let bind = |source, write| {
        vec![MountOperation::Bind {
            source,
            target: target.into(),
            write,
        }]
    };
    Ok(match volume {
        VaggaVolumeConfig::Tmpfs(options) => tmpfs(target, options),
        VaggaVolumeConfig::BindRW(path) => writable_bind(target, bind_source(path, sources)?, sources),
        VaggaVolumeConfig::BindRO(path) if volume.is_host_time_zone() => {
            bind(BindMountSource::Host(path.clone()), false)
        }
        VaggaVolumeConfig::BindRO(path) => {
            let source = bind_source(path, sources)?;
            let storage = match &source {
                BindMountSource::Beneath { dir, path } => {
                    sources.cover.read_only_ops(&dir.join(path), target)
                }
                _ => Vec::new(),
            };
            bind(source, false).into_iter().chain(storage).collect()
        }
        VaggaVolumeConfig::CacheDir(path) => {
            bind(cache_dir(path, sources)?, !masking::is_trusted_cache(path))
        }
        VaggaVolumeConfig::VaggaBin => bind(BindMountSource::Host(sources.binary_dir.into()), false),
        VaggaVolumeConfig::Empty => vec![MountOperation::Empty {
            target: target.into(),
            mode: 0,
        }],
        VaggaVolumeConfig::Snapshot(options) => vec![MountOperation::Snapshot {
            target: target.into(),
            from: options.container.as_deref().map(sources.image).transpose()?,
            size: options.size,
            owner: FileOwnerOverride {
                uid: options.owner_uid,
                gid: options.owner_gid,
            },
        }],
        VaggaVolumeConfig::Container(name) => bind((sources.image)(name)?, false),
        VaggaVolumeConfig::Persistent(options) => {
            bind((sources.persistent)(target, options)?, !options.read_only)
        }
    })
}

/// Returns the operations that bind-mount a host directory writable. Any of vagga's storage directories
/// inside it, such as `.vagga`, are hidden or made read-only.
fn writable_bind(
    target: &Path,
    source: BindMountSource,
    sources: &ContainerMountPlanParams<'_>,
) -> Vec<MountOperation> {
    let host = match &source {
        BindMountSource::Beneath { dir, path } => Some(dir.join(path)),
        BindMountSource::Host(path) => Some(path.clone()),
        BindMountSource::Root(_) | BindMountSource::Detached(_) => None,
    };
    // Resolve symlinks first, because a symlink can lead into a storage directory that containers must not
    // modify.
    let host = host.map(|path| std::fs::canonicalize(&path).unwrap_or(path));
    let bind = MountOperation::Bind {
        source,
        target: target.into(),
        write: host.as_ref().is_none_or(|host| sources.cover.allows_writes(host)),
    };
    let readable = sources.reads_storage || !sources.convention.hides_project();
    let cover = host.map(|host| sources.cover.mount_ops(&host, target, readable));
    // Entrypoints run `chmod -R` on the mounted project, which fails on a read-only placeholder.
    let make_writable = |op| match op {
        MountOperation::Empty { target, mode } => MountOperation::Tmpfs {
            target,
            size: None,
            mode,
            owner: FileOwnerOverride::default(),
        },
        op => op,
    };
    std::iter::once(bind)
        .chain(cover.into_iter().flatten().map(make_writable))
        .collect()
}

fn tmpfs(target: &Path, options: &TmpfsVolumeOptions) -> Vec<MountOperation> {
    let mut ops = vec![MountOperation::Tmpfs {
        target: target.into(),
        size: options.size,
        mode: options.mode,
        owner: FileOwnerOverride::default(),
    }];
    ops.extend(options.subdirs.iter().map(|(path, dir)| MountOperation::Dir {
        path: target.join(path),
        mode: dir.mode,
        owner: FileOwnerOverride::default(),
    }));
    ops.extend(options.files.iter().map(|(path, text)| MountOperation::File {
        path: target.join(path),
        mode: 0o644,
        content: text.clone().unwrap_or_default().into_bytes(),
    }));
    ops
}

/// Resolves a bind mount source under `/work`, `/volumes/NAME` or `/vagga/root`. Symlinks cannot escape from
/// these directories.
fn bind_source(path: &Path, sources: &ContainerMountPlanParams<'_>) -> Result<BindMountSource, VaggaError> {
    let beneath = |dir: &Path, path: &Path| BindMountSource::Beneath {
        dir: dir.into(),
        path: path.into(),
    };
    // Resolve `/vagga/root/work` to the project directory, like `/work`. A bind mount whose source is
    // resolved through the container's root would omit any mounts inside the project.
    let in_project = [PROJECT_MOUNT_POINT, "/vagga/root/work"].map(|dir| path.strip_prefix(dir));
    if let Some(rest) = in_project.into_iter().find_map(Result::ok) {
        let (dir, source) = sources
            .cover
            .follow_link(rest)
            .unwrap_or((sources.project, rest.into()));
        return Ok(beneath(dir, &source));
    }
    if let Ok(rest) = path.strip_prefix("/vagga/root") {
        return Ok(BindMountSource::Root(Path::new("/").join(rest)));
    }
    let Ok(name) = path.strip_prefix("/volumes") else {
        return Err(setup_error(format!(
            "mount source {path:?} must start with /work, /volumes/NAME or /vagga/root; to mount a host \
             directory outside the project, set `external-volumes: {{ data: /host/directory }}` in \
             ~/.vagga.yaml and use /volumes/data as the source"
        )));
    };
    for (volume, host) in sources.external {
        match name.strip_prefix(volume) {
            Ok(rest) if rest.as_os_str().is_empty() => return Ok(BindMountSource::Host(host.clone())),
            Ok(rest) => return Ok(beneath(host, rest)),
            Err(_) => {}
        }
    }
    // Only the first component names the volume. The rest is a path inside the volume.
    let volume = name
        .iter()
        .next()
        .map_or("NAME".into(), |first| first.to_string_lossy());
    Err(
        setup_error(format!("mount source {path:?}: no such external volume")).with_hint(format!(
            "set `external-volumes: {{ {volume}: /some/directory }}` in ~/.vagga.yaml"
        )),
    )
}

fn cache_dir(path: &Path, sources: &ContainerMountPlanParams<'_>) -> Result<BindMountSource, VaggaError> {
    if path.as_os_str().is_empty() {
        return Err(setup_error("cannot mount !CacheDir: the path must not be empty"));
    }
    if path.is_absolute() {
        return Err(setup_error(format!(
            "cannot mount !CacheDir {path:?}: the path must be relative; it names a directory in vagga's \
             cache, as in `!CacheDir pip`"
        )));
    }
    if !path.components().all(|c| matches!(c, Component::Normal(_))) {
        return Err(setup_error(format!(
            "cannot mount !CacheDir {path:?}: the path must not contain `..` or start with `./`"
        )));
    }
    Ok(BindMountSource::Beneath {
        dir: sources.cache.into(),
        path: path.into(),
    })
}

fn setup_error(message: impl Into<String>) -> VaggaError {
    VaggaError::new(message).with_exit(exit::SETUP)
}

#[cfg(test)]
mod tests;
