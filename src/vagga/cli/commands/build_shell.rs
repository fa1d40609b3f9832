//! The `vagga _build_shell` command, which opens a shell with access to the project and vagga's storage.

use super::{BuiltIn, Work};
use crate::vagga::run::decide::build_shell;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_build_shell",
    "Open a BusyBox shell with access to the project and vagga's storage",
    Work::Project(|project, globals, _| build_shell::run(project, globals)),
)
.examples(&["vagga _build_shell"])
.lenient();
