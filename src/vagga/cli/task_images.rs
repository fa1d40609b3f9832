//! Brings the images of project commands up to date, except where a service could not see the change.
//! Every command that starts a Compose service does this, so the checks of `compose_consent` run here too.

use std::collections::BTreeSet;

use vagga_base::failure::VaggaError;
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::config::{ProjectCommandConfig, VaggaProject};
use vagga_project::images::build::dockerfile::downloads;
use vagga_project::images::build::mounted_sources::{ServiceInputsCache, report_skipped_rebuilds};
use vagga_project::storage::ProjectStorage;
use vagga_run::ImagePullPolicy;
use vagga_run::keep_running::group_config;
use vagga_run::planning::volumes::DefaultMountConvention;
use vagga_run::setup::service_record::ServiceRecord;
use vagga_run::setup::service_root;

use super::commands::build::pull_image;
use super::compose_consent;
use super::prerequisites::{self, ProjectCommandInvocation};
use super::run::ensure_containers;

/// Implements `--pull`.
fn pull(
    project: &VaggaProject,
    storage: &ProjectStorage,
    task: &ProjectCommandInvocation,
    mode: ContainerRebuildPolicy,
) -> Result<(), VaggaError> {
    let policy = task.arguments.up.pull.unwrap_or_default();
    if policy == ImagePullPolicy::Missing {
        return Ok(());
    }
    let services = prerequisites::selected_services(group_config(project, &task.name)?, &task.arguments);
    let containers = BTreeSet::from_iter(services.iter().map(|(_, service)| service.container.clone()));
    let images = Vec::from_iter(
        containers
            .into_iter()
            .filter(|name| project.is_ready_made_image(name)),
    );
    if policy == ImagePullPolicy::Never {
        return ensure_containers(project, storage, &images, ContainerRebuildPolicy::NoBuild)
            .map_err(|failure| failure.with_hint("run `vagga pull`, or omit `--pull never`"));
    }
    images
        .iter()
        .try_for_each(|name| pull_image(project, storage, name, mode))
}

pub fn ensure(
    project: &VaggaProject,
    storage: &ProjectStorage,
    tasks: &[ProjectCommandInvocation],
    mode: ContainerRebuildPolicy,
) -> Result<(), VaggaError> {
    compose_consent::check_services(project, tasks)?;
    let checks_versions = project.settings.version_check
        && matches!(
            mode,
            ContainerRebuildPolicy::Normal | ContainerRebuildPolicy::NoImageDownload
        );
    let (mut containers, mut unrecorded) = (Vec::new(), Vec::new());
    let mut built = Vec::new();
    let (mut before_build, mut after_build) = (ServiceInputsCache::default(), ServiceInputsCache::default());
    for task in tasks {
        pull(project, storage, task, mode)?;
        let group = match project.config.commands.get(&task.name) {
            Some(ProjectCommandConfig::Supervise(group)) if group.keeps_running() && checks_versions => group,
            _ => {
                containers.extend(prerequisites::containers(&project.config, task)?);
                continue;
            }
        };
        for (name, service) in prerequisites::selected_services(group, &task.arguments) {
            let up = &task.arguments.up;
            if project.is_compose_group(&task.name) {
                let exists = || {
                    ServiceRecord::find(project, storage, name).is_some()
                        && storage.current_image(&service.container).is_some()
                };
                if up.build {
                    built.push((name, &service.container));
                } else if up.no_recreate && exists() {
                    continue;
                }
            }
            let follows_compose = DefaultMountConvention::of(service).hides_project();
            let inputs = follows_compose
                .then(|| before_build.read(project, storage, group, service))
                .flatten();
            containers.extend(prerequisites::mounted_containers(&project.config, service).cloned());
            if up.build && !containers.contains(&service.container) {
                downloads::refresh(project, storage, &service.container, mode)?;
            }
            if up.build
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
    for (service, container) in built {
        service_root::mark_outdated(project, storage, service, container);
    }
    report_skipped_rebuilds(storage, unrecorded.iter().map(|(.., inputs)| inputs), &containers);
    for (group, service, before) in unrecorded {
        // The image may lack an edit that was made during its build.
        if containers.contains(&service.container)
            && after_build.read(project, storage, group, service).as_ref() == Some(&before)
            && let Err(e) = before.record(storage)
        {
            log::info!(
                "cannot record the inputs of container {:?}: {e}",
                service.container
            );
        }
    }
    compose_consent::check_health_conditions(project, storage, tasks)
}
