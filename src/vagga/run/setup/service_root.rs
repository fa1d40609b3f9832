//! Keeps the writable root file system of a Compose service until the service is removed or recreated.
//!
//! Its directory is `.service-roots/[PROJECT@]SERVICE.root`, and the supervisor locks it. The file `identity` names
//! the image and the settings for which the files are valid. A directory without that file is discarded, and the
//! holder of the lock deletes it.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use common::config::document::read_inside;
use sys::fs::{lock, FileLock};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::config::{ContainerCommandConfig, VaggaProject};
use vagga_project::storage::{ContainerImage, ProjectStorage};

use super::storage_path::ConfinedStoragePath;
use super::transient::{remove, TransientRootfs};
use crate::planning::conflicts::runtime_settings_hash;

const ROOTS_DIR: &str = ".service-roots";
const NAME_SUFFIX: &str = ".root";
pub(super) const IDENTITY_FILE: &str = "identity";

/// Returns the root file system of `service`, with its earlier files if the image and the settings are unchanged.
pub fn open(
    project: &VaggaProject,
    storage: &ProjectStorage,
    service: &str,
    info: &ContainerCommandConfig,
    image: &ContainerImage,
) -> Result<TransientRootfs, VaggaError> {
    let roots = roots_dir(project, storage);
    storage.create_dir(&roots.full_path())?;
    let name = PathBuf::from(storage.stack.link_name(service) + NAME_SUFFIX);
    let identity = identity(project, info, image).with_path("read", &image.dir)?;
    let held =
        claim(&roots, &name, service, &identity).with_path("prepare", roots.join(&name).full_path())?;
    if held.is_none() {
        log::warn!("another process uses the files of {service}; this instance gets temporary ones");
        return TransientRootfs::create(&project.root, storage, image);
    }
    let image = ConfinedStoragePath::new(&project.root, storage, &image.root());
    TransientRootfs::in_dir(roots, name, image, held)
}

/// Discards the files of the selected services in the project's stack. A running service keeps its files until it
/// is recreated or its group exits.
pub fn discard(project: &VaggaProject, is_selected: &dyn Fn(&str) -> bool) -> Result<(), VaggaError> {
    let storage = ProjectStorage::open(project)?;
    let roots = roots_dir(project, &storage);
    let entries = match roots.open().and_then(|dir| dir.read_dir("/")) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        result => result.with_path("read", roots.full_path())?,
    };
    for entry in entries {
        let Some(stem) = entry
            .name
            .to_str()
            .and_then(|name| name.strip_suffix(NAME_SUFFIX))
        else {
            continue;
        };
        let service = stem.split_once('@').map_or(stem, |(_, service)| service);
        if storage.stack.link_name(service) == stem && is_selected(service) {
            let dir = roots.join(&entry.name);
            invalidate(&dir).with_path("discard", dir.full_path())?;
            if let Ok(Some(_held)) = lock(&dir.full_path(), true, false) {
                remove(&roots, Path::new(&entry.name));
            }
        }
    }
    Ok(())
}

pub(super) fn invalidate(dir: &ConfinedStoragePath) -> io::Result<()> {
    match dir.open().and_then(|dir| dir.unlink(IDENTITY_FILE)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn roots_dir(project: &VaggaProject, storage: &ProjectStorage) -> ConfinedStoragePath {
    ConfinedStoragePath::new(&project.root, storage, &storage.base.join(ROOTS_DIR))
}

fn identity(
    project: &VaggaProject,
    info: &ContainerCommandConfig,
    image: &ContainerImage,
) -> io::Result<String> {
    let mut info = info.clone();
    // A service's address depends on the other services of the Compose file.
    if let Some(network) = &mut info.network {
        let ip = std::mem::take(&mut network.ip);
        network.hosts.retain(|_, address| *address != ip);
    }
    let settings = runtime_settings_hash(&project.config, &info);
    let version = image.dir.extension().unwrap_or_default().to_string_lossy();
    // A forced rebuild keeps the version, and a file system can reuse the inode of a deleted image.
    let metadata = image.dir.metadata()?;
    let created = metadata
        .created()
        .ok()
        .and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    let created = created.unwrap_or_default().as_nanos();
    Ok(format!("{version} {} {created} {settings}\n", metadata.ino()))
}

/// Locks the directory `name`, and empties it unless it has `identity`. Returns `None` if it is in use.
fn claim(
    roots: &ConfinedStoragePath,
    name: &Path,
    service: &str,
    identity: &str,
) -> io::Result<Option<FileLock>> {
    roots.open()?.mkdir_all(name, 0o755)?;
    let dir = roots.join(name);
    let path = dir.full_path();
    let Some(held) = lock(&path, true, false)? else {
        return Ok(None);
    };
    match read_inside(&path, &path.join(IDENTITY_FILE)) {
        Ok(stored) if stored == identity.as_bytes() => return Ok(Some(held)),
        Ok(_) => common::report!(
            "vagga: recreating {service}, because its image or settings have changed; its files outside volumes are discarded"
        ),
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        Err(e) => return Err(e),
    }
    invalidate(&dir)?;
    let root = dir.open()?;
    for entry in root.read_dir("/")? {
        remove(&dir, Path::new(&entry.name));
    }
    if !root.read_dir("/")?.is_empty() {
        return Err(io::Error::from_raw_os_error(libc::ENOTEMPTY));
    }
    root.create_new(IDENTITY_FILE, 0o644)?
        .write_all(identity.as_bytes())?;
    Ok(Some(held))
}
