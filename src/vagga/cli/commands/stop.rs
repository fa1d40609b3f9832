//! The `vagga stop` command, which stops running service groups, services or commands.

use std::time::Duration;

use common::cli::{options, positional};
use vagga_run::removal;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::supervision::control::ServiceGroupControlRequest;

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, output};
use crate::service_selection::{RunningSelection, report_remaining, select_running};
use crate::table::{RUNNING, StopTimeout};

options! {
    struct Options {
        timeout: StopTimeout,
        /// Service groups, services or commands (default: all groups)
        names: Vec<String> = positional("name").complete(RUNNING),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "stop",
    "Stop running service groups, services or commands",
    &Handler::Project(run),
)
.examples(&["vagga stop", "vagga stop web"])
.uncommon()
.overridable();

pub(super) fn report_nothing_running(groups: &RunningServiceGroups) {
    output::err(match groups.has_group() {
        true => "vagga: the services are not running\n",
        false => "vagga: no service groups are running in this project\n",
    });
    groups.report_other_stacks();
}

/// Stops the named service groups, services or commands, and waits until they have exited.
fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let groups = RunningServiceGroups::for_project(project)?;
    let selections = select_running(project, &groups, &options.names)?;
    if selections.is_empty() {
        report_nothing_running(&groups);
        if let Some(command) = groups.iter().find(|group| group.record.single) {
            let hint = format!(
                "hint: to stop a single command, name it: vagga stop {}\n",
                command.name()
            );
            output::err(&hint);
        }
    }
    let mut result = Ok(0);
    for selection in selections {
        // An unreachable group does not protect the others.
        result = result.and(stop(project, &selection, options.timeout.duration).map(|()| 0));
    }
    result
}

fn stop(
    project: &VaggaProject,
    selection: &RunningSelection<'_>,
    timeout: Option<Duration>,
) -> Result<(), VaggaError> {
    let RunningSelection {
        group,
        services,
        is_named,
    } = selection;
    if group.record.single {
        return removal::stop_command(group, timeout);
    }
    let _timeout = removal::set_stop_timeout(group, timeout);
    if *is_named {
        return removal::stop_services(project, group, services);
    }
    let statuses = group.service_statuses()?;
    if statuses
        .iter()
        .all(|status| !status.is_active || services.contains(&status.name))
    {
        return group.call(&ServiceGroupControlRequest::End).map(drop);
    }
    removal::stop_services(project, group, services)?;
    report_remaining(project, group)
}
