//! The `vagga _hardlink` command, which deduplicates files across images.

use super::{flag, BuiltIn, Flag, Storage, Work};
use crate::vagga::image::share;

const GLOBAL: Flag = flag(&["--global"], "Include all projects in storage-dir");

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_hardlink",
    "Save disk space by hard-linking identical files across images",
    Work::Project(|project, _, parsed| {
        share::hardlink(project, &Storage::open(project)?, parsed.has(GLOBAL.key))
    }),
)
.examples(&["vagga _hardlink", "vagga _hardlink --global"])
.flags(&[GLOBAL])
.rare();
