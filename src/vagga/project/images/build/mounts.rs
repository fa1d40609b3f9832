//! Manages the mounts in the root filesystem during a build: the project at `/work`, a tmpfs at `/run`, and
//! caches. They exist only in the builder's mount namespace, so build commands see them but the image does
//! not contain them.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use sys::mount::{self, MountFlags};
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch;

use crate::container::host_integration;

/// A mount that lasts for the rest of a build. It is recorded so that it can be repeated when the root
/// filesystem is remounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildTimeMount {
    /// The mount point inside the root filesystem.
    #[serde(rename = "at")]
    pub mount_point: PathBuf,
    /// The directory that is mounted.
    pub source: BuildMountSource,
}

/// The source of a mount that a build step creates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BuildMountSource {
    /// A cache directory, given by its path relative to the cache root.
    Cache(PathBuf),
    /// A directory on the host.
    Host {
        /// Path of the directory on the host.
        path: PathBuf,
        read_only: bool,
    },
    /// A directory in another container's image, mounted read-only.
    Image {
        /// Name of the source container.
        container: String,
        /// Path of the directory inside the source container.
        source: PathBuf,
    },
}

/// Mounts `/work` and `/run` in `root`.
pub(super) fn attach(root: &ConfinedRootDir, project: &Path) -> Result<(), VaggaError> {
    mount::make_private().with_path("make the mounts private below", "/")?;
    bind(root, project, Path::new("/work"), false)?;
    mount_run_dir(root, "/run")
}

/// Mounts the project at `work` and a tmpfs at `run` in the directory `stage`, which is outside the root
/// filesystem. The root filesystem is remounted between build steps, and `attach_staged` then bind-mounts
/// these two directories into it again. Call this once per build.
///
/// Before this call, `stage` must not be visible inside the project directory.
pub(super) fn stage(stage: &ConfinedRootDir, project: &Path) -> Result<(), VaggaError> {
    mount::make_private().with_path("make the mounts private below", "/")?;
    bind(stage, project, Path::new("work"), false)?;
    mount_run_dir(stage, "run")
}

/// Bind-mounts `work` (the project) and `run` (a tmpfs) from the directory `stage` into `root`. They stay
/// mounted in `stage` for the whole build, so they survive remounts of `root`.
pub(super) fn attach_staged(root: &ConfinedRootDir, stage: &ConfinedRootDir) -> Result<(), VaggaError> {
    for name in ["work", "run"] {
        let source = stage.open_dir(name).with_path("open", name)?;
        mount::bind(source.as_fd(), root, name, true, MountFlags::empty()).with_path("mount", name)?;
    }
    Ok(())
}

fn mount_run_dir(root: &ConfinedRootDir, mount_point: &str) -> Result<(), VaggaError> {
    mount::tmpfs(root, mount_point, None, 0o755, None, None).with_path("mount a tmpfs at", mount_point)?;
    let shm = Path::new(mount_point).join("shm");
    root.mkdir(&shm, 0o1777)
        .and_then(|()| root.chmod(&shm, 0o1777))
        .with_path("create directory", "/run/shm")
}

/// Copies the host's CA certificates to the tmpfs at `/run` in `root`, and returns their path. The
/// certificates never become part of the image. `/dev` would not work as a location, because it is mounted
/// only while a command runs, and other build steps need the certificates too.
pub(super) fn add_certificates(root: &ConfinedRootDir) -> Result<Option<&'static str>, VaggaError> {
    let Some(bundle) = fetch::ca_bundle() else {
        return Ok(None);
    };
    let data = fs::read(&bundle).with_path("read the host's CA certificates from", &bundle)?;
    root.mkdir("/run/vagga", 0o755)
        .and_then(|()| root.create(CA_BUNDLE_PATH, 0o644))
        .and_then(|mut file| file.write_all(&data))
        .with_path("write", CA_BUNDLE_PATH)?;
    Ok(Some(CA_BUNDLE_PATH))
}

/// Path of the host's CA certificates inside the container.
const CA_BUNDLE_PATH: &str = "/run/vagga/ca-certificates.crt";

/// Returns replacements for the environment variables in `environ` that point to the copy of the host's CA
/// certificates in `/run`. They are for commands that run without vagga's `/run` mounted, and point to a path
/// that such commands can read.
pub(super) fn certificate_environ_without_run(
    environ: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let certificate_vars = environ.iter().filter(|(_, value)| *value == CA_BUNDLE_PATH);
    certificate_vars
        .map(|(name, _)| (name.clone(), host_integration::CA_BUNDLE_PATH.to_string()))
        .collect()
}

/// Recursively bind-mounts a host directory at `mount_point` in `root`.
pub(super) fn bind(
    root: &ConfinedRootDir,
    host: &Path,
    mount_point: &Path,
    read_only: bool,
) -> Result<(), VaggaError> {
    let source = fs::File::open(host).with_path("open", host)?;
    let flags = if read_only {
        MountFlags::READ_ONLY
    } else {
        MountFlags::empty()
    };
    mount::bind(source.as_fd(), root, mount_point, true, flags)
        .map_err(|e| VaggaError::io(&format!("mount {host:?} at"), mount_point, &e))
}

/// Hides a directory in `root` by mounting an empty tmpfs over it.
pub(super) fn hide(root: &ConfinedRootDir, mount_point: &Path) -> Result<(), VaggaError> {
    mount::tmpfs(root, mount_point, None, 0o755, None, None).with_path("mount a tmpfs at", mount_point)
}

/// Unmounts the tmpfs that `hide` mounted.
pub(super) fn unhide(root: &ConfinedRootDir, mount_point: &Path) -> Result<(), VaggaError> {
    mount::umount(root, mount_point).with_path("unmount", mount_point)
}

/// Bind-mounts a directory of `image` read-only at `mount_point` in `root`.
pub(super) fn bind_image(
    root: &ConfinedRootDir,
    image: &ConfinedRootDir,
    source: &Path,
    mount_point: &Path,
) -> Result<(), VaggaError> {
    let fd = image.open_dir(source).with_path("open", source)?;
    mount::bind(fd.as_fd(), root, mount_point, true, MountFlags::READ_ONLY)
        .map_err(|e| VaggaError::io(&format!("mount {source:?} at"), mount_point, &e))
}

/// Unmounts the recorded mounts in reverse order, followed by `/work` and `/run` if they are mounted.
pub(super) fn detach(
    root: &ConfinedRootDir,
    mounted: &[BuildTimeMount],
    has_project_mounts: bool,
) -> Result<(), VaggaError> {
    let standard = ["/work", "/run"].map(Path::new);
    for mount_point in mounted
        .iter()
        .rev()
        .map(|mounted| mounted.mount_point.as_path())
        .chain(standard.into_iter().filter(|_| has_project_mounts))
    {
        mount::umount(root, mount_point).with_path("unmount", mount_point)?;
    }
    Ok(())
}
