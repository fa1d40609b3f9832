//! The `vagga _init_storage_dir` command, which assigns the project a named directory under `storage-dir`.

use super::{flag, BuiltIn, Flag, Work};
use crate::cli::{Arity, Offer, Positional};
use crate::vagga::storage;

const ALLOW_MULTIPLE: Flag = flag(
    &["--allow-multiple"],
    "Allow several projects to share the directory",
);

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_init_storage_dir",
    "Store the project's images in a named directory under storage-dir",
    Work::Project(|project, _, parsed| {
        storage::init_storage_dir(project, parsed.word(0), parsed.has(ALLOW_MULTIPLE.key)).map(|()| 0)
    }),
)
.examples(&["vagga _init_storage_dir shop"])
.flags(&[ALLOW_MULTIPLE])
.positionals(&[Positional {
    name: "name",
    arity: Arity::Required,
    help: "Name of the directory, which is created if necessary",
    offer: Offer::Nothing,
}]);
