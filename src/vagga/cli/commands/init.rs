//! The `vagga _init` command, which creates a starter `vagga.yaml`.

use super::{BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaError};
use crate::cli::dispatch;
use crate::cli::import::{write_or_print, STDOUT};
use crate::import;

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_init",
    "Create a starter vagga.yaml for the project's language",
    BuiltinCommandHandler::Standalone(run),
)
.examples(&["vagga _init", "vagga _init --stdout"])
.flags(&[STDOUT])
.uncommon()
.overridable();

fn run(parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let dir = dispatch::current_dir()?;
    write_or_print(&dir, &import::init_config(&dir)?, parsed)
}
