//! The `vagga restart` command, which restarts services without recreating them.

use common::cli::{flag, options, positional};
use vagga_project::config::ProjectCommandConfig;
use vagga_project::storage::ProjectStorage;
use vagga_run::keep_running::{group_config, requested_services};
use vagga_run::planning::addresses;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::registry::RegisteredServiceGroup;
use vagga_run::setup::service_record::{COMPOSE_GROUP, ServiceRecord};
use vagga_run::supervision::control::ServiceGroupControlRequest;
use vagga_run::{UserCommandArguments, dependents, removal, shared_data};

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, stop};
use crate::prerequisites::{self, ProjectCommandInvocation};
use crate::service_selection::{RunningSelection, is_selected_by_default, select_running};
use crate::table::{RUNNING, StopTimeout};
use crate::task_images;

options! {
    struct Options {
        /// Do not restart dependent services
        no_deps: bool = flag(&["--no-deps"]),
        timeout: StopTimeout,
        /// Services or service groups (default: all services)
        names: Vec<String> = positional("name").complete(RUNNING),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "restart",
    "Restart services, which keep their files",
    &Handler::Project(run),
)
.examples(&["vagga restart web"])
.uncommon()
.overridable();

/// Restarts the named services and waits until they are ready.
fn run(project: &VaggaProject, globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let names = &options.names;
    let groups = RunningServiceGroups::for_project(project)?;
    let selections = select_running(project, &groups, names)?;
    let records = ServiceRecord::list(project, &ProjectStorage::open(project)?)?;
    let is_requested = |service: &String| names.contains(service) || prepared_by(project, service).is_none();
    let mut stopped = Vec::from_iter(
        records
            .into_iter()
            .map(|record| record.service)
            .filter(is_requested),
    );
    stopped.retain(|service| {
        project.compose.services.contains_key(service)
            && (names.contains(service)
                || names.is_empty() && is_selected_by_default(project, COMPOSE_GROUP, service))
    });
    if selections.is_empty() && stopped.is_empty() {
        if !project.is_compose_group(COMPOSE_GROUP) {
            groups.targets(names)?;
        }
        stop::report_nothing_running(&groups);
    }
    for RunningSelection {
        group,
        mut services,
        is_named,
    } in selections
    {
        if group.record.single {
            return Err(VaggaError::new(
                "only services can be restarted; stop this command with `vagga stop` and run it again",
            ));
        }
        if !is_named || project.is_compose_group(group.name()) {
            let requested = requested_services(group)?;
            services.retain(|service| requested.contains(service) && is_requested(service));
        }
        stopped.retain(|service| !services.contains(service));
        if !services.is_empty() {
            let _timeout = removal::set_stop_timeout(group, options.timeout.duration);
            restart(project, globals, group, &services, !options.no_deps)?;
        }
    }
    if stopped.is_empty() {
        return Ok(0);
    }
    let mut arguments = UserCommandArguments::detached(stopped);
    arguments.up.no_recreate = true;
    arguments.up.no_deps = true;
    crate::run::run_group(project, globals, COMPOSE_GROUP, arguments)
}

/// Returns the service that has `step` among its `pre_start` steps, which a restart does not repeat.
fn prepared_by<'a>(project: &'a VaggaProject, step: &str) -> Option<&'a str> {
    project.compose.services.get(step)?.pre_start_of()
}

fn restart(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    group: &RegisteredServiceGroup,
    services: &[String],
    includes_dependents: bool,
) -> Result<(), VaggaError> {
    let mut children = Vec::from_iter(services.iter().map(String::as_str));
    if group.record.project != project.root {
        return Err(VaggaError::new(format!(
            "cannot restart services: the project has moved from {:?}; start them again with `vagga {}`",
            group.record.project,
            group.name()
        )));
    }
    let statuses = group.service_statuses()?;
    if group.record.keeps_running {
        rebuild(project, globals, group, &children)?;
    }
    let running = statuses
        .iter()
        .filter(|status| status.pid.is_some())
        .map(|status| status.name.as_str());
    let dependents = match group_config(project, group.name()) {
        Ok(config) if includes_dependents => dependents::find(config, &children, running.collect()),
        _ => Vec::new(),
    };
    shared_data::check(&ProjectStorage::open(project)?, &group.record, &children)?;
    children.retain(|child| !dependents.iter().any(|dependent| dependent == child));
    for child in children {
        let response = group.call(&ServiceGroupControlRequest::Restart(child.to_string()))?;
        let states = response.map(|response| response.children).unwrap_or_default();
        let mut failed = states.iter().filter(|state| state.is_down);
        let reason = match states.iter().find(|state| state.name == child) {
            Some(state) if failed.any(|step| prepared_by(project, &step.name) == Some(child)) => {
                format!("{}, which `vagga {}` runs again", state.state, group.name())
            }
            Some(state) if !state.is_down => continue,
            Some(state) => state.state.to_string(),
            None => "its service group has exited".into(),
        };
        return Err(VaggaError::new(format!(
            "service {child:?} did not restart: {reason}; check its output with `vagga logs` or \
             in the group's terminal"
        )));
    }
    dependents::restart(group, dependents)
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
    for (service, info) in prerequisites::selected_services(config, &arguments) {
        if !group.record.has_settings(&project.config, service, info) {
            log::warn!(
                "{service} restarts with its previous settings; run `vagga {name}` again to apply the changes"
            );
        }
    }
    task_images::ensure(
        project,
        &storage,
        &[ProjectCommandInvocation { name, arguments }],
        globals.build_mode,
    )
}
