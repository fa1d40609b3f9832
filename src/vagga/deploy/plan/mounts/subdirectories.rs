//! Keeps data, such as uploads, in subdirectories of a mounted project directory.
//!
//! Each service that mounts the directory gets the volume, also if the directory itself is omitted. If another service
//! mounts the subdirectory itself, the key applies only to that mount. To share the volume, the user then names the
//! subdirectory by its path in the container.

use std::path::{Component, Path, PathBuf};

use vagga_project::config::VaggaVolumeConfig;
use vagga_run::planning::volumes::PROJECT_MOUNT_POINT;

use super::binds::{BindMount, BindSource};
use super::questions::is_same_key;
use super::service::MountedService;
use crate::deploy_file::MountPurpose;
use crate::plan::problems::DeploymentProblems;
use crate::plan::production::DeploymentContext;

/// Returns `path` relative to `parent`, if it is strictly below it.
pub fn subdirectory(path: &Path, parent: &Path) -> Option<PathBuf> {
    let relative = path.strip_prefix(".").unwrap_or(path).strip_prefix(parent).ok()?;
    let is_below = relative.file_name().is_some()
        && relative
            .components()
            .all(|part| matches!(part, Component::Normal(_)));
    is_below.then(|| relative.components().collect())
}

/// Adds a bind mount for each `data` entry of `mounts` that is below a mount's source or mount point.
///
/// An entry that names a mount keeps that meaning. Otherwise a service that mounts the whole project would get the
/// volumes of all others.
pub fn add_mounts(
    context: &DeploymentContext,
    services: &mut [MountedService],
    problems: &mut DeploymentProblems,
) {
    let known = Vec::from_iter(services.iter().flat_map(MountedService::mount_keys));
    for (key, purpose) in &context.file.config.mounts {
        if *purpose != MountPurpose::data || known.iter().any(|other| is_same_key(key, other)) {
            continue;
        }
        // The name of a volume must not be taken for a directory of the project.
        if services.iter().any(|service| service.has_named_volume(key)) {
            continue;
        }
        for service in services.iter_mut() {
            let added = Vec::from_iter(
                service
                    .binds
                    .iter()
                    .filter_map(|parent| inner_mount(context, service, parent, key, problems)),
            );
            service.binds.extend(added);
        }
    }
}

fn inner_mount(
    context: &DeploymentContext,
    service: &MountedService,
    parent: &BindMount,
    key: &str,
    problems: &mut DeploymentProblems,
) -> Option<BindMount> {
    let parent_source = parent.source.project_path()?;
    let relative = subdirectory(Path::new(key), parent_source)
        .or_else(|| subdirectory(Path::new(key), &parent.point))?;
    let point = parent.point.join(&relative);
    if service.is_hidden(parent, &point) {
        return None;
    }
    let source = parent_source.join(relative);
    let mut written = context.deployed.written_files.values().flatten();
    let is_known = service.deployed_volume(&point).is_some()
        || service.image_entry(&point).is_some()
        || context.checkout.exists(&source)
        || written.any(|file| Path::new(file).starts_with(&point));
    if !is_known && !service.process.is_copy() && !context.checkout.git().is_ignored(&source.join("any-file"))
    {
        problems.ask_to_accept(
            context.file,
            [format!("new-directory:{key}")],
            format!("{key} is neither in the project nor in the image."),
            format!("Check its spelling under `mounts` in {}.", context.file.name),
        );
    }
    Some(BindMount {
        point,
        source: BindSource::Project(source),
        is_writable: parent.is_writable,
        subdirectory_key: Some(key.into()),
    })
}

/// Returns the added mounts of `service` as the project would declare them, for the checks of secret and edited files.
pub fn volumes(service: &MountedService) -> Vec<(PathBuf, VaggaVolumeConfig)> {
    let volume = |bind: &BindMount| {
        let source = Path::new(PROJECT_MOUNT_POINT).join(bind.source.project_path()?);
        let kind = if bind.is_writable {
            VaggaVolumeConfig::BindRW
        } else {
            VaggaVolumeConfig::BindRO
        };
        Some((bind.point.clone(), kind(source)))
    };
    let added = service
        .binds
        .iter()
        .filter(|bind| bind.subdirectory_key.is_some());
    added.filter_map(volume).collect()
}
