//! Brings the images of project commands up to date, except where a service could not see the change.
//! Every command that starts a Compose service does this, so the checks of `compose_consent` run here too.

use vagga_base::failure::VaggaError;
use vagga_base::options::ContainerRebuildPolicy;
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
    compose_consent::check_services(project, tasks)?;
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
    compose_consent::check_health_conditions(project, storage, tasks)
}
