//! The `vagga dump_config` command, which prints the configuration as JSON.

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, flag, output,
};

const PRETTY: VaggaCliOptionSpec = flag(&["--pretty"], "Indent the output");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "dump_config",
    "Print the configuration, including mixins, as JSON",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga dump_config --pretty"])
.flags(&[PRETTY])
.uncommon();

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let text = if parsed.has(PRETTY.key) {
        serde_json::to_string_pretty(&project.config)
    } else {
        serde_json::to_string(&project.config)
    };
    let text = text.map_err(|e| {
        VaggaError::new(format!(
            "cannot write the configuration as JSON: {e}; please report this bug"
        ))
    })?;
    output::out(&(text + "\n"))
}
