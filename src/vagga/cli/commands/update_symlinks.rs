//! The `vagga update_symlinks` command, which creates symlinks for commands that set `symlink-name`.

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, flag,
};
use crate::dispatch;
use crate::symlinks::{self, CommandSymlinkDirs};

const LOCAL_ONLY: VaggaCliOptionSpec = flag(
    &["--local-only"],
    "Create links only in the project's .vagga/.cmd",
);
const USER_ONLY: VaggaCliOptionSpec = flag(&["--user-only"], "Create links only in ~/.vagga/cmd");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "update_symlinks",
    "Create symlinks for commands that set symlink-name",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga update_symlinks", "vagga update_symlinks --local-only"])
.flags(&[LOCAL_ONLY, USER_ONLY]);

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let (local, user) = (parsed.has(LOCAL_ONLY.key), parsed.has(USER_ONLY.key));
    if local && user {
        return Err(COMMAND.usage_failure("--local-only and --user-only cannot be used together"));
    }
    let locations = CommandSymlinkDirs {
        project: !user,
        home: !local,
    };
    symlinks::update(project, locations, dispatch::env_var("HOME").as_deref()).map(|()| 0)
}
