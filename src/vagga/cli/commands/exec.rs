//! The `vagga _exec` command, which runs a program inside a running service or command.

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::session::ServiceSettingOverrides;
use vagga_run::supervision::container_exec;

use super::{
    flag, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject,
};
use crate::table::RUNNING;

pub const USER: VaggaCliOptionSpec = flag(
    &["-u", "--user"],
    "Run as this user instead of the service's user",
)
.takes("USER[:GROUP]");
pub const ENV: VaggaCliOptionSpec = flag(
    &["-e", "--env"],
    "Add to the service's environment variables; NAME alone passes on your value",
)
.takes("NAME=VALUE");
pub const WORK_DIR: VaggaCliOptionSpec = flag(
    &["-w", "--workdir"],
    "Run in this directory instead of the service's working directory",
)
.takes("DIR");
pub const STREAMS: VaggaCliOptionSpec = flag(
    &["-i", "-t", "-T"],
    "Accepted for Docker compatibility; the program always uses your terminal or pipes",
);

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_exec",
    "Run a program inside a running service or command, as its user",
    BuiltinCommandHandler::Project(run),
)
.examples(&[
    "vagga _exec web sh",
    "vagga _exec run/db psql",
    "vagga _exec -u postgres db pg_dump app > dump.sql",
])
.flags(&[USER, ENV, WORK_DIR, STREAMS])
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

/// Returns the values of the options that `_exec` shares with `_run --service`.
pub fn overrides(parsed: &ParsedVaggaArgs) -> ServiceSettingOverrides {
    let variable = |text: String| match text.split_once('=') {
        Some((name, value)) => Some((name.into(), value.into())),
        None => std::env::var(&text).ok().map(|value| (text, value)),
    };
    ServiceSettingOverrides {
        user: parsed.last(USER.key).map(Into::into),
        work_dir: parsed.last(WORK_DIR.key).map(Into::into),
        environ: parsed.values(ENV.key).into_iter().filter_map(variable).collect(),
    }
}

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
            Some(pid) => container_exec::run(pid, parsed.positionals_from(1), &overrides(parsed)),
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
