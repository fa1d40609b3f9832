//! Keeps the writable root file system of a Compose service in its [record](super::service_record).

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use common::config::document::read_inside;
use sys::at;
use sys::fs::{FileLock, lock, replace};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::config::{ProjectCommandConfig, ServiceSpec, VaggaProject};
use vagga_project::storage::{ContainerImage, ProjectStorage};

use super::rebase;
use super::service_record::{
    COMPOSE_GROUP, IDENTITY_FILE, SETTINGS_FILE, ServiceRecord, dir_name, invalidate, records_dir,
};
use super::storage_path::ConfinedStoragePath;
use super::transient::{COPIED_MARKER, TransientRootfs, remove};
use crate::planning::settings_hash::SettingsHash;

/// Returns the root file system of `service`, with its earlier files if the settings are unchanged.
pub fn open(
    project: &VaggaProject,
    storage: &ProjectStorage,
    service: &str,
    image: &ContainerImage,
) -> Result<TransientRootfs, VaggaError> {
    let info = match project.config.commands.get(COMPOSE_GROUP) {
        Some(ProjectCommandConfig::Supervise(group)) => group.children.get(service),
        _ => None,
    };
    let info = info
        .ok_or_else(|| {
            VaggaError::new(format!(
                "internal error: {service} is not a Compose service; please report this bug"
            ))
        })?
        .info();
    let roots = records_dir(project, storage);
    storage.create_dir(&roots.full_path())?;
    let name = PathBuf::from(dir_name(storage, service));
    let image_identity = image_identity(image).with_path("read", &image.dir)?;
    let held = claim(&roots, &name, project, service, info, &image_identity)
        .with_path("prepare", roots.join(&name).full_path())?;
    if held.is_none() {
        log::warn!("another process uses the files of {service}; this instance gets temporary ones");
        return TransientRootfs::create(&project.root, storage, image);
    }
    let record = roots.join(&name);
    let recorded = record
        .open()
        .and_then(|dir| rebase::record_layers(&dir, storage, image));
    recorded.with_path("prepare", record.full_path())?;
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

/// Makes the next `up` recreate `service` if it was created from another image than the current one of `container`.
pub fn mark_outdated(project: &VaggaProject, storage: &ProjectStorage, service: &str, container: &str) {
    let current = storage
        .current_image(container)
        .and_then(|image| image_identity(&image).ok());
    if let Some((record, current)) = ServiceRecord::find(project, storage, service).zip(current) {
        let is_rebased = record.dir().is_ok_and(|dir| dir.exists(rebase::REBASED_MARKER));
        if is_rebased
            || record
                .identity()
                .is_ok_and(|identity| !identity.starts_with(&current))
        {
            record.update(|state| state.is_outdated = true);
        }
    }
}

/// Returns the settings with which `record` was created, if they are known to differ from `info`.
///
/// The record's hash proves a change only if today's code computes that hash from the recorded settings. Any other
/// record, such as one in another format, is adopted with its files.
pub(crate) fn replaced_settings(
    project: &VaggaProject,
    record: &ServiceRecord,
    info: &ServiceSpec,
) -> io::Result<Option<ServiceSpec>> {
    let identity = record.identity()?;
    let text = identity.split_whitespace().last().unwrap_or_default().into();
    let stored = SettingsHash { text };
    let has_recorded_hash = |settings: &ServiceSpec| stored.matches(&settings_hash(project, settings));
    let Some(mut recorded) = record.settings().filter(|_| !has_recorded_hash(info)) else {
        return Ok(None);
    };
    // The other services determine the name of the container.
    recorded.container.clone_from(&info.container);
    // Compose keeps a container if only its dependencies have changed.
    let with_old_dependencies = ServiceSpec {
        dependencies: recorded.dependencies.clone(),
        ..info.clone()
    };
    Ok((has_recorded_hash(&recorded) && !has_recorded_hash(&with_old_dependencies)).then_some(recorded))
}

fn settings_hash(project: &VaggaProject, info: &ServiceSpec) -> SettingsHash {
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

/// Locks the directory `name`, and empties it unless it has the same settings. Returns `None` if it is in use.
fn claim(
    roots: &ConfinedStoragePath,
    name: &Path,
    project: &VaggaProject,
    service: &str,
    info: &ServiceSpec,
    image_identity: &str,
) -> io::Result<Option<FileLock>> {
    let identity = format!("{image_identity}{}\n", settings_hash(project, info).text);
    roots.open()?.mkdir_all(name, 0o755)?;
    let dir = roots.join(name);
    let path = dir.full_path();
    let Some(held) = lock(&path, true, false)? else {
        return Ok(None);
    };
    let root = dir.open()?;
    let stored = match read_inside(&path, &path.join(IDENTITY_FILE)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => String::new(),
        result => String::from_utf8_lossy(&result?).into_owned(),
    };
    if stored == identity {
        return Ok(Some(held));
    }
    // The environment variables can contain passwords.
    let store_settings = || {
        root.create(SETTINGS_FILE, 0o600)?
            .write_all(&serde_json::to_vec(info)?)
    };
    let has_new_image = !stored.starts_with(image_identity);
    let has_same_settings = match ServiceRecord::open(service, dir.clone()) {
        Some(record) if !stored.is_empty() => replaced_settings(project, &record, info)?.is_none(),
        _ => false,
    };
    // In a copy of the image, the service's files cannot be told from those of the old image.
    if has_same_settings && !(has_new_image && root.exists(COPIED_MARKER)) {
        if has_new_image {
            rebase::begin(&root)?;
        }
        store_settings()?;
        let file = Path::new(&at::proc_fd_path(root.as_fd())).join(IDENTITY_FILE);
        replace(&file, identity.as_bytes(), 0o644)?;
        return Ok(Some(held));
    }
    if !stored.is_empty() {
        common::report!(
            "vagga: recreating {service}, because its image or settings have changed; its files outside volumes are discarded"
        );
    }
    invalidate(&dir)?;
    for entry in root.read_dir("/")? {
        remove(&dir, Path::new(&entry.name));
    }
    if !root.read_dir("/")?.is_empty() {
        return Err(io::Error::from_raw_os_error(libc::ENOTEMPTY));
    }
    store_settings()?;
    root.create_new(IDENTITY_FILE, 0o644)?
        .write_all(identity.as_bytes())?;
    Ok(Some(held))
}
