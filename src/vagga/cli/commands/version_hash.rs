//! The `vagga version_hash` command, which prints a container's version hash.

use vagga_base::ids;
use vagga_project::images::version::{self, VersionHashPrintOptions};

use super::{
    BuiltinCommand, BuiltinCommandHandler, CONTAINER, ParsedVaggaArgs, ProjectStorage, VaggaCliOptionSpec,
    VaggaError, VaggaGlobalOptions, VaggaProject, flag, names,
};

const SHORT: VaggaCliOptionSpec = flag(
    &["-s", "--short"],
    "Print only the 8 digits used in the image name",
);
const DEBUG: VaggaCliOptionSpec = flag(&["--debug-versioning"], "Also print the inputs of the hash");
const DUMP: VaggaCliOptionSpec = flag(
    &["--dump-version-data"],
    "Print the hashed bytes instead of the hash (may be binary)",
);

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "version_hash",
    "Print a container's version hash; exits with code 29 if that requires a build",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga version_hash --short app"])
.flags(&[SHORT, DEBUG, DUMP])
.positionals(&[CONTAINER]);

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let container = parsed.positional(0);
    names::check_container(&project.config, container)?;
    let storage = ProjectStorage::open(project)?;
    let options = VersionHashPrintOptions {
        short: parsed.has(SHORT.key),
        debug: parsed.has(DEBUG.key),
        dump: parsed.has(DUMP.key),
    };
    let ids = match project.config.containers.get(container) {
        Some(config) => ids::maps_for(&config.uids, &config.gids)?,
        None => ids::maximal_maps()?,
    };
    version::print(project, &storage, &ids, container, options)
}
