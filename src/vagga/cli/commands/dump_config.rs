//! The `vagga dump_config` command, which prints the configuration as JSON.

use common::cli::{flag, options};

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, output};

options! {
    struct Options {
        /// Indent the output
        pretty: bool = flag(&["--pretty"]),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "dump_config",
    "Print the configuration, including mixins, as JSON",
    &Handler::Project(run),
)
.examples(&["vagga dump_config --pretty"])
.uncommon();

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let text = if options.pretty {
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
