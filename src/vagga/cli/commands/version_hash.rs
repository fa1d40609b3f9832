//! The `vagga version_hash` command, which prints a container's version hash.

use common::cli::{flag, options};
use vagga_base::ids;
use vagga_project::images::version::{self, VersionHashPrintOptions};

use super::{
    BuiltinCommand, CONTAINER, Handler, ProjectStorage, VaggaError, VaggaGlobalOptions, VaggaProject, names,
};

options! {
    struct Options {
        /// Print only the 8 digits used in the image name
        short: bool = flag(&["-s", "--short"]),
        /// Also print the inputs of the hash
        debug: bool = flag(&["--debug-versioning"]),
        /// Print the hashed bytes instead of the hash (may be binary)
        dump: bool = flag(&["--dump-version-data"]),
        container: String = CONTAINER,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "version_hash",
    "Print a container's version hash; exits with code 29 if that requires a build",
    &Handler::Project(run),
)
.examples(&["vagga version_hash --short app"]);

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let Options {
        short,
        debug,
        dump,
        container,
    } = options;
    names::check_container(&project.config, &container)?;
    let storage = ProjectStorage::open(project)?;
    let ids = match project.config.containers.get(&container) {
        Some(config) => ids::maps_for(&config.uids, &config.gids)?,
        None => ids::maximal_maps()?,
    };
    version::print(
        project,
        &storage,
        &ids,
        &container,
        VersionHashPrintOptions { short, debug, dump },
    )
}
