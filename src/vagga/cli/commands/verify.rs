//! The `vagga verify` command, which checks an image's files against its index (the stored list of files and
//! their digests).

use std::path::Path;

use vagga_project::images::files::verify::verify;

use super::{BuiltinCommand, BuiltinCommandHandler, CONTAINER, ProjectStorage, VaggaCliOptionSpec, flag};

const AGAINST: VaggaCliOptionSpec = flag(
    &["--against"],
    "Compare with the index of another build, for example from another host",
)
.takes("FILE")
.once();

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "verify",
    "Check a container's files against its index",
    BuiltinCommandHandler::Project(|project, _, parsed| {
        let against = parsed.last(AGAINST.key).map(Path::new);
        verify(&ProjectStorage::open(project)?, parsed.positional(0), against)
    }),
)
.examples(&["vagga verify app", "vagga verify --against index.ds1 app"])
.flags(&[AGAINST])
.positionals(&[CONTAINER])
.uncommon();
