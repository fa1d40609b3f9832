//! Keeps the writable root file system of a Compose service in its [record](super::service_record).

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use common::config::document::read_inside;
use sys::at;
use sys::fs::{lock, replace, FileLock};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::config::{ContainerCommandConfig, VaggaProject};
use vagga_project::storage::{ContainerImage, ProjectStorage};

use super::service_record::{dir_name, invalidate, records_dir, ServiceRecord, IDENTITY_FILE};
use super::storage_path::ConfinedStoragePath;
use super::transient::{remove, TransientRootfs};
use crate::planning::settings_hash::SettingsHash;

/// Returns the root file system of `service`, with its earlier files if the image and the settings are unchanged.
pub fn open(
    project: &VaggaProject,
    storage: &ProjectStorage,
    service: &str,
    info: &ContainerCommandConfig,
    image: &ContainerImage,
) -> Result<TransientRootfs, VaggaError> {
    let roots = records_dir(project, storage);
    storage.create_dir(&roots.full_path())?;
    let name = PathBuf::from(dir_name(storage, service));
    let image_identity = image_identity(image).with_path("read", &image.dir)?;
    let held = claim(
        &roots,
        &name,
        service,
        &image_identity,
        &settings_hash(project, info),
    )
    .with_path("prepare", roots.join(&name).full_path())?;
    if held.is_none() {
        log::warn!("another process uses the files of {service}; this instance gets temporary ones");
        return TransientRootfs::create(&project.root, storage, image);
    }
    let image = ConfinedStoragePath::new(&project.root, storage, &image.root());
    TransientRootfs::in_dir(roots, name, image, held)
}

/// Returns the image below the files in `record`, or the current image if a build has replaced that one.
pub fn recorded_image(
    storage: &ProjectStorage,
    record: &ServiceRecord,
    container: &str,
) -> Result<ContainerImage, VaggaError> {
    let identity = record.identity().with_path("read", record.path.full_path())?;
    let version = identity.split(' ').next().filter(|text| !text.contains('/'));
    let image = ContainerImage {
        name: container.into(),
        dir: storage.image_dir(container, version.unwrap_or_default()),
    };
    match image_identity(&image) {
        Ok(current) if storage.is_image_dir(&image.dir) && identity.starts_with(&current) => Ok(image),
        _ => {
            let service = &record.service;
            let current = storage.current_image(container).ok_or_else(|| {
                VaggaError::new(format!(
                    "cannot open the files of {service}, because its image has been deleted"
                ))
                .with_hint(format!("run `vagga build {container}`"))
            })?;
            log::warn!(
                "{service} has a newer image, which provides the files that the service has not written"
            );
            Ok(current)
        }
    }
}

fn settings_hash(project: &VaggaProject, info: &ContainerCommandConfig) -> SettingsHash {
    let mut info = info.clone();
    // A service's address depends on the other services of the Compose file.
    if let Some(network) = &mut info.network {
        let ip = std::mem::take(&mut network.ip);
        network.hosts.retain(|_, address| *address != ip);
    }
    SettingsHash::of_runtime_settings(&project.config, &info)
}

fn image_identity(image: &ContainerImage) -> io::Result<String> {
    let version = image.dir.extension().unwrap_or_default().to_string_lossy();
    // A forced rebuild keeps the version, and a file system can reuse the inode of a deleted image.
    let metadata = image.dir.metadata()?;
    let created = metadata
        .created()
        .ok()
        .and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    let created = created.unwrap_or_default().as_nanos();
    Ok(format!("{version} {} {created} ", metadata.ino()))
}

/// Locks the directory `name`, and empties it unless it has the same image and settings. Returns `None` if it is in use.
fn claim(
    roots: &ConfinedStoragePath,
    name: &Path,
    service: &str,
    image_identity: &str,
    settings: &SettingsHash,
) -> io::Result<Option<FileLock>> {
    let identity_with = |settings: &str| format!("{image_identity}{settings}\n").into_bytes();
    let identity = identity_with(&settings.text);
    roots.open()?.mkdir_all(name, 0o755)?;
    let dir = roots.join(name);
    let path = dir.full_path();
    let Some(held) = lock(&path, true, false)? else {
        return Ok(None);
    };
    match read_inside(&path, &path.join(IDENTITY_FILE)) {
        Ok(stored) if stored == identity => return Ok(Some(held)),
        Ok(stored) if settings.earlier_text.as_deref().map(identity_with).as_ref() == Some(&stored) => {
            let root = dir.open()?;
            replace(&Path::new(&at::proc_fd_path(root.as_fd())).join(IDENTITY_FILE), &identity, 0o644)?;
            return Ok(Some(held));
        }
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
    root.create_new(IDENTITY_FILE, 0o644)?.write_all(&identity)?;
    Ok(Some(held))
}
