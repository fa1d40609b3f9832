//! The `vagga hardlink` command, which deduplicates files across images.

use common::cli::{flag, options};
use vagga_project::images::files::dedup;

use super::{BuiltinCommand, Handler, ProjectStorage};

options! {
    struct Options {
        /// Include all projects in storage-dir
        global: bool = flag(&["--global"]),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "hardlink",
    "Save disk space by hard-linking identical files across images",
    &Handler::Project(|project, _, options: Options| {
        dedup::hardlink(&ProjectStorage::open(project)?, options.global)
    }),
)
.examples(&["vagga hardlink", "vagga hardlink --global"])
.uncommon();
