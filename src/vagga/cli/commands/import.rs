//! The `vagga _import` command, which converts a Docker Compose file or a Procfile.

use super::{BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaError};
use crate::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use crate::vagga::cli::dispatch;
use crate::vagga::cli::import::{write_or_print, STDOUT};
use crate::vagga::import;

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_import",
    "Create vagga.yaml from a Docker Compose file or a Procfile",
    BuiltinCommandHandler::Standalone(run),
)
.examples(&["vagga _import", "vagga _import --stdout compose.yaml compose.dev.yaml"])
.flags(&[STDOUT])
.positionals(&[PositionalArg {
    name: "file",
    arity: PositionalArgArity::Rest,
    help: "Compose files, where later files override earlier ones, or a Procfile (default: search the current directory)",
    completion: ShellCompletionKind::Files,
}])
.uncommon()
.overridable();

fn run(parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let dir = dispatch::current_dir()?;
    write_or_print(&dir, &import::import(&dir, &parsed.positionals)?, parsed)
}
