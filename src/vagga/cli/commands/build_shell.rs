//! The `vagga build_shell` command, which opens a shell with access to the project and vagga's storage.

use vagga_run::planning::build_shell;

use super::{BuiltinCommand, Handler};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "build_shell",
    "Open a BusyBox shell with access to the project and vagga's storage",
    &Handler::Project(|project, globals, ()| build_shell::run(project, globals)),
)
.examples(&["vagga build_shell"])
.ignore_arguments();
