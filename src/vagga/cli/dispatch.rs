//! The entry point of vagga, which parses the command line and dispatches to a command.
//!
//! The command line is parsed first, but configuration errors are reported before command-line errors.
//! `--help`, `--version` and the command listing do not access storage.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;

use common::cli::EarlyExit;
use vagga_base::failure::{VaggaError, exit};
use vagga_base::log;
use vagga_base::options::{FILE, PROJECT_DIRECTORY, VaggaGlobalOptions};
use vagga_project::config::{VaggaProject, owner};

use super::builtin::BuiltinCommand;
use super::resolve;
use super::run::{self, RequestedProjectCommand};
use super::table::{GLOBAL_GRAMMAR, GlobalOptions};
use super::{commands, compose_consent, globals, help, invocation, listing, output, project};

/// Runs vagga with the process's arguments, environment and current directory, and returns the exit code.
pub fn main() -> u8 {
    log::start(&env_var);
    let mut args = env::args_os();
    let program = args.next().unwrap_or_else(|| "vagga".into());
    let result = match invocation::link_name(&program) {
        Some(name) => run_via_symlink(&name, args.collect()),
        None => run_command_line(args.collect()),
    };
    result.unwrap_or_else(|failure| {
        output::print_failure(&failure);
        failure.exit
    })
}

/// Returns the value of an environment variable if it is set and is valid UTF-8.
pub fn env_var(name: &str) -> Option<String> {
    env::var(name).ok()
}

/// Returns the current directory. Fails with exit code 126.
pub fn current_dir() -> Result<PathBuf, VaggaError> {
    env::current_dir().map_err(|e| {
        VaggaError::new(format!(
            "cannot determine the current directory: {e}; if it was deleted, change to the project \
             directory again"
        ))
        .with_exit(exit::CONFIG)
    })
}

/// Runs a project command when vagga is invoked through a symlink with that command's `symlink-name`. All
/// arguments are passed to the command.
fn run_via_symlink(name: &str, args: Vec<OsString>) -> Result<u8, VaggaError> {
    let project = project::load_with(&VaggaGlobalOptions::default(), compose_consent::decide_variables)?;
    if !project.settings.run_symlinks_as_commands {
        return run_command_line(args);
    }
    owner::check(&project)?;
    let linked = |(_, c): &(&String, &_)| symlink_name(c) == Some(name);
    let Some((command, _)) = project.config.commands.iter().find(linked) else {
        let message = format!("cannot find a command for the symlink {name:?}");
        return Err(VaggaError::new(message)
            .with_exit(exit::NO_COMMAND)
            .with_hint(format!(
                "add `symlink-name: {name}` to a command in the vagga.yaml of {:?}, or remove the symlink",
                project.root
            )));
    };
    let requested = RequestedProjectCommand {
        name_or_alias: command.clone(),
        args: invocation::utf8_args(args.into_iter())?,
    };
    run::run_commands(&project, VaggaGlobalOptions::default(), vec![requested])
}

fn symlink_name(command: &vagga_project::config::ProjectCommandConfig) -> Option<&str> {
    command.common().symlink_name.as_deref()
}

/// Parses and runs the command line when the program is invoked as `vagga` and not through a command's
/// symlink.
fn run_command_line(args: Vec<OsString>) -> Result<u8, VaggaError> {
    let mut selectors = FILE.names.iter().chain(PROJECT_DIRECTORY.names);
    let selects_project = selectors.any(|name| args.iter().any(|arg| arg == name));
    let wants_full_help = args
        .iter()
        .any(|arg| arg == common::cli::help_screen::FULL_HELP_OPTION);
    let outcome = match invocation::utf8_args(args.into_iter()) {
        Ok(args) => GLOBAL_GRAMMAR.read::<GlobalOptions>(&args),
        Err(failure) => return project::load_default().and(Err(failure)),
    };
    match outcome {
        Err(EarlyExit::Help) if wants_full_help => output::out(&help::with_options()),
        Err(EarlyExit::Help) => output::out(&help::first_screen()),
        // An error about the default project would be misleading.
        Err(EarlyExit::UsageError(text)) if selects_project => Err(super::arguments::usage_error(text)),
        Err(EarlyExit::UsageError(text)) => {
            project::load_default().and(Err(super::arguments::usage_error(text)))
        }
        Ok(options) if options.version => output::out(&version()),
        Ok(options) => run_parsed(&options),
    }
}

/// Returns the text of `--version`.
pub fn version() -> String {
    format!("v{}\n", env!("CARGO_PKG_VERSION"))
}

/// Runs the command selected by a successfully parsed command line.
fn run_parsed(options: &GlobalOptions) -> Result<u8, VaggaError> {
    let mut globals = options.globals.clone();
    globals.project_name.take_if(|name| name.is_empty());
    let multi_commands = std::mem::take(&mut globals.run_multi);
    let Some(name) = &options.command else {
        globals::check(&globals, options, None)?;
        return if multi_commands.is_empty() {
            overview(&project::load_to_describe(&globals)?)
        } else {
            run_multi(&project::load_checked(&globals)?, globals, multi_commands)
        };
    };
    if !multi_commands.is_empty() {
        let text = GLOBAL_GRAMMAR.usage_error(&format!("Unexpected argument {name}"));
        return project::load_default().and(Err(super::arguments::usage_error(text)));
    }
    let mut args = options.args.clone();
    let builtin = resolve::builtin(name, &mut args, &mut globals)?;
    globals::check(&globals, options, builtin)?;
    if let Some(builtin) = builtin {
        return builtin.run(&globals, &args);
    }
    let project = project::load_checked(&globals)?;
    if let Some(application) = &globals.application {
        return commands::application::run_project_command(&project, application, name, &args);
    }
    project.log_compose_warnings();
    if project.is_compose_group(name) {
        args.iter()
            .try_for_each(|service| compose_consent::refuse_left_out(&project, service))?;
    }
    let requested = RequestedProjectCommand {
        name_or_alias: name.clone(),
        args,
    };
    run::run_commands(&project, globals, vec![requested])
}

/// Prints the list of commands to stderr and returns exit code 127, as for a command that was not found.
pub fn overview(project: &VaggaProject) -> Result<u8, VaggaError> {
    output::err(&listing::overview(&project.config));
    if project.config.compose.is_some() {
        output::err(&help::everyday_commands());
    }
    Ok(exit::NO_COMMAND)
}

fn run_multi(
    project: &VaggaProject,
    globals: VaggaGlobalOptions,
    multi_commands: Vec<String>,
) -> Result<u8, VaggaError> {
    for command_name in &multi_commands {
        if BuiltinCommand::find_typed(commands::ALL, command_name).is_some()
            && project.config.command(command_name).is_none()
        {
            let message = format!(
                "built-in command {command_name:?} cannot be used with --run-multi; run it separately"
            );
            return Err(VaggaError::new(message));
        }
    }
    project.log_compose_warnings();
    let to_request = |command_name| RequestedProjectCommand {
        name_or_alias: command_name,
        args: Vec::new(),
    };
    run::run_commands(
        project,
        globals,
        multi_commands.into_iter().map(to_request).collect(),
    )
}
