//! Decides what each mount of a service is in production: a volume, files of the release, or temporary space.

mod binds;
pub mod checkouts;
mod image_dirs;
mod outdated;
mod questions;
pub mod replaced_volumes;
pub mod running;
mod secret_files;
mod service;
mod subdirectories;
mod untracked;
mod written;

use super::record::{MountedVolume, Origin};
use common::application::process::MountKinds;
use common::service::RootfsWriteMode;
use std::collections::BTreeMap;
use std::path::PathBuf;

use self::binds::BindPlanner;
pub use self::binds::{BindSource, PROJECT_VOLUME_PREFIX, project_source};
use self::questions::MountQuestions;
use self::service::MountedService;
use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use crate::lithos::release_mounts::ReleaseMount;
use crate::plan::project_files;
use vagga_base::failure::VaggaError;
use vagga_project::config::{VaggaProject, VaggaVolumeConfig};
use vagga_run::planning::volumes::PROJECT_MOUNT_POINT;

/// Sets the mounts of each process, and the volumes in its record. Returns the kinds of the other mounts.
pub fn assign(
    project: &VaggaProject,
    context: &DeploymentContext,
    processes: &mut [PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) -> Result<MountKinds, VaggaError> {
    add_project_dir(context, processes)?;
    let mut questions = MountQuestions::default();
    let services = processes
        .iter()
        .map(|process| MountedService::read(project, context, process, &mut questions, problems));
    let mut services = services.collect::<Result<Vec<_>, _>>()?;
    subdirectories::add_mounts(context, &mut services, problems);
    image_dirs::add_volumes(context, &mut services);
    let binds = BindPlanner::new(project, context, &services, &mut questions, problems);
    let mut planned = Vec::new();
    for service in &services {
        let mut mounts = service.plan(&binds, &mut questions);
        replaced_volumes::apply_names(context, &mut mounts);
        let origins = BTreeMap::from_iter(mounts.iter().map(|(point, mount)| {
            (
                point.clone(),
                service.volume_origin(point, mount.checkout().is_some()),
            )
        }));
        let protection = written::protection(context, service, &mounts);
        if let Some(protection) = &protection {
            written::check(context, service, &services, &mounts, protection, problems);
        }
        planned.push((mounts, origins, subdirectories::volumes(service), protection));
    }
    let kinds = std::mem::take(&mut questions.kinds);
    questions.report(context, &services, problems);
    for (process, (mounts, origins, added_volumes, protection)) in processes.iter_mut().zip(planned) {
        process.mounts = mounts;
        process.record.file_protection = protection;
        process.info.volumes.extend(added_volumes);
        apply_snapshots(process);
        secret_files::add(process, context);
        record_volumes(process, origins);
    }
    secret_files::check(processes, context, problems);
    untracked::check(context, processes, problems);
    image_dirs::check_new_volumes(context, processes, problems);
    outdated::check_volumes(context, processes, problems);
    replaced_volumes::ask(context, processes, problems);
    outdated::report_secret_files(context);
    Ok(kinds)
}

/// Copies the project to `/work` in the images that need it there.
fn add_project_dir(
    context: &DeploymentContext,
    processes: &mut [PlannedReleaseProcess],
) -> Result<(), VaggaError> {
    let users = Vec::from_iter(processes.iter().filter(|process| !process.is_from_compose()));
    let containers = Vec::from_iter(
        context
            .images
            .keys()
            .filter(|name| context.files.is_needed_by(name, &users)),
    );
    if let Some(container) = containers.first() {
        context.files.require_repository(container, context.file)?;
    }
    for process in processes
        .iter_mut()
        .filter(|process| containers.contains(&&process.info.container))
    {
        process.merged_dirs.insert(PROJECT_MOUNT_POINT.into(), "".into());
        project_files::add_writable_dirs(process, &context.file.config.writable);
    }
    Ok(())
}

/// Implements each `!Snapshot` by making the file system below it writable.
fn apply_snapshots(process: &mut PlannedReleaseProcess) {
    let mounts = &mut process.mounts;
    for (point, volume) in &process.info.volumes {
        if matches!(volume, VaggaVolumeConfig::Snapshot(snapshot) if snapshot.container.is_none()) {
            mounts.remove(point);
            process.info.write_mode = RootfsWriteMode::transient_hard_link_copy;
            let enclosing = mounts
                .iter_mut()
                .rev()
                .find(|(above, _)| point.starts_with(above));
            if let Some((_, ReleaseMount::ProjectFiles { is_writable, .. })) = enclosing {
                *is_writable = true;
            }
        }
    }
}

fn record_volumes(process: &mut PlannedReleaseProcess, origins: BTreeMap<PathBuf, Origin>) {
    for (point, origin) in origins {
        if let Some(ReleaseMount::Volume(volume)) = process.mounts.get(&point) {
            let volume = MountedVolume {
                name: volume.path.clone(),
                is_read_only: volume.is_read_only,
            };
            process.record.volumes.insert(point, origin.of(volume));
        }
    }
}

/// Names the volumes that the running release lacks.
pub fn report(context: &DeploymentContext, processes: &[PlannedReleaseProcess]) {
    for process in processes
        .iter()
        .filter(|process| !process.is_on_demand() && process.name == process.settings_name())
    {
        let previous = context.deployed.processes.get(&process.name);
        for (point, volume) in &process.release.volumes {
            if previous.and_then(|previous| previous.volumes.get(point)) != Some(volume) {
                context.notes.info(format!(
                    "{}: {point} is stored in the volume {volume}",
                    process.name
                ));
            }
        }
    }
}
