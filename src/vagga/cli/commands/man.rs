//! The `vagga man` command, which prints a man page.

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};

use super::{BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaError, output};
use crate::{manual, manual_config};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "man",
    "Print a manual page in roff format",
    BuiltinCommandHandler::Standalone(|_, parsed| run(parsed)),
)
.examples(&["vagga man | man -l -", "vagga man vagga.yaml | man -l -"])
.positionals(&[PositionalArg {
    name: "page",
    arity: PositionalArgArity::Optional,
    help: "vagga (the default) or vagga.yaml",
    completion: ShellCompletionKind::Words(&["vagga", "vagga.yaml"]),
}])
.uncommon();

fn run(parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    match parsed.positional(0) {
        "" | "vagga" => output::out(&manual::page()),
        "vagga.yaml" => output::out(&manual_config::page()),
        other => {
            Err(COMMAND.usage_failure(&format!("Invalid value {other:?}: expected vagga or vagga.yaml")))
        }
    }
}
