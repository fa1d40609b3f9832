//! The `vagga _version_hash` command, which prints a container's version hash.

use super::{flag, names, BuiltIn, Failure, Flag, Globals, Parsed, Project, Storage, Work, CONTAINER};
use crate::vagga::ids;
use crate::vagga::version::{self, PrintOptions};

const SHORT: Flag = flag(
    &["-s", "--short"],
    "Print only the 8 digits used in the image name",
);
const DEBUG: Flag = flag(&["--debug-versioning"], "Also print the inputs of the hash");
const DUMP: Flag = flag(
    &["--dump-version-data"],
    "Print the hashed bytes instead of the hash (may be binary)",
);

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_version_hash",
    "Print a container's version hash; exits with code 29 if that requires a build",
    Work::Project(run),
)
.examples(&["vagga _version_hash --short app"])
.flags(&[SHORT, DEBUG, DUMP])
.positionals(&[CONTAINER]);

fn run(project: &Project, _: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let container = parsed.word(0);
    names::check_container(&project.config, container)?;
    let storage = Storage::open(project)?;
    let options = PrintOptions {
        short: parsed.has(SHORT.key),
        debug: parsed.has(DEBUG.key),
        dump: parsed.has(DUMP.key),
    };
    let ids = match project.config.containers.get(container) {
        Some(config) => ids::maps_for(&config.uids, &config.gids)?,
        None => ids::maximal()?,
    };
    version::print(project, &storage, &ids, container, options)
}
