//! The `vagga _run` command, which runs a program in a container.

use super::{
    flag, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, CONTAINER,
};
use crate::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use crate::vagga::cli::table::{NO_BUILD, NO_IMAGE_DOWNLOAD, NO_VERSION_CHECK, RUNNABLE};
use crate::vagga::cli::{globals, run};

const WRITABLE: VaggaCliOptionSpec = flag(
    &["-W", "--writable", "--writeable"],
    "Use a writable copy of the container, which is discarded on exit",
)
.suggest_first(2);

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_run",
    "Run a program in a container",
    BuiltinCommandHandler::Project(run),
)
.examples(&[
    "vagga _run app sh",
    "vagga _run --writable app apt-get install strace",
])
.flags(&[WRITABLE, NO_IMAGE_DOWNLOAD, NO_BUILD, NO_VERSION_CHECK])
.positionals(POSITIONALS)
.stop_at_positional();

/// The positional arguments of `_run` and `_run_in_netns`: a container, a program and its arguments.
pub const POSITIONALS: &[PositionalArg] = &[
    PositionalArg {
        completion: RUNNABLE,
        ..CONTAINER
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
];

fn run(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let globals = globals::with_build_mode(globals, parsed);
    let writable = parsed.has(WRITABLE.key);
    run::in_container(
        project,
        &globals,
        parsed.positional(0),
        writable,
        parsed.positionals_from(1),
        None,
    )
}
