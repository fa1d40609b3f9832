//! The `vagga version` command, which is Compose's spelling of `--version`.

use common::cli::{flag, options};

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, output};
use crate::dispatch::version;

options! {
    struct Options {
        /// Print only the number
        short: bool = flag(&["--short"]),
    }
}

pub const COMMAND: BuiltinCommand =
    BuiltinCommand::new("version", "Show vagga's version", &Handler::Standalone(run))
        .examples(&["vagga version --short"])
        .uncommon()
        .overridable();

fn run(_: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    if options.short {
        output::out(version().trim_start_matches('v'))
    } else {
        output::out(&format!("vagga version {}", version()))
    }
}
