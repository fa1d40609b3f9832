//! Keeps data, such as uploads, in directories of an image that no mount covers.
//!
//! Each built service that has the directory gets its own volume, seeded from the image. If no built service has it,
//! the entry applies to the other services.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use common::service::RootfsWriteMode;
use sys::fs::FileKind;
use vagga_project::config::CommandScriptOrArgv;
use vagga_project::storage::ImageStartupConfig;
use vagga_run::planning::image_volumes;

use super::questions::is_same_key;
use super::service::MountedService;
use super::subdirectories::subdirectory;
use crate::deploy_file::MountPurpose;
use crate::lithos::release_mounts::ReleaseMount;
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::production::DeploymentContext;

/// Treats each `data` entry of `mounts` that names a directory of an image as a `VOLUME` of that image.
///
/// Services do not share such a directory in development, so each gets its own volume.
pub fn add_volumes(context: &DeploymentContext, services: &mut [MountedService]) {
    let known = Vec::from_iter(services.iter().flat_map(MountedService::mount_keys));
    let root = Path::new("/");
    for (key, purpose) in &context.file.config.mounts {
        let (MountPurpose::data, Some(relative)) = (purpose, subdirectory(Path::new(key), root)) else {
            continue;
        };
        let point = root.join(relative);
        let mut owners = BTreeSet::new();
        if !known.iter().any(|other| is_same_key(key, other)) {
            owners = services_with_dir(context, services, &point);
        }
        let startup = ImageStartupConfig {
            volumes: [point.clone()].into(),
            ..ImageStartupConfig::default()
        };
        for service in services.iter_mut() {
            let owner = service.process.volume_owner();
            // A change of the image or of another service must not detach the volume.
            let is_deployed = service.deployed_volume(&point) == Some(&owner.volume_name(&point));
            if is_deployed || owners.contains(&service.process.settings_name()) {
                let added = image_volumes::declared(owner, &startup, |path| service.image_entry(path));
                service.image_volumes.extend(added);
            }
        }
    }
}

/// Built services take precedence, because most registry images also have directories such as `/media` and `/srv`.
fn services_with_dir(
    context: &DeploymentContext,
    services: &[MountedService],
    dir: &Path,
) -> BTreeSet<String> {
    let mut found = Vec::from_iter(services.iter().filter(|service| {
        service.process.is_service()
            && matches!(service.process.info.run, CommandScriptOrArgv::Image(_))
            && service.image_entry(dir) == Some(FileKind::Dir)
            && !service.mount_points().any(|point| dir.starts_with(point))
    }));
    if found.iter().any(|service| is_built(context, service.process)) {
        found.retain(|service| is_built(context, service.process));
    }
    found.iter().map(|service| service.process.name.clone()).collect()
}

/// Returns whether the Compose project builds the image of `process`, possibly in another service.
fn is_built(context: &DeploymentContext, process: &PlannedReleaseProcess) -> bool {
    let Some(service) = process.declared() else {
        return false;
    };
    let mut all = context.compose.services.values();
    all.any(|other| other.build.is_some() && other.image == service.image)
}

/// Refuses a new volume that cannot start with the files of the running service.
pub fn check_new_volumes(
    context: &DeploymentContext,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let (deployed, file) = (context.deployed, context.file);
    for service in processes {
        let name = &service.name;
        let running = deployed.processes.get(name);
        let Some(running) = running.filter(|_| deployed.services_with_stranded_files.contains(name)) else {
            continue;
        };
        for (point, volume) in &service.record.volumes {
            if !may_have_written(context, service, point)
                || volume.value.is_read_only
                || running.volumes.keys().any(|old| point.starts_with(old))
            {
                continue;
            }
            let point = point.display();
            let problem = format!(
                "The new volume at {point} cannot start with the files that {name} has written there, because \
                 {name} runs outside the data node, or has not been restarted since the node's upgrade."
            );
            let fix = format!(
                "Save any such files with `vagga cp --on {} {name}:{point} DIR`, and copy them back after the release.",
                file.application
            );
            problems.ask_to_accept_loss(file, [format!("empty-volume:{name}={point}")], problem, fix);
        }
    }
}

/// Returns whether `service` could write to `point` before it had a volume there.
fn may_have_written(context: &DeploymentContext, service: &PlannedReleaseProcess, point: &Path) -> bool {
    let is_writable_code = |(above, mount): (&PathBuf, &ReleaseMount)| {
        point.starts_with(above)
            && matches!(
                mount,
                ReleaseMount::ProjectFiles {
                    is_writable: true,
                    ..
                }
            )
    };
    service.info.write_mode != RootfsWriteMode::read_only
        || context.deployed.changed_files.contains_key(&service.name)
        || service.mounts.iter().any(is_writable_code)
}
