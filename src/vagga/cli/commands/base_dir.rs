//! The `vagga base_dir` command, which prints the project's root directory.

use super::{BuiltinCommand, BuiltinCommandHandler, output};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "base_dir",
    "Print the project's root directory",
    BuiltinCommandHandler::Project(|project, _, _| output::out(&format!("{}\n", project.root.display()))),
)
.examples(&["vagga base_dir"])
.ignore_arguments();
