//! The `vagga kill` command, which sends a signal to running services.

use common::cli::{flag, option, options, positional};
use sys::process::signal_by_name;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::service_record::COMPOSE_GROUP;
use vagga_run::supervision::control::ServiceGroupControlRequest;

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, stop};
use crate::globals;
use crate::service_selection::{RunningSelection, is_selected_by_default, select_running};
use crate::table::RUNNING;

options! {
    struct Options {
        /// Send this signal instead of SIGKILL, and do not wait
        signal: String = option(&["-s", "--signal"], "SIGNAL").once().default("KILL"),
        /// Include the services that have left the configuration
        remove_orphans: bool = flag(&["--remove-orphans"]).suggest_first(0),
        /// Service groups, services or commands (default: all groups)
        names: Vec<String> = positional("name").complete(RUNNING),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "kill",
    "Kill services and their one-off commands, or send them a signal",
    &Handler::Project(run),
)
.examples(&["vagga kill worker", "vagga kill -s HUP proxy"])
.details("\nUnlike under Compose, `restart` applies afterwards, except after SIGKILL.\n")
.uncommon()
.overridable();

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let signal = &options.signal;
    let signal = signal_by_name(&signal.to_ascii_uppercase()).ok_or_else(|| {
        COMMAND.usage_failure(&format!("unknown signal {signal:?}; `kill -l` lists the signals"))
    })?;
    let groups = RunningServiceGroups::for_project(project)?;
    let names = &options.names;
    let mut selections = select_running(project, &groups, names)?;
    let includes_orphans = names.is_empty() && globals::removes_orphans(project, options.remove_orphans);
    for selection in selections.iter_mut().filter(|_| includes_orphans) {
        let members = selection.group.record.children.keys();
        selection.services.extend(
            members
                .filter(|name| !project.compose.services.contains_key(*name))
                .cloned(),
        );
    }
    let is_selected = |service: &String| match names.is_empty() {
        true => includes_orphans || is_selected_by_default(project, COMPOSE_GROUP, service),
        false => names.contains(service),
    };
    let one_offs = groups
        .iter()
        .filter(|group| group.record.one_off_of.as_ref().is_some_and(is_selected));
    selections.extend(one_offs.map(|group| RunningSelection {
        group,
        services: Vec::new(),
        is_named: false,
    }));
    if selections.is_empty() {
        stop::report_nothing_running(&groups);
    }
    let mut result = Ok(0);
    for selection in selections {
        // An unreachable group does not protect the others.
        result = result.and(kill(&selection, signal).map(|()| 0));
    }
    result
}

fn kill(selection: &RunningSelection<'_>, signal: i32) -> Result<(), VaggaError> {
    let group = selection.group;
    let mut statuses = group.service_statuses()?;
    statuses.retain(|status| group.record.single || selection.services.contains(&status.name));
    if statuses.iter().all(|status| status.pid.is_none()) {
        let name = match selection.is_named {
            true => selection.services.join(", "),
            false => group.name().into(),
        };
        common::report!("vagga: {name} has no running process");
    }
    let services = statuses.into_iter().map(|status| status.name).collect();
    group
        .call(&ServiceGroupControlRequest::Kill { services, signal })
        .map(drop)
}
