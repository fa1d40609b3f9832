//! The `vagga init_storage_dir` command, which assigns the project a named storage directory.

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use vagga_project::storage;

use super::{BuiltinCommand, BuiltinCommandHandler, VaggaCliOptionSpec, flag};

const ALLOW_MULTIPLE: VaggaCliOptionSpec = flag(
    &["--allow-multiple"],
    "Allow several projects to share the directory",
);

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "init_storage_dir",
    "Use a named storage directory for the project's images and volumes",
    BuiltinCommandHandler::Project(|project, _, parsed| {
        storage::init_storage_dir(project, parsed.positional(0), parsed.has(ALLOW_MULTIPLE.key)).map(|()| 0)
    }),
)
.examples(&["vagga init_storage_dir shop"])
.flags(&[ALLOW_MULTIPLE])
.positionals(&[PositionalArg {
    name: "name",
    arity: PositionalArgArity::Required,
    help: "Name of the directory, which is created if necessary",
    completion: ShellCompletionKind::Nothing,
}]);
