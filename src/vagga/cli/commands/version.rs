//! The `vagga version` command, which is Compose's spelling of `--version`.

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, flag, output,
};
use crate::dispatch::version;

const SHORT: VaggaCliOptionSpec = flag(&["--short"], "Print only the number");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "version",
    "Show vagga's version",
    BuiltinCommandHandler::Standalone(run),
)
.examples(&["vagga version --short"])
.flags(&[SHORT])
.uncommon()
.overridable();

fn run(_: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    if parsed.has(SHORT.key) {
        output::out(version().trim_start_matches('v'))
    } else {
        output::out(&format!("vagga version {}", version()))
    }
}
