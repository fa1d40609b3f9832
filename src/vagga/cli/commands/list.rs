//! The `vagga list` command, which lists the project's commands or containers.

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, output};
use crate::listing::{self, CommandListOptions};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "list",
    "List the project's commands or containers",
    &Handler::Project(run),
)
.examples(&["vagga list", "vagga list --containers"]);

fn run(
    project: &VaggaProject,
    _: &VaggaGlobalOptions,
    options: CommandListOptions,
) -> Result<u8, VaggaError> {
    if options.containers {
        return output::out(&listing::containers(&project.config));
    }
    let text = listing::list(&project.config, options, &project.origins.commands);
    output::out(&text)
}
