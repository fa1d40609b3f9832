//! The commands `vagga start` and `vagga watch`, which run a `keep-running` group such as `up` with fixed options.

use std::time::Duration;

use common::cli::{flag, options};
use vagga_run::UserCommandArguments;
use vagga_run::keep_running::{group_config, requested_services};
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::service_record::ServiceRecord;
use vagga_run::up_options::{SERVICES_TO_START, WAIT_TIMEOUT, wait_timeout};

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject};
use crate::run::run_group;
use crate::service_selection::is_selected_by_default;
use crate::table::{SERVICES, WAIT, ignored};
use crate::{compose_hints, one_off};

options! {
    struct StartOptions {
        wait: bool = WAIT,
        wait_timeout: Option<Duration> = WAIT_TIMEOUT => wait_timeout,
        services: Vec<String> = SERVICES_TO_START.complete(SERVICES),
    }

    struct WatchOptions {
        _quiet: bool = ignored(flag(&["--quiet"])),
        services: Vec<String> = SERVICES_TO_START.complete(SERVICES),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "start",
    "Start stopped services in the background",
    &Handler::Project(start),
)
.examples(&["vagga start", "vagga start worker"])
.details("\nUnlike Compose, this also creates missing containers.\n")
.uncommon()
.overridable();

pub const WATCH: BuiltinCommand = BuiltinCommand::new(
    "watch",
    "Start services, and apply their watch rules",
    &Handler::Project(watch),
)
.examples(&["vagga watch", "vagga watch web"])
.uncommon()
.overridable();

fn start(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    requested: StartOptions,
) -> Result<u8, VaggaError> {
    let mut services = requested.services;
    let is_default_selection = services.is_empty();
    let name = select_group(project, &services)?;
    if is_default_selection {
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
    }
    project.log_compose_warnings();
    let mut arguments = UserCommandArguments::detached(services);
    arguments.wait = requested.wait;
    arguments.up.wait_timeout = requested.wait_timeout;
    arguments.up.no_recreate = true;
    // The default selection already has every dependency that the user has started.
    arguments.up.no_deps = is_default_selection;
    run_group(project, globals, name, arguments)
}

fn watch(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    options: WatchOptions,
) -> Result<u8, VaggaError> {
    let name = select_group(project, &options.services)?;
    project.log_compose_warnings();
    let mut arguments = UserCommandArguments::default();
    arguments.up.named = options.services;
    arguments.up.watch = true;
    run_group(project, globals, name, arguments)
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
