//! The `vagga _base_dir` command, which prints the project's root directory.

use super::{output, BuiltIn, Work};

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_base_dir",
    "Print the project's root directory",
    Work::Project(|project, _, _| output::out(&format!("{}\n", project.root.display()))),
)
.examples(&["vagga _base_dir"])
.lenient();
