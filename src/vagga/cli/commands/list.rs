//! The `vagga _list` command, which lists the project's commands or containers.

use super::{flag, output, BuiltIn, Failure, Flag, Globals, Parsed, Project, Work};
use crate::vagga::cli::listing::{self, Options};

const CONTAINERS: Flag = flag(&["--containers"], "List containers instead of commands");
const ALL: Flag = flag(
    &["-A", "--all", "--hidden"],
    "Include built-in commands and hidden commands, whose names start with an underscore",
);
const BUILT_INS: Flag = flag(&["--builtin"], "List built-in commands only");
const ZSH: Flag = flag(&["--zsh"], "Print NAME:DESCRIPTION lines for zsh completion");
const NO_ALIASES: Flag = flag(&["--no-aliases"], "Omit aliases");
const VERBOSE: Flag = flag(&["-v", "--verbose"], "Show the file that defines each command");

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_list",
    "List the project's commands or containers",
    Work::Project(run),
)
.examples(&["vagga _list", "vagga _list --containers"])
.flags(&[CONTAINERS, ALL, BUILT_INS, ZSH, NO_ALIASES, VERBOSE]);

fn run(project: &Project, _: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    if parsed.has(CONTAINERS.key) {
        return output::out(&listing::containers(&project.config));
    }
    let options = Options {
        all: parsed.has(ALL.key),
        builtins: parsed.has(BUILT_INS.key),
        zsh: parsed.has(ZSH.key),
        no_aliases: parsed.has(NO_ALIASES.key),
        verbose: parsed.has(VERBOSE.key),
    };
    let text = listing::list(&project.config, options, &project.origins.commands);
    output::out(&text)
}
