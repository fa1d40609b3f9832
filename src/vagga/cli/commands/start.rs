//! The commands `vagga start` and `vagga watch`, which run a `keep-running` group such as `up` with fixed options.

use common::cli::{PositionalArg, PositionalArgArity};
use vagga_run::keep_running::{group_config, requested_services};
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::service_record::ServiceRecord;

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaError, VaggaGlobalOptions, VaggaProject,
};
use crate::run::{RequestedProjectCommand, run_commands};
use crate::service_selection::is_selected_by_default;
use crate::table::{self, ignored_flag};
use crate::{compose_hints, one_off};

const SERVICES: &[PositionalArg] = &[PositionalArg {
    name: "service",
    arity: PositionalArgArity::Rest,
    help: "Services to start with their dependencies (default: all)",
    completion: table::SERVICES,
}];

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "start",
    "Start stopped services in the background",
    BuiltinCommandHandler::Project(start),
)
.examples(&["vagga start", "vagga start worker"])
.details("\nUnlike Compose, this also creates missing containers.\n")
.flags(&[table::WAIT, table::WAIT_TIMEOUT])
.positionals(SERVICES)
.uncommon()
.overridable();

pub const WATCH: BuiltinCommand = BuiltinCommand::new(
    "watch",
    "Start services, and apply their watch rules",
    BuiltinCommandHandler::Project(watch),
)
.examples(&["vagga watch", "vagga watch web"])
.flags(&[ignored_flag(&["--quiet"])])
.positionals(SERVICES)
.uncommon()
.overridable();

fn start(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let mut services = parsed.positionals.clone();
    let mut options = vec!["--detach", "--no-recreate"];
    options.extend(parsed.has(table::WAIT.key).then_some("--wait"));
    if let Some(seconds) = parsed.last(table::WAIT_TIMEOUT.key) {
        options.extend(["--wait-timeout", seconds]);
    }
    let name = select_group(project, &services)?;
    if services.is_empty() {
        let config = group_config(project, name)?;
        for group in RunningServiceGroups::for_project(project)?
            .iter()
            .filter(|group| group.name() == name)
        {
            services.extend(requested_services(group)?);
        }
        if project.is_compose_group(name) {
            let records = ServiceRecord::list(project, &super::ProjectStorage::open(project)?)?;
            services.extend(records.into_iter().map(|record| record.service));
        }
        services.retain(|service| {
            config.children.contains_key(service) && is_selected_by_default(project, name, service)
        });
        // The list already has every dependency that the user has started.
        options.push("--no-deps");
    }
    project.log_compose_warnings();
    run_group(project, globals, name, &options, &services)
}

fn watch(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let name = select_group(project, &parsed.positionals)?;
    project.log_compose_warnings();
    run_group(project, globals, name, &["--watch"], &parsed.positionals)
}

pub(super) fn run_group(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    name: &str,
    options: &[&str],
    services: &[String],
) -> Result<u8, VaggaError> {
    let command = RequestedProjectCommand {
        name_or_alias: name.into(),
        args: options
            .iter()
            .map(ToString::to_string)
            .chain(services.iter().cloned())
            .collect(),
    };
    run_commands(project, globals.clone(), vec![command])
}

/// Returns the `keep-running` group that has all `services`. A running group takes precedence.
fn select_group<'a>(project: &'a VaggaProject, services: &[String]) -> Result<&'a str, VaggaError> {
    let has_services = |name: &&str| {
        group_config(project, name).is_ok_and(|group| {
            group.keeps_running()
                && services
                    .iter()
                    .all(|service| group.children.contains_key(service))
        })
    };
    let mut names = Vec::from_iter(
        project
            .config
            .commands
            .keys()
            .map(String::as_str)
            .filter(has_services),
    );
    let groups = RunningServiceGroups::for_project(project)?;
    let is_running = |name: &&str| groups.iter().any(|group| group.name() == *name);
    if names.iter().any(is_running) {
        names.retain(is_running);
    }
    let problem = match names[..] {
        [name] => return Ok(name),
        [] => "no group with `mode: keep-running` has the services to start",
        _ => "several groups have services to start",
    };
    for service in services {
        one_off::find_service(project, service)?;
    }
    Err(VaggaError::new(problem).with_hint(compose_hints::for_up(&project.config)))
}
