//! The `vagga update_symlinks` command, which creates symlinks for commands that set `symlink-name`.

use common::cli::{flag, options};

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject};
use crate::dispatch;
use crate::symlinks::{self, CommandSymlinkDirs};

options! {
    struct Options {
        /// Create links only in the project's .vagga/.cmd
        local_only: bool = flag(&["--local-only"]),
        /// Create links only in ~/.vagga/cmd
        user_only: bool = flag(&["--user-only"]),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "update_symlinks",
    "Create symlinks for commands that set symlink-name",
    &Handler::Project(run),
)
.examples(&["vagga update_symlinks", "vagga update_symlinks --local-only"]);

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    if options.local_only && options.user_only {
        return Err(COMMAND.usage_failure("--local-only and --user-only cannot be used together"));
    }
    let locations = CommandSymlinkDirs {
        project: !options.user_only,
        home: !options.local_only,
    };
    symlinks::update(project, locations, dispatch::env_var("HOME").as_deref()).map(|()| 0)
}
