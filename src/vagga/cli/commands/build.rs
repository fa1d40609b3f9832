//! The `vagga _build` command, which builds a container.

use common::cli::{PositionalArg, PositionalArgArity};

use super::{
    flag, names, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, ProjectStorage, VaggaCliOptionSpec,
    VaggaError, VaggaGlobalOptions, VaggaProject, CONTAINER,
};
use crate::build;

const FORCE: VaggaCliOptionSpec = flag(&["--force"], "Rebuild even if the container is up to date");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_build",
    "Build a container unless it is up to date",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga _build app", "vagga _build --force app"])
.flags(&[FORCE])
// The parser treats the container name as optional, so that a missing name is reported in the same way as an
// unknown name.
.positionals(&[PositionalArg {
    arity: PositionalArgArity::Optional,
    ..CONTAINER
}]);

fn run(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let name = parsed.positional(0);
    names::check_container(&project.config, name)?;
    let storage = ProjectStorage::open(project)?;
    build::ensure(project, &storage, name, globals.build_mode, parsed.has(FORCE.key)).map(|_| 0)
}
