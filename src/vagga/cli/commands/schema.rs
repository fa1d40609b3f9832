//! The `vagga schema` command, which prints a JSON Schema.

use common::cli::ShellCompletionKind::Words;
use common::cli::{options, positional};
use common::config::json_schema::json_schema;
use vagga_project::config::schema::{CONFIG, USER_SETTINGS};

use super::{BuiltinCommand, Handler, VaggaError, output};

options! {
    struct Options {
        /// vagga.yaml (the default) or settings
        file: Option<String> = positional("of").complete(Words(&["vagga.yaml", "settings"])),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "schema",
    "Print a JSON Schema for editor validation and completion",
    &Handler::Standalone(|_, options| run(options)),
)
.examples(&["vagga schema > vagga.schema.json"])
.uncommon();

/// Prints the schema on a single line, because it is meant for programs.
fn run(options: Options) -> Result<u8, VaggaError> {
    let (name, kind) = match options.file.as_deref().unwrap_or_default() {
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
