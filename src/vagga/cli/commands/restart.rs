//! The `vagga restart` command, which restarts running services.

use common::cli::{PositionalArg, PositionalArgArity};
use vagga_project::config::ProjectCommandConfig;
use vagga_project::storage::ProjectStorage;
use vagga_run::keep_running::group_config;
use vagga_run::planning::addresses;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::registry::RegisteredServiceGroup;
use vagga_run::supervision::control::ServiceGroupControlRequest;
use vagga_run::{dependents, shared_data, UserCommandArguments};

use super::{
    flag, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject,
};
use crate::prerequisites::{self, ProjectCommandInvocation};
use crate::table::RUNNING;
use crate::task_images;

const NO_DEPS: VaggaCliOptionSpec = flag(&["--no-deps"], "Do not restart dependent services");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "restart",
    "Restart running services",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga restart web"])
.flags(&[NO_DEPS])
.positionals(&[PositionalArg {
    name: "name",
    arity: PositionalArgArity::Rest,
    help: "Services or service groups (default: all running services)",
    completion: RUNNING,
}])
.uncommon()
.overridable();

/// Restarts the named services and waits until they are ready.
fn run(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let groups = RunningServiceGroups::for_project(project)?;
    for target in groups.targets(&parsed.positionals)? {
        let statuses = target.group.service_statuses()?;
        let mut children: Vec<&str> = match target.child {
            Some(child) => vec![child],
            // A command that is not a service group cannot be restarted. Send the request anyway, so that the
            // command's supervisor reports the error.
            None if target.group.record.single => vec![target.group.name()],
            None => statuses
                .iter()
                .filter(|status| !status.is_unselected)
                .map(|status| status.name.as_str())
                .collect(),
        };
        if target.group.record.project != project.root {
            return Err(VaggaError::new(format!(
                "cannot restart services: the project has moved from {:?}; start them again with `vagga {}`",
                target.group.record.project,
                target.group.name()
            )));
        }
        if target.group.record.keeps_running {
            rebuild(project, globals, target.group, &children)?;
        }
        let running = statuses
            .iter()
            .filter(|status| status.pid.is_some())
            .map(|status| status.name.as_str());
        let dependents = match group_config(project, target.group.name()) {
            Ok(config) if !parsed.has(NO_DEPS.key) => dependents::find(config, &children, running.collect()),
            _ => Vec::new(),
        };
        shared_data::check(&ProjectStorage::open(project)?, &target.group.record, &children)?;
        children.retain(|child| !dependents.iter().any(|dependent| dependent == child));
        for child in children {
            let response = target
                .group
                .call(&ServiceGroupControlRequest::Restart(child.to_string()))?;
            let states = response.map(|response| response.children).unwrap_or_default();
            let reason = match states.iter().find(|state| state.name == child) {
                Some(state) if !state.is_down => continue,
                Some(state) => &state.state,
                None => "its service group has exited",
            };
            return Err(VaggaError::new(format!(
                "service {child:?} did not restart: {reason}; check its output with `vagga logs` or \
                 in the group's terminal"
            )));
        }
        dependents::restart(target.group, dependents)?;
    }
    Ok(0)
}

/// Builds the outdated containers of `services`, which keep running if a build fails.
fn rebuild(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    group: &RegisteredServiceGroup,
    services: &[&str],
) -> Result<(), VaggaError> {
    let name = group.name().to_string();
    let project = &addresses::keep_assigned(project, &name, Some(&group.record));
    let Some(ProjectCommandConfig::Supervise(config)) = project.config.commands.get(&name) else {
        return Ok(());
    };
    let arguments = UserCommandArguments {
        only: services.iter().map(ToString::to_string).collect(),
        ..UserCommandArguments::default()
    };
    let storage = ProjectStorage::open(project)?;
    let mut images = Vec::new();
    for (service, info) in prerequisites::selected_services(config, &arguments) {
        images.push((
            service.to_string(),
            info.container.clone(),
            storage.linked_version(&info.container),
        ));
        if !group.record.has_settings(&project.config, service, info) {
            log::warn!("{service} restarts with its previous settings; run `vagga {name}` again to apply the changes");
        }
    }
    task_images::ensure(
        project,
        &storage,
        &[ProjectCommandInvocation { name, arguments }],
        globals.build_mode,
    )?;
    for (service, container, previous) in images {
        if project.is_compose_group(group.name()) && storage.linked_version(&container) != previous {
            common::report!(
                "vagga: recreating {service} with its new image; its files outside volumes are discarded"
            );
        }
    }
    Ok(())
}
