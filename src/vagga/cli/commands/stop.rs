//! The `vagga stop` command, which stops running service groups, services or commands.

use common::cli::{PositionalArg, PositionalArgArity};
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::supervision::control::ServiceGroupControlRequest;

use super::{
    names, output, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaError, VaggaGlobalOptions,
    VaggaProject,
};
use crate::table::RUNNING;

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "stop",
    "Stop running service groups, services or commands",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga stop", "vagga stop web"])
.positionals(&[PositionalArg {
    name: "name",
    arity: PositionalArgArity::Rest,
    help: "Service groups, services or commands (default: all groups)",
    completion: RUNNING,
}])
.uncommon()
.overridable();

/// Returns whether `requested` names only Compose services, and no group is running. As in Compose, that is no error.
pub(super) fn has_nothing_to_stop(
    project: &VaggaProject,
    groups: &RunningServiceGroups,
    requested: &[String],
) -> bool {
    let is_compose_service = |name: &String| {
        names::services(&project.config)
            .any(|(group, service, _)| service == name && project.is_compose_group(group))
    };
    !groups.has_group()
        && requested
            .iter()
            .all(|name| is_compose_service(name) && groups.iter().all(|command| command.name() != name))
}

/// Stops the named service groups, services or commands, and waits until they have exited.
fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let groups = RunningServiceGroups::for_project(project)?;
    if has_nothing_to_stop(project, &groups, &parsed.positionals) {
        output::err("vagga: no service groups are running in this project\n");
        groups.report_other_stacks();
        if let Some(command) = groups.iter().next() {
            let hint = format!(
                "hint: to stop a single command, name it: vagga stop {}\n",
                command.name()
            );
            output::err(&hint);
        }
        return Ok(0);
    }
    let mut first_failure = None;
    for target in groups.targets(&parsed.positionals)? {
        let request = match target.child {
            Some(child) => ServiceGroupControlRequest::Stop(child.to_string()),
            None => ServiceGroupControlRequest::End,
        };
        // If a service group is unreachable, remember the error and still stop the other groups.
        if let Err(failure) = target.group.call(&request) {
            first_failure.get_or_insert(failure);
        }
    }
    first_failure.map_or(Ok(0), Err)
}
