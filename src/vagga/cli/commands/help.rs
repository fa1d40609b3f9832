//! The `vagga _help` command, which shows the help of a project command or built-in command.

use super::{names, output, BuiltIn, Failure, Globals, Work};
use crate::cli::{Arity, Positional};
use crate::config::problem::shown;
use crate::vagga::cli::parser::Outcome;
use crate::vagga::cli::table::COMMANDS;
use crate::vagga::cli::{arguments, dispatch};

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_help",
    "Show the help of a project command or built-in command",
    Work::Words(run),
)
.examples(&["vagga _help test", "vagga _help _run"])
.positionals(&[Positional {
    name: "name",
    arity: Arity::Optional,
    help: "Name of the command (default: list the project's commands)",
    offer: COMMANDS,
}])
.rare();

/// Shows the requested help. `-h` and `--help` are ignored next to a command name, because zsh completion
/// adds them.
fn run(globals: &Globals, args: &[String]) -> Result<u8, Failure> {
    let is_help = |a: &String| a == "-h" || a == "--help";
    let rest: Vec<String> = args.iter().filter(|a| !is_help(a)).cloned().collect();
    let parsed = match COMMAND.parse(if rest.is_empty() { args } else { &rest }) {
        Outcome::Help(text) => return output::out(&text),
        Outcome::Wrong(text) => return Err(arguments::usage_error(text)),
        Outcome::Right(parsed) => parsed,
    };
    let Some(name) = parsed.positionals.first() else {
        return dispatch::overview(&dispatch::checked_project(globals)?);
    };
    if let Some(builtin) = BuiltIn::find(name) {
        return output::out(&builtin.help());
    }
    let project = dispatch::checked_project(globals)?;
    match project.config.commands.get(name) {
        Some(command) => output::out(&shown(&arguments::help(name, command)?)),
        None => {
            let failure = Failure::new(format!("command {name:?} not found"));
            Err(names::with_suggestion(failure, name, &project.config))
        }
    }
}
