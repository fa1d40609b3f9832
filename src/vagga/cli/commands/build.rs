//! The `vagga _build` command, which builds a container.

use super::{flag, names, BuiltIn, Failure, Flag, Globals, Parsed, Project, Storage, Work, CONTAINER};
use crate::cli::{Arity, Positional};
use crate::vagga::build;

const FORCE: Flag = flag(&["--force"], "Rebuild even if the container is up to date");

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_build",
    "Build a container unless it is up to date",
    Work::Project(run),
)
.examples(&["vagga _build app", "vagga _build --force app"])
.flags(&[FORCE])
// The name is optional for the parser, so that a missing name is reported in the same way as an unknown one.
.positionals(&[Positional {
    arity: Arity::Optional,
    ..CONTAINER
}]);

fn run(project: &Project, globals: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let name = parsed.word(0);
    names::check_container(&project.config, name)?;
    let storage = Storage::open(project)?;
    build::ensure(project, &storage, name, globals.build_mode, parsed.has(FORCE.key)).map(|_| 0)
}
