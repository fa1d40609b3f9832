//! The `vagga _update_symlinks` command, which creates symlinks for commands that set `symlink-name`.

use super::{flag, BuiltIn, Failure, Flag, Globals, Parsed, Project, Work};
use crate::vagga::cli::dispatch;
use crate::vagga::symlinks::{self, Places};

const LOCAL_ONLY: Flag = flag(
    &["--local-only"],
    "Create links only in the project's .vagga/.cmd",
);
const USER_ONLY: Flag = flag(&["--user-only"], "Create links only in ~/.vagga/cmd");

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_update_symlinks",
    "Create symlinks for commands that set symlink-name",
    Work::Project(run),
)
.examples(&["vagga _update_symlinks", "vagga _update_symlinks --local-only"])
.flags(&[LOCAL_ONLY, USER_ONLY]);

fn run(project: &Project, _: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let (local, user) = (parsed.has(LOCAL_ONLY.key), parsed.has(USER_ONLY.key));
    if local && user {
        return Err(COMMAND.wrong("--local-only and --user-only cannot be used together"));
    }
    let places = Places {
        project: !user,
        home: !local,
    };
    symlinks::update(project, places, dispatch::variable("HOME").as_deref()).map(|()| 0)
}
