//! The `vagga _help` command, which shows the help of a project command or built-in command.

use common::cli::{PositionalArg, PositionalArgArity};
use common::config::problem::sanitize_for_terminal;

use super::{names, output, BuiltinCommand, BuiltinCommandHandler, VaggaError, VaggaGlobalOptions};
use crate::cli::parser::VaggaCliParseResult;
use crate::cli::table::COMMANDS;
use crate::cli::{arguments, dispatch};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_help",
    "Show the help of a project command or built-in command",
    BuiltinCommandHandler::RawArgs(run),
)
.examples(&["vagga _help test", "vagga _help _run"])
.positionals(&[PositionalArg {
    name: "name",
    arity: PositionalArgArity::Optional,
    help: "Name of the command (default: list the project's commands)",
    completion: COMMANDS,
}])
.uncommon();

/// Shows the requested help. `-h` and `--help` are ignored next to a command name, because zsh completion
/// adds them.
fn run(globals: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
    let is_help = |a: &String| a == "-h" || a == "--help";
    let rest: Vec<String> = args.iter().filter(|a| !is_help(a)).cloned().collect();
    let parsed = match COMMAND.parse(if rest.is_empty() { args } else { &rest }) {
        VaggaCliParseResult::Help(text) => return output::out(&text),
        VaggaCliParseResult::UsageError(text) => return Err(arguments::usage_error(text)),
        VaggaCliParseResult::Success(parsed) => parsed,
    };
    let Some(name) = parsed.positionals.first() else {
        return dispatch::overview(&dispatch::checked_project(globals)?);
    };
    if let Some(builtin) = BuiltinCommand::find(name) {
        return output::out(&builtin.help());
    }
    let project = dispatch::checked_project(globals)?;
    match project.config.commands.get(name) {
        Some(command) => output::out(&sanitize_for_terminal(&arguments::help(name, command)?)),
        None => {
            let failure = VaggaError::new(format!(
                "command {name:?} not found; `vagga _list` shows the commands"
            ));
            Err(names::with_suggestion(failure, name, &project.config))
        }
    }
}
