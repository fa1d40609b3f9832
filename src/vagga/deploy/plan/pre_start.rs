//! Runs the `pre_start` steps of a service as jobs, and stops where a job differs from a step under Compose.

use std::collections::BTreeSet;

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use crate::deploy_file::ApplicationDeployConfig;

/// Deploys each step only with its service, unless `instances` names the step.
pub fn follow_services(processes: &mut [PlannedReleaseProcess], config: &ApplicationDeployConfig) {
    let deployed = processes.iter().filter(|process| process.release.instances > 0);
    let deployed = BTreeSet::from_iter(deployed.map(|process| process.name.clone()));
    for step in processes
        .iter_mut()
        .filter(|process| !config.instances.contains_key(&process.name))
    {
        if let (Some(service), Some(_)) = (step.prepared_service(), &step.compose) {
            step.release.instances = deployed.contains(&service).into();
        }
    }
}

/// The mounts and the data stores must already be assigned.
pub fn check(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    for step in processes.iter().filter(|process| !process.is_copy()) {
        let name = step.prepared_service();
        if let Some(service) = processes.iter().find(|other| Some(&other.name) == name.as_ref()) {
            check_data_store(step, service, context, problems);
            let mut earlier = processes
                .iter()
                .filter(|other| step.release.after.contains(&other.name));
            if earlier.all(|other| other.prepared_service() != name) {
                check_new_volumes(step, service, context, problems);
            }
        }
    }
}

/// The previous release serves during a job, whereas Compose stops the service before its steps.
fn check_data_store(
    step: &PlannedReleaseProcess,
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let name = &service.name;
    if service
        .record
        .data_store
        .as_ref()
        .is_some_and(|store| store.value)
    {
        problems.ask_to_accept_loss(
            context.file,
            [format!("concurrent-step:{name}")],
            format!(
                "{}: in later releases, this step would run while the previous {name} is still writing to its volumes.",
                step.location()
            ),
            "If the step needs the service to be stopped, move its command into the service's `entrypoint`.",
        );
    }
}

/// lithos fills a new volume from the image of the first container that mounts it.
fn check_new_volumes(
    step: &PlannedReleaseProcess,
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let (name, container) = (&service.name, &service.info.container);
    let Some(image) = context
        .images
        .get(container)
        .filter(|_| *container != step.info.container)
    else {
        return;
    };
    let running = context.deployed.processes.get(name);
    for (point, volume) in &service.record.volumes {
        let exists = running.is_some_and(|old| old.volumes.values().any(|old| *old == volume.value.name));
        if !exists && image.files.has_files_in(point) {
            let point = point.display();
            problems.ask_to_accept_loss(
                context.file,
                [format!("empty-volume:{}={point}", step.name)],
                format!(
                    "{}: this step has another image, so the new volume at {point} would lack the files of {name}'s image.",
                    step.location()
                ),
                "Remove `image` from the step, or put a step without it first.",
            );
        }
    }
}
