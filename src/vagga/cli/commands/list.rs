//! The `vagga list` command, which lists the project's commands or containers.

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, flag, output,
};
use crate::listing::{self, CommandListOptions};

const CONTAINERS: VaggaCliOptionSpec = flag(&["--containers"], "List containers instead of commands");
const ALL: VaggaCliOptionSpec = flag(
    &["-A", "--all", "--hidden"],
    "Include built-in commands and hidden commands, whose names start with an underscore",
);
const BUILT_INS: VaggaCliOptionSpec = flag(&["--builtin"], "List built-in commands only");
const ZSH: VaggaCliOptionSpec = flag(&["--zsh"], "Print NAME:DESCRIPTION lines for zsh completion");
const NO_ALIASES: VaggaCliOptionSpec = flag(&["--no-aliases"], "Omit aliases");
const VERBOSE: VaggaCliOptionSpec = flag(&["-v", "--verbose"], "Show the file that defines each command");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "list",
    "List the project's commands or containers",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga list", "vagga list --containers"])
.flags(&[CONTAINERS, ALL, BUILT_INS, ZSH, NO_ALIASES, VERBOSE]);

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    if parsed.has(CONTAINERS.key) {
        return output::out(&listing::containers(&project.config));
    }
    let options = CommandListOptions {
        all: parsed.has(ALL.key),
        builtins: parsed.has(BUILT_INS.key),
        zsh: parsed.has(ZSH.key),
        no_aliases: parsed.has(NO_ALIASES.key),
        verbose: parsed.has(VERBOSE.key),
    };
    let text = listing::list(&project.config, options, &project.origins.commands);
    output::out(&text)
}
