//! The `vagga kill` command, which sends a signal to running services.

use common::cli::{PositionalArg, PositionalArgArity};
use sys::process::signal_by_name;
use vagga_run::running_groups::{RunningServiceGroups, SelectedServiceOrGroup};
use vagga_run::supervision::control::ServiceGroupControlRequest;

use super::{
    flag, output, stop, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec,
    VaggaError, VaggaGlobalOptions, VaggaProject,
};
use crate::table::{ignored_flag, RUNNING};

const SIGNAL: VaggaCliOptionSpec = flag(
    &["-s", "--signal"],
    "Send this signal instead of SIGKILL, and do not wait",
)
.takes("SIGNAL")
.once();

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "kill",
    "Kill running services, or send them a signal",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga kill worker", "vagga kill -s HUP proxy"])
.details("\nUnlike under Compose, `restart` applies afterwards, except after SIGKILL.\n")
.flags(&[SIGNAL, ignored_flag(&["--remove-orphans"])])
.positionals(&[PositionalArg {
    name: "name",
    arity: PositionalArgArity::Rest,
    help: "Service groups, services or commands (default: all groups)",
    completion: RUNNING,
}])
.uncommon()
.overridable();

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let signal = parsed.last(SIGNAL.key).unwrap_or("KILL");
    let signal = signal_by_name(&signal.to_ascii_uppercase()).ok_or_else(|| {
        COMMAND.usage_failure(&format!("unknown signal {signal:?}; `kill -l` lists the signals"))
    })?;
    let groups = RunningServiceGroups::for_project(project)?;
    if stop::has_nothing_to_stop(project, &groups, &parsed.positionals) {
        output::err("vagga: no service groups are running in this project\n");
        groups.report_other_stacks();
        return Ok(0);
    }
    let mut result = Ok(0);
    for target in groups.targets(&parsed.positionals)? {
        // An unreachable group does not protect the others.
        result = result.and(kill(target, signal).map(|()| 0));
    }
    result
}

fn kill(target: SelectedServiceOrGroup<'_>, signal: i32) -> Result<(), VaggaError> {
    let mut statuses = target.group.service_statuses()?;
    statuses.retain(|status| target.child.is_none_or(|child| child == status.name));
    if statuses.iter().all(|status| status.pid.is_none()) {
        common::report!(
            "vagga: {} has no running process",
            target.child.unwrap_or(target.group.name())
        );
    }
    let services = statuses.into_iter().map(|status| status.name).collect();
    target
        .group
        .call(&ServiceGroupControlRequest::Kill { services, signal })
        .map(drop)
}
