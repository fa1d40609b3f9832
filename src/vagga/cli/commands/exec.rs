//! The `vagga _exec` command, which runs a program inside a running service or command.

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaError, VaggaGlobalOptions, VaggaProject,
};
use crate::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use crate::vagga::cli::table::RUNNING;
use crate::vagga::run::running_groups::RunningServiceGroups;
use crate::vagga::run::supervision::container_exec;

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_exec",
    "Run a program inside a running service or command, as its user",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga _exec web sh", "vagga _exec run/db psql"])
.positionals(&[
    PositionalArg {
        name: "child",
        arity: PositionalArgArity::Required,
        help: "The running command or service: COMMAND, CHILD or GROUP/CHILD",
        completion: RUNNING,
    },
    PositionalArg {
        name: "command",
        arity: PositionalArgArity::Required,
        help: "Program to run",
        completion: ShellCompletionKind::Nothing,
    },
    PositionalArg {
        name: "args",
        arity: PositionalArgArity::Rest,
        help: "Arguments for the program, passed unchanged",
        completion: ShellCompletionKind::Nothing,
    },
])
.stop_at_positional()
.uncommon()
.overridable();

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let name = parsed.positionals.get(..1).unwrap_or_default();
    let groups = RunningServiceGroups::for_project(project)?;
    let targets = groups.targets(name)?;
    let Some(target) = targets
        .first()
        .filter(|target| target.child.is_some() || target.group.record.single)
    else {
        let failure = VaggaError::new(format!("{:?} is a service group", parsed.positional(0)));
        return Err(failure.with_hint("name one of its services; `vagga _ps` lists them"));
    };
    match target.state()? {
        Some(child) => match child.pid {
            Some(pid) => container_exec::run(pid, parsed.positionals_from(1)),
            None => Err(VaggaError::new(format!(
                "{:?} is not running (state: {}); `vagga _logs` shows its output",
                parsed.positional(0),
                child.state
            ))),
        },
        None => Err(VaggaError::new(format!(
            "{:?} has exited; start it again before you use `vagga _exec`",
            target.group.name()
        ))),
    }
}
