//! The `vagga _import` command, which converts a Docker Compose file or a Procfile.

use super::{BuiltIn, Failure, Parsed, Work};
use crate::cli::{Arity, Offer, Positional};
use crate::vagga::cli::dispatch;
use crate::vagga::cli::import::{finish, STDOUT};
use crate::vagga::import;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_import",
    "Create vagga.yaml from a Docker Compose file or a Procfile",
    Work::Anywhere(run),
)
.examples(&["vagga _import", "vagga _import --stdout compose.yaml compose.dev.yaml"])
.flags(&[STDOUT])
.positionals(&[Positional {
    name: "file",
    arity: Arity::Rest,
    help: "Compose files, where later files override earlier ones, or a Procfile (default: search the current directory)",
    offer: Offer::Files,
}])
.rare()
.yields();

fn run(parsed: &Parsed) -> Result<u8, Failure> {
    let dir = dispatch::current_dir()?;
    finish(&dir, &import::import(&dir, &parsed.positionals)?, parsed)
}
