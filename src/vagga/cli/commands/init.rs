//! The `vagga _init` command, which creates a starter `vagga.yaml`.

use super::{BuiltIn, Failure, Parsed, Work};
use crate::vagga::cli::dispatch;
use crate::vagga::cli::import::{finish, STDOUT};
use crate::vagga::import;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_init",
    "Create a starter vagga.yaml for the project's language",
    Work::Anywhere(run),
)
.examples(&["vagga _init", "vagga _init --stdout"])
.flags(&[STDOUT])
.rare()
.yields();

fn run(parsed: &Parsed) -> Result<u8, Failure> {
    let dir = dispatch::current_dir()?;
    finish(&dir, &import::begin(&dir)?, parsed)
}
