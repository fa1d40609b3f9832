//! Brings the images of project commands up to date, except where a service could not see the change. Every
//! command that starts a Compose service comes here, so this module also checks that it can run as declared.

use std::collections::BTreeSet;

use vagga_base::failure::VaggaError;
use vagga_base::options::ContainerRebuildPolicy;
use vagga_compose::model::watch::WATCH_KEY;
use vagga_project::config::{ProjectCommandConfig, VaggaProject};
use vagga_project::images::build::dockerfile::downloads;
use vagga_project::images::build::mounted_sources::{report_skipped_rebuilds, ServiceInputs};
use vagga_project::storage::ProjectStorage;
use vagga_run::planning::volumes::DefaultMountConvention;

use super::compose_consent;
use super::prerequisites::{self, ProjectCommandInvocation};
use super::run::ensure_containers;

pub fn ensure(
    project: &VaggaProject,
    storage: &ProjectStorage,
    tasks: &[ProjectCommandInvocation],
    mode: ContainerRebuildPolicy,
) -> Result<(), VaggaError> {
    let stacks = Vec::from_iter(
        tasks
            .iter()
            .filter_map(|task| Some((task, compose_services(project, task)?))),
    );
    for (task, services) in &stacks {
        let mut names = services.clone();
        names.extend(compose_consent::left_out_services(project, services));
        compose_consent::check_services(project, &names, |key| key != WATCH_KEY || task.arguments.up.watch)?;
    }
    ensure_images(project, storage, tasks, mode)?;
    for (task, services) in &stacks {
        for name in services {
            compose_consent::check_awaited_health(project, storage, (&task.name, name), |other| {
                services.contains(other)
            })?;
        }
    }
    Ok(())
}

/// Returns the Compose services that `task` starts, or `None` for another command.
fn compose_services<'a>(
    project: &'a VaggaProject,
    task: &ProjectCommandInvocation,
) -> Option<BTreeSet<&'a str>> {
    let command = project
        .config
        .commands
        .get(&task.name)
        .filter(|_| project.is_compose_group(&task.name));
    let ProjectCommandConfig::Supervise(group) = command? else {
        return None;
    };
    let names = prerequisites::selected_services(group, &task.arguments)
        .into_iter()
        .map(|(name, _)| name);
    // A one-off command can use a service without replicas.
    let is_started =
        |name: &&str| !project.has_no_replicas(&task.name, name) || task.arguments.only == [*name];
    Some(names.filter(is_started).collect())
}

fn ensure_images(
    project: &VaggaProject,
    storage: &ProjectStorage,
    tasks: &[ProjectCommandInvocation],
    mode: ContainerRebuildPolicy,
) -> Result<(), VaggaError> {
    let checks_versions = project.settings.version_check
        && matches!(
            mode,
            ContainerRebuildPolicy::Normal | ContainerRebuildPolicy::NoImageDownload
        );
    let (mut containers, mut unrecorded) = (Vec::new(), Vec::new());
    for task in tasks {
        let group = match project.config.commands.get(&task.name) {
            Some(ProjectCommandConfig::Supervise(group)) if group.keeps_running() && checks_versions => group,
            _ => {
                containers.extend(prerequisites::containers(&project.config, task)?);
                continue;
            }
        };
        for (_, service) in prerequisites::selected_services(group, &task.arguments) {
            let follows_compose = DefaultMountConvention::of(service).hides_project();
            let inputs = follows_compose
                .then(|| ServiceInputs::read(project, storage, group, service))
                .flatten();
            containers.extend(prerequisites::mounted_containers(&project.config, service).cloned());
            if task.arguments.up.build && !containers.contains(&service.container) {
                downloads::refresh(project, storage, &service.container, mode)?;
            }
            if task.arguments.up.build
                || !inputs
                    .as_ref()
                    .is_some_and(|inputs| inputs.match_current_image(storage))
            {
                containers.push(service.container.clone());
            }
            unrecorded.extend(inputs.map(|inputs| (group, service, inputs)));
        }
    }
    containers
        .iter()
        .try_for_each(|name| super::names::check_container(&project.config, name).map(drop))?;
    ensure_containers(project, storage, &containers, mode)?;
    report_skipped_rebuilds(storage, unrecorded.iter().map(|(.., inputs)| inputs), &containers);
    for (group, service, before) in unrecorded {
        // The image may lack an edit that was made during its build.
        if containers.contains(&service.container)
            && ServiceInputs::read(project, storage, group, service).as_ref() == Some(&before)
        {
            if let Err(e) = before.record(storage) {
                log::info!(
                    "cannot record the inputs of container {:?}: {e}",
                    service.container
                );
            }
        }
    }
    Ok(())
}
