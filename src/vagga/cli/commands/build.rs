//! The `vagga _build` command, which builds a container.

use super::{
    flag, names, BuiltinCommand, BuiltinHandler, ParsedVaggaArgs, ProjectStorage, VaggaError, VaggaFlag,
    VaggaGlobalOptions, VaggaProject, CONTAINER,
};
use crate::cli::{PositionalArg, PositionalArity};
use crate::vagga::build;

const FORCE: VaggaFlag = flag(&["--force"], "Rebuild even if the container is up to date");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_build",
    "Build a container unless it is up to date",
    BuiltinHandler::Project(run),
)
.examples(&["vagga _build app", "vagga _build --force app"])
.flags(&[FORCE])
// The name is optional for the parser, so that a missing name is reported in the same way as an unknown one.
.positionals(&[PositionalArg {
    arity: PositionalArity::Optional,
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
