//! The `vagga relative_work_dir` command, which prints the current directory relative to the project root.

use super::{BuiltinCommand, Handler, output};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "relative_work_dir",
    "Print the current directory relative to the project's root",
    &Handler::Project(|project, _, ()| output::out(&format!("{}\n", project.work_dir.display()))),
)
.examples(&["vagga relative_work_dir"])
.ignore_arguments();
