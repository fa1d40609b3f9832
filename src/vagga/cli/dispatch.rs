//! The entry point of vagga, which parses the command line and dispatches to a command.
//!
//! The command line is parsed first, but configuration errors are reported before command-line errors.
//! `--help`, `--version` and the command listing do not access storage.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;

use sys::path::ConfinedRootDir;

use super::builtin::BuiltinCommand;
use super::commands;
use super::globals;
use super::import;
use super::invocation;
use super::listing;
use super::output;
use super::parser::{ParsedVaggaArgs, VaggaCliParseResult, GLOBAL_GRAMMAR};
use super::run::{self, RequestedProjectCommand};
use super::table::{RUN_MULTI, TOOL, VERSION};
use crate::config::compose::ProjectVariableSource;
use crate::config::load::{load_project_with, load_without_config};
use crate::config::{load_orphaned_project, lookup, owner, VaggaProject};
use crate::failure::{exit, VaggaError};
use crate::log;
use crate::options::VaggaGlobalOptions;
use crate::run::running_groups::RunningServiceGroups;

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

/// Finds and loads the project that contains the current directory.
pub fn project() -> Result<VaggaProject, VaggaError> {
    project_with(&VaggaGlobalOptions::default())
}

fn project_with(globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
    let passed = globals.use_env.iter().map(|name| (name.clone(), env_var(name)));
    let values = passed.chain(globals.environ.clone());
    let dir = current_dir()?;
    let variables = ProjectVariableSource {
        values: values.filter_map(|(name, value)| Some((name, value?))).collect(),
        is_deployment: globals.application.is_some(),
        deployed_paths: None,
        env_files: globals.env_files.iter().map(|file| dir.join(file)).collect(),
    };
    load_project_with(&dir, &env_var, variables).map_err(|failure| import::with_import_hint(failure, &dir))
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
    let project = project()?;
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

fn symlink_name(command: &crate::config::ProjectCommandConfig) -> Option<&str> {
    command.common().symlink_name.as_deref()
}

/// Parses and runs the command line when the program is invoked as `vagga` and not through a command's
/// symlink.
fn run_command_line(args: Vec<OsString>) -> Result<u8, VaggaError> {
    let outcome = match invocation::utf8_args(args.into_iter()) {
        Ok(args) => GLOBAL_GRAMMAR.parse(&args),
        Err(failure) => return project().and(Err(failure)),
    };
    match outcome {
        VaggaCliParseResult::Help(_) => output::out(&help()),
        VaggaCliParseResult::UsageError(text) => project().and(Err(super::arguments::usage_error(text))),
        VaggaCliParseResult::Success(parsed) if parsed.has(VERSION.key) => output::out(&version()),
        VaggaCliParseResult::Success(parsed) => run_parsed(&parsed),
    }
}

/// Returns the text of `--help`. The built-in commands are listed before the options because more readers
/// look for them.
fn help() -> String {
    let text = GLOBAL_GRAMMAR.help();
    let (introduction, options) = text.split_at(text.find("\nPositional arguments:").unwrap_or(text.len()));
    [
        introduction,
        &commands::help_sections(),
        options,
        &TOOL.exit_help(),
    ]
    .concat()
}

/// Returns the text of `--version`.
pub fn version() -> String {
    format!("v{}\n", env!("CARGO_PKG_VERSION"))
}

/// Runs the command selected by a successfully parsed command line.
fn run_parsed(parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let globals = globals::read(parsed);
    if let Some(application) = &globals.application {
        return commands::application::run_on(application, &globals, parsed);
    }
    let multi_commands = parsed.values(RUN_MULTI.key);
    let Some((command_name, args)) = parsed.positionals.split_first() else {
        let project = checked_project(&globals)?;
        return if multi_commands.is_empty() {
            overview(&project)
        } else {
            run_multi(&project, globals, multi_commands)
        };
    };
    if !multi_commands.is_empty() {
        let text = GLOBAL_GRAMMAR.usage_error(&format!("Unexpected argument {command_name}"));
        return project().and(Err(super::arguments::usage_error(text)));
    }
    let is_not_overridden = |builtin: &&BuiltinCommand| {
        let is_project_command =
            || project_with(&globals).is_ok_and(|project| project.config.command(command_name).is_some());
        !builtin.is_overridable || !is_project_command()
    };
    match BuiltinCommand::find(command_name).filter(is_not_overridden) {
        Some(builtin) => builtin.run(&globals, args),
        None => {
            let project = checked_project(&globals)?;
            project.log_compose_warnings();
            let requested = RequestedProjectCommand {
                name_or_alias: command_name.clone(),
                args: args.to_vec(),
            };
            run::run_commands(&project, globals, vec![requested])
        }
    }
}

/// Loads the project and checks its owner, unless `--ignore-owner-check` is given.
pub fn checked_project(globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
    let mut project = project_with(globals)?;
    project.settings.verbose |= globals.verbose;
    if !globals.ignore_owner_check {
        owner::check(&project)?;
    }
    Ok(project)
}

/// Like [`checked_project`], but tolerates an invalid or deleted configuration while a service group is running.
/// A background group has no terminal, so the user could not stop it otherwise.
pub fn project_to_control(globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
    let with_running_group = || {
        let dir = current_dir().ok()?;
        let root = lookup::find(&dir)
            .ok()
            .map(|files| files.root)
            .or_else(|| lookup::find_orphaned_project(&dir))?;
        let project = load_without_config(root, &env_var).ok()?;
        // Listing the groups would create the storage.
        let may_list = ConfinedRootDir::open(&project.root)
            .and_then(|root| root.lstat(".vagga"))
            .is_ok()
            && (globals.ignore_owner_check || owner::check(&project).is_ok());
        (may_list && RunningServiceGroups::for_project(&project).ok()?.has_group()).then_some(project)
    };
    match checked_project(globals) {
        Err(failure) if failure.exit == exit::CONFIG => {
            let project = with_running_group().ok_or(failure)?;
            ::log::warn!("cannot load the project's configuration; `vagga _check` shows the problem");
            Ok(project)
        }
        result => result,
    }
}

/// Returns the project that `_clean --everything` cleans. If the nearest project directory has images but its
/// configuration file was deleted, returns that project and not a project in a parent directory.
pub fn project_to_remove(globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
    let Some(project) = load_orphaned_project(&current_dir()?, &env_var)? else {
        return checked_project(globals);
    };
    if !globals.ignore_owner_check {
        owner::check(&project)?;
    }
    Ok(project)
}

/// Prints the list of commands to stderr and returns exit code 127, as for a command that was not found.
pub fn overview(project: &VaggaProject) -> Result<u8, VaggaError> {
    output::err(&listing::overview(&project.config));
    Ok(exit::NO_COMMAND)
}

fn run_multi(
    project: &VaggaProject,
    globals: VaggaGlobalOptions,
    multi_commands: Vec<String>,
) -> Result<u8, VaggaError> {
    for command_name in &multi_commands {
        if BuiltinCommand::find(command_name).is_some() && project.config.command(command_name).is_none() {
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
