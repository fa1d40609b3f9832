//! The `vagga _restart` command, which restarts running services.

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaError, VaggaGlobalOptions, VaggaProject,
};
use crate::cli::{PositionalArg, PositionalArgArity};
use crate::vagga::cli::table::RUNNING;
use crate::vagga::run::running_groups::RunningServiceGroups;
use crate::vagga::run::supervision::control::ServiceGroupControlRequest;

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_restart",
    "Restart running services",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga _restart web"])
.positionals(&[PositionalArg {
    name: "name",
    arity: PositionalArgArity::Rest,
    help: "Services or service groups (default: all running services)",
    completion: RUNNING,
}])
.uncommon()
.overridable();

/// Restarts the named services and waits until they are ready.
fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let groups = RunningServiceGroups::for_project(project)?;
    for target in groups.targets(&parsed.positionals)? {
        let all = || target.group.record.children.keys().map(String::as_str).collect();
        let children: Vec<&str> = match target.child {
            Some(child) => vec![child],
            // A command that is not a service group cannot be restarted. Send the request anyway, so that the
            // command's supervisor reports the error.
            None if target.group.record.single => vec![target.group.name()],
            None => all(),
        };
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
                "service {child:?} did not restart: {reason}; check its output with `vagga _logs` or \
                 in the group's terminal"
            )));
        }
    }
    Ok(0)
}
