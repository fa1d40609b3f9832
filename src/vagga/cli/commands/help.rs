//! The `vagga help` command, which shows the help of a project command or built-in command.

use common::cli::help_screen::FULL_HELP_OPTION;
use common::cli::{EarlyExit, flag, options, positional};
use common::config::problem::sanitize_for_terminal;

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, names, output};
use crate::table::COMMANDS;
use crate::{arguments, dispatch, help, project, resolve};

options! {
    struct Options {
        /// List all built-in commands
        all: bool = flag(&["--all"]),
        /// Name of the command (default: list the commands)
        name: Option<String> = positional("name").complete(COMMANDS),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "help",
    "Show the help of a project command or built-in command",
    &Handler::<Options>::RawArgs(run),
)
.examples(&["vagga help test", "vagga help run", "vagga help --all"])
.uncommon();

/// Shows the requested help. `-h` and `--help` are ignored next to a command name, because zsh completion
/// adds them.
fn run(globals: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
    let is_help = |a: &String| a == "-h" || a == "--help";
    let rest: Vec<String> = args.iter().filter(|a| !is_help(a)).cloned().collect();
    let args = if rest.is_empty() { args } else { &rest };
    let options: Options = match COMMAND.read(args) {
        Err(EarlyExit::Help) => return output::out(&COMMAND.help(args)),
        Err(EarlyExit::UsageError(text)) => return Err(arguments::usage_error(text)),
        Ok(options) => options,
    };
    if options.all {
        return output::out(super::help_sections().trim_start());
    }
    let Some(name) = &options.name else {
        if globals.has_plain_name() {
            return output::out(&help::first_screen());
        }
        return dispatch::overview(&project::load_to_describe(globals)?);
    };
    let resolved = resolve::builtin(name, &mut vec!["--help".into()], &mut globals.clone())?;
    let local = BuiltinCommand::find_typed(super::ALL, name).filter(|_| name.starts_with('_'));
    if let Some(builtin) = local.or(resolved) {
        return output::out(&builtin.help(&[FULL_HELP_OPTION.into()]));
    }
    let project = project::load_to_describe(globals)?;
    match project.config.commands.get(name) {
        Some(command) => output::out(&sanitize_for_terminal(&arguments::help(name, command)?)),
        None => {
            let failure = VaggaError::new(format!(
                "command {name:?} not found; `vagga list` shows the commands"
            ));
            Err(names::with_suggestion(failure, name, &project.config))
        }
    }
}
