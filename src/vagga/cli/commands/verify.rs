//! The `vagga verify` command, which checks an image's files against its index (the stored list of files and
//! their digests).

use std::path::PathBuf;

use common::cli::{option, options};
use vagga_project::images::files::verify::verify;

use super::{BuiltinCommand, CONTAINER, Handler, ProjectStorage};

options! {
    struct Options {
        /// Compare with the index of another build, for example from another host
        against: Option<PathBuf> = option(&["--against"], "FILE").once(),
        container: String = CONTAINER,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "verify",
    "Check a container's files against its index",
    &Handler::Project(|project, _, options: Options| {
        verify(
            &ProjectStorage::open(project)?,
            &options.container,
            options.against.as_deref(),
        )
    }),
)
.examples(&["vagga verify app", "vagga verify --against index.ds1 app"])
.uncommon();
