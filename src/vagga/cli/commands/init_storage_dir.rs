//! The `vagga init_storage_dir` command, which assigns the project a named storage directory.

use common::cli::{flag, options, positional};
use vagga_project::storage;

use super::{BuiltinCommand, Handler};

options! {
    struct Options {
        /// Allow several projects to share the directory
        allow_multiple: bool = flag(&["--allow-multiple"]),
        /// Name of the directory, which is created if necessary
        name: String = positional("name"),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "init_storage_dir",
    "Use a named storage directory for the project's images and volumes",
    &Handler::Project(|project, _, options: Options| {
        storage::init_storage_dir(project, &options.name, options.allow_multiple).map(|()| 0)
    }),
)
.examples(&["vagga init_storage_dir shop"]);
