//! The `vagga _schema` command, which prints a JSON Schema.

use super::{output, BuiltIn, Failure, Parsed, Work};
use crate::cli::{Arity, Offer, Positional};
use crate::config::json_schema::json_schema;
use crate::vagga::config::schema::{CONFIG, USER_SETTINGS};

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_schema",
    "Print a JSON Schema for editor validation and completion",
    Work::Anywhere(run),
)
.examples(&["vagga _schema > vagga.schema.json"])
.positionals(&[Positional {
    name: "of",
    arity: Arity::Optional,
    help: "vagga.yaml (the default) or settings",
    offer: Offer::Words(&["vagga.yaml", "settings"]),
}])
.rare();

/// Prints the schema on a single line, because it is meant for programs.
fn run(parsed: &Parsed) -> Result<u8, Failure> {
    let (name, kind) = match parsed.word(0) {
        "" | "vagga.yaml" => ("config", &CONFIG),
        "settings" => ("settings", &USER_SETTINGS),
        other => {
            let message = format!("Invalid value {other:?}: expected vagga.yaml or settings");
            return Err(COMMAND.wrong(&message));
        }
    };
    let id = format!("urn:vagga:{name}:{}", env!("CARGO_PKG_VERSION"));
    output::out(&format!("{}\n", json_schema(&id, &format!("vagga {name}"), kind)))
}
