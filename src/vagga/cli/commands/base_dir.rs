//! The `vagga base_dir` command, which prints the project's root directory.

use super::{BuiltinCommand, Handler, output};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "base_dir",
    "Print the project's root directory",
    &Handler::Project(|project, _, ()| output::out(&format!("{}\n", project.root.display()))),
)
.examples(&["vagga base_dir"])
.ignore_arguments();
