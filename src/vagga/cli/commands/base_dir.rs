//! The `vagga _base_dir` command, which prints the project's root directory.

use super::{output, BuiltinCommand, BuiltinHandler};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_base_dir",
    "Print the project's root directory",
    BuiltinHandler::Project(|project, _, _| output::out(&format!("{}\n", project.root.display()))),
)
.examples(&["vagga _base_dir"])
.ignore_arguments();
