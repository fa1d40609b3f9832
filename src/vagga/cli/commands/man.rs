//! The `vagga man` command, which prints a man page.

use common::cli::ShellCompletionKind::Words;
use common::cli::{options, positional};

use super::{BuiltinCommand, Handler, VaggaError, output};
use crate::{manual, manual_config};

options! {
    struct Options {
        /// vagga (the default) or vagga.yaml
        page: Option<String> = positional("page").complete(Words(&["vagga", "vagga.yaml"])),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "man",
    "Print a manual page in roff format",
    &Handler::Standalone(|_, options| run(options)),
)
.examples(&["vagga man | man -l -", "vagga man vagga.yaml | man -l -"])
.uncommon();

fn run(options: Options) -> Result<u8, VaggaError> {
    match options.page.as_deref().unwrap_or_default() {
        "" | "vagga" => output::out(&manual::page()),
        "vagga.yaml" => output::out(&manual_config::page()),
        other => {
            Err(COMMAND.usage_failure(&format!("Invalid value {other:?}: expected vagga or vagga.yaml")))
        }
    }
}
