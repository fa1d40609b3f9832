//! Decides which services are data stores. A rollback keeps their image, because it may have upgraded their files.

use common::application::process::ReleaseProcessKind;
use vagga_base::failure::VaggaError;
use vagga_project::config::{ProjectConfig, SetupStep};

use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::record::{Decision, Origin};
use crate::known_programs::{data_stores, postgres};

/// Sets the decision in the record of each service with a volume. The mounts must be final.
pub fn assign(
    processes: &mut [PlannedReleaseProcess],
    config: &ProjectConfig,
    context: &DeploymentContext,
) -> Result<(), VaggaError> {
    let has_volume =
        |process: &PlannedReleaseProcess| process.is_service() && !process.record.volumes.is_empty();
    let names = Vec::from_iter(
        processes
            .iter()
            .filter(|process| has_volume(process))
            .map(|service| &*service.name),
    );
    for name in context.file.config.data_stores.keys() {
        context
            .file
            .check_name(&["data-stores", name], "service with a volume", name, &names)?;
    }
    for index in 0..processes.len() {
        if has_volume(&processes[index]) {
            processes[index].record.data_store = Some(decide(&processes[index], processes, config, context));
        }
    }
    Ok(())
}

fn decide(
    service: &PlannedReleaseProcess,
    all: &[PlannedReleaseProcess],
    config: &ProjectConfig,
    context: &DeploymentContext,
) -> Decision<bool> {
    let is_public =
        |process: &PlannedReleaseProcess| process.release.is_web || context.is_named_as_public(&process.name);
    let mut written = service.record.volumes.iter().filter(|(point, volume)| {
        !volume.value.is_read_only && service.checkouts().all(|(checkout, _)| checkout != *point)
    });
    let mut public = all.iter().filter(|process| is_public(process));
    if let Some(is_data_store) = context.file.config.data_stores.get(&service.name) {
        Origin::Declared("`data-stores`").of(*is_data_store)
    } else if service.release.is_replicated {
        Origin::Declared("`replicated`").of(true)
    } else if !service.record.writes_volume() {
        Origin::Inferred("it writes to no volume").of(false)
    } else if is_public(service) {
        Origin::Inferred("it is public").of(false)
    } else if service.is_known_database() || postgres::is_server(&service.info) {
        Origin::Inferred("it runs a known database").of(true)
    } else if written.clone().next().is_none() {
        Origin::Inferred("it writes only to a checkout").of(false)
    } else if written.any(|(point, _)| data_stores::is_data_dir(point)) {
        Origin::Inferred("it writes to the directory of a known database").of(true)
    } else if runs_own_code(service, all, config) {
        Origin::Inferred("it runs the project's code").of(false)
    } else if public.any(|other| shares_image_or_volume(service, other)) {
        Origin::Inferred("it shares its image or a volume with a public service").of(false)
    } else {
        Origin::Inferred("another project's program writes to its volume").of(true)
    }
}

fn runs_own_code(
    service: &PlannedReleaseProcess,
    all: &[PlannedReleaseProcess],
    config: &ProjectConfig,
) -> bool {
    let is_built = match service.declared() {
        Some(declared) => declared.build.is_some(),
        None => {
            let mut steps = config
                .containers
                .get(&service.info.container)
                .into_iter()
                .flat_map(|container| &container.setup);
            steps.any(|step| {
                matches!(
                    step,
                    SetupStep::Copy(_) | SetupStep::Dockerfile(_) | SetupStep::Instruction(_)
                )
            })
        }
    };
    let starts_in_code = service.mounts.iter().any(|(point, mount)| {
        let mut dirs = service.info.work_dir.iter();
        mount.code_source().is_some() && dirs.any(|dir| dir.starts_with(point))
    });
    // A team that pushes its image to a registry still runs its migrations with it.
    let runs_jobs = all.iter().any(|job| {
        job.release.kind == ReleaseProcessKind::Job && job.is_copy() && job.original_name == service.name
    });
    let shares_checkout = service.checkouts().any(|(_, own)| {
        let others = all.iter().filter(|other| other.original_name != service.name);
        others
            .flat_map(PlannedReleaseProcess::checkouts)
            .any(|(_, other)| other.volume == own.volume)
    });
    is_built || starts_in_code || shares_checkout || runs_jobs || !service.merged_dirs.is_empty()
}

fn shares_image_or_volume(first: &PlannedReleaseProcess, second: &PlannedReleaseProcess) -> bool {
    let images =
        [first, second].map(|service| service.declared().and_then(|declared| declared.image.as_ref()));
    let mut volumes = first.record.volumes.values();
    first.info.container == second.info.container
        || images[0].is_some() && images[0] == images[1]
        || volumes.any(|own| {
            second
                .record
                .volumes
                .values()
                .any(|other| other.value.name == own.value.name)
        })
}
