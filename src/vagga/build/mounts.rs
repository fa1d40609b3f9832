//! Manages the mounts in the root filesystem during a build: the project at `/work`, a tmpfs at `/run`, and
//! caches. They exist only in the builder's mount namespace, so build commands see them but the image does
//! not contain them.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use crate::sys::mount::{self, Flags};
use crate::sys::path::Root;
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::fetch;
use crate::vagga::session;

/// A mount that lasts for the rest of a build. It is recorded so that it can be repeated when the root
/// filesystem is remounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mounted {
    /// The mount point inside the root filesystem.
    pub at: PathBuf,
    /// The directory that is mounted.
    pub source: MountSource,
}

/// The source of a mount that a build step creates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountSource {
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
pub(super) fn attach(root: &Root, project: &Path) -> Result<(), Failure> {
    mount::make_private().at("make the mounts private below", "/")?;
    bind(root, project, Path::new("/work"), false)?;
    run_directory(root, "/run")
}

/// Mounts `work` and `run` in the staging directory `stage`, for use by `attach_staged`. This is done once
/// for a build whose root filesystem is remounted between steps.
///
/// The staging directory must not be visible in the project before this call.
pub(super) fn stage(stage: &Root, project: &Path) -> Result<(), Failure> {
    mount::make_private().at("make the mounts private below", "/")?;
    bind(stage, project, Path::new("work"), false)?;
    run_directory(stage, "run")
}

/// Bind-mounts `work` and `run` from the staging directory into `root`.
pub(super) fn attach_staged(root: &Root, stage: &Root) -> Result<(), Failure> {
    for name in ["work", "run"] {
        let source = stage.open_dir(name).at("open", name)?;
        mount::bind(source.as_fd(), root, name, true, Flags::empty()).at("mount", name)?;
    }
    Ok(())
}

fn run_directory(root: &Root, at: &str) -> Result<(), Failure> {
    mount::tmpfs(root, at, None, 0o755, None, None).at("mount a tmpfs at", at)?;
    let shm = Path::new(at).join("shm");
    root.mkdir(&shm, 0o1777)
        .and_then(|()| root.chmod(&shm, 0o1777))
        .at("create directory", "/run/shm")
}

/// Copies the host's CA certificates to the build's `/run`, and returns their path. They never become part of
/// the image. `/run` is used because steps that lack the commands' `/dev` can read it too.
pub(super) fn add_certificates(root: &Root) -> Result<Option<&'static str>, Failure> {
    let Some(bundle) = fetch::ca_bundle() else {
        return Ok(None);
    };
    let data = fs::read(&bundle).at("read the host's CA certificates from", &bundle)?;
    root.mkdir("/run/vagga", 0o755)
        .and_then(|()| root.create(CERTIFICATES, 0o644))
        .and_then(|mut file| file.write_all(&data))
        .at("write", CERTIFICATES)?;
    Ok(Some(CERTIFICATES))
}

/// Path of the host's CA certificates inside the container.
const CERTIFICATES: &str = "/run/vagga/ca-certificates.crt";

/// Returns replacements for the environment variables that point to the certificates in `/run`, for commands
/// that run without vagga's `/run`.
pub(super) fn certificates_alone(environ: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let ours = environ.iter().filter(|(_, value)| *value == CERTIFICATES);
    ours.map(|(name, _)| (name.clone(), session::CERTIFICATES.to_string()))
        .collect()
}

/// Recursively bind-mounts a host directory at `mount_point` in `root`.
pub(super) fn bind(root: &Root, host: &Path, at: &Path, read_only: bool) -> Result<(), Failure> {
    let source = fs::File::open(host).at("open", host)?;
    let flags = if read_only {
        Flags::READ_ONLY
    } else {
        Flags::empty()
    };
    mount::bind(source.as_fd(), root, at, true, flags)
        .map_err(|e| Failure::io(&format!("mount {host:?} at"), at, &e))
}

/// Hides a directory in `root` by mounting an empty tmpfs over it.
pub(super) fn hide(root: &Root, at: &Path) -> Result<(), Failure> {
    mount::tmpfs(root, at, None, 0o755, None, None).at("mount a tmpfs at", at)
}

/// Unmounts the tmpfs that `hide` mounted.
pub(super) fn show(root: &Root, at: &Path) -> Result<(), Failure> {
    mount::umount(root, at).at("unmount", at)
}

/// Bind-mounts a directory of `image` read-only at `mount_point` in `root`.
pub(super) fn bind_image(root: &Root, image: &Root, source: &Path, at: &Path) -> Result<(), Failure> {
    let fd = image.open_dir(source).at("open", source)?;
    mount::bind(fd.as_fd(), root, at, true, Flags::READ_ONLY)
        .map_err(|e| Failure::io(&format!("mount {source:?} at"), at, &e))
}

/// Unmounts the recorded mounts in reverse order, followed by `/work` and `/run`.
pub(super) fn detach(root: &Root, mounted: &[Mounted]) -> Result<(), Failure> {
    let standard = ["/work", "/run"].map(Path::new);
    for at in mounted
        .iter()
        .rev()
        .map(|mounted| mounted.at.as_path())
        .chain(standard)
    {
        mount::umount(root, at).at("unmount", at)?;
    }
    Ok(())
}
