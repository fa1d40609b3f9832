//! The `vagga schema` command, which prints a JSON Schema.

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use common::config::json_schema::json_schema;
use vagga_project::config::schema::{CONFIG, USER_SETTINGS};

use super::{BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaError, output};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "schema",
    "Print a JSON Schema for editor validation and completion",
    BuiltinCommandHandler::Standalone(|_, parsed| run(parsed)),
)
.examples(&["vagga schema > vagga.schema.json"])
.positionals(&[PositionalArg {
    name: "of",
    arity: PositionalArgArity::Optional,
    help: "vagga.yaml (the default) or settings",
    completion: ShellCompletionKind::Words(&["vagga.yaml", "settings"]),
}])
.uncommon();

/// Prints the schema on a single line, because it is meant for programs.
fn run(parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let (name, kind) = match parsed.positional(0) {
        "" | "vagga.yaml" => ("config", &CONFIG),
        "settings" => ("settings", &USER_SETTINGS),
        other => {
            let message = format!("Invalid value {other:?}: expected vagga.yaml or settings");
            return Err(COMMAND.usage_failure(&message));
        }
    };
    let id = format!("urn:vagga:{name}:{}", env!("CARGO_PKG_VERSION"));
    output::out(&format!("{}\n", json_schema(&id, &format!("vagga {name}"), kind)))
}
