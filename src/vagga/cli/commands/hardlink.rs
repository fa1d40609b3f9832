//! The `vagga hardlink` command, which deduplicates files across images.

use vagga_project::images::files::dedup;

use super::{BuiltinCommand, BuiltinCommandHandler, ProjectStorage, VaggaCliOptionSpec, flag};

const GLOBAL: VaggaCliOptionSpec = flag(&["--global"], "Include all projects in storage-dir");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "hardlink",
    "Save disk space by hard-linking identical files across images",
    BuiltinCommandHandler::Project(|project, _, parsed| {
        dedup::hardlink(&ProjectStorage::open(project)?, parsed.has(GLOBAL.key))
    }),
)
.examples(&["vagga hardlink", "vagga hardlink --global"])
.flags(&[GLOBAL])
.uncommon();
