//! The `vagga relative_work_dir` command, which prints the current directory relative to the project root.

use super::{BuiltinCommand, BuiltinCommandHandler, output};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "relative_work_dir",
    "Print the current directory relative to the project's root",
    BuiltinCommandHandler::Project(|project, _, _| output::out(&format!("{}\n", project.work_dir.display()))),
)
.examples(&["vagga relative_work_dir"])
.ignore_arguments();
