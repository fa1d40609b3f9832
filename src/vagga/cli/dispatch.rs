//! The entry point of vagga, which parses the command line and dispatches to a command.
//!
//! The command line is parsed first, but configuration errors are reported before command-line errors.
//! `--help`, `--version` and the command listing do not access storage.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;

use super::builtin::BuiltIn;
use super::commands;
use super::globals;
use super::import;
use super::invocation;
use super::listing;
use super::output;
use super::parser::{Grammar, Outcome, Parsed};
use super::run::{self, Wanted};
use super::table::{RUN_MULTI, TOOL, VERSION};
use crate::vagga::config::{load_abandoned, load_project, owner, Project};
use crate::vagga::failure::{exit, Failure};
use crate::vagga::log;
use crate::vagga::options::Globals;

/// Runs vagga with the process's arguments, environment and current directory, and returns the exit code.
pub fn main() -> u8 {
    log::start(&variable);
    let mut args = env::args_os();
    let program = args.next().unwrap_or_else(|| "vagga".into());
    let result = match invocation::link_name(&program) {
        Some(name) => by_link(&name, args.collect()),
        None => by_options(args.collect()),
    };
    result.unwrap_or_else(|failure| {
        output::failure(&failure);
        failure.exit
    })
}

/// Returns the value of an environment variable if it is set and is valid UTF-8.
pub fn variable(name: &str) -> Option<String> {
    env::var(name).ok()
}

/// Finds and loads the project that contains the current directory.
pub fn project() -> Result<Project, Failure> {
    let dir = current_dir()?;
    load_project(&dir, &variable).map_err(|failure| import::advised(failure, &dir))
}

/// Returns the current directory. Fails with exit code 126.
pub fn current_dir() -> Result<PathBuf, Failure> {
    env::current_dir().map_err(|e| {
        Failure::new(format!(
            "cannot determine the current directory: {e}; if it was deleted, change to the project \
             directory again"
        ))
        .with_exit(exit::CONFIG)
    })
}

/// Handles an invocation through a command's symlink. All arguments are passed to that command.
fn by_link(name: &str, args: Vec<OsString>) -> Result<u8, Failure> {
    let project = project()?;
    if !project.settings.run_symlinks_as_commands {
        return by_options(args);
    }
    owner::check(&project)?;
    let linked = |(_, c): &(&String, &_)| command_link(c) == Some(name);
    let Some((command, _)) = project.config.commands.iter().find(linked) else {
        let message = format!("cannot find a command for the symlink {name:?}");
        return Err(Failure::new(message)
            .with_exit(exit::NO_COMMAND)
            .with_hint(format!(
                "no command in {:?} sets symlink-name: {name}",
                project.root
            )));
    };
    let wanted = Wanted {
        typed: command.clone(),
        args: invocation::utf8(args.into_iter())?,
    };
    run::commands(&project, Globals::default(), vec![wanted])
}

fn command_link(command: &crate::vagga::config::MainCommand) -> Option<&str> {
    command.common().symlink_name.as_deref()
}

/// Handles a normal invocation as `vagga`.
fn by_options(args: Vec<OsString>) -> Result<u8, Failure> {
    let outcome = match invocation::utf8(args.into_iter()) {
        Ok(args) => Grammar::GLOBAL.parse(&args),
        Err(failure) => return project().and(Err(failure)),
    };
    match outcome {
        Outcome::Help(_) => output::out(&help()),
        Outcome::Wrong(text) => project().and(Err(super::arguments::usage_error(text))),
        Outcome::Right(parsed) if parsed.has(VERSION.key) => output::out(&version()),
        Outcome::Right(parsed) => parsed_line(&parsed),
    }
}

/// Returns the text of `--help`. The built-in commands are listed before the options because more readers
/// look for them.
fn help() -> String {
    let text = Grammar::GLOBAL.help();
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
fn parsed_line(parsed: &Parsed) -> Result<u8, Failure> {
    let globals = globals::read(parsed);
    let several = parsed.values(RUN_MULTI.key);
    let Some((typed, args)) = parsed.positionals.split_first() else {
        let project = checked_project(&globals)?;
        return match several.is_empty() {
            true => overview(&project),
            false => multi(&project, globals, several),
        };
    };
    if !several.is_empty() {
        let text = Grammar::GLOBAL.wrong(&format!("Unexpected argument {typed}"));
        return project().and(Err(super::arguments::usage_error(text)));
    }
    let is_free = |builtin: &&BuiltIn| {
        let own = || project().is_ok_and(|project| project.config.command(typed).is_some());
        !builtin.yields || !own()
    };
    match BuiltIn::find(typed).filter(is_free) {
        Some(builtin) => builtin.run(&globals, args),
        None => {
            let project = checked_project(&globals)?;
            let wanted = Wanted {
                typed: typed.clone(),
                args: args.to_vec(),
            };
            run::commands(&project, globals, vec![wanted])
        }
    }
}

/// Loads the project and checks its owner, unless `--ignore-owner-check` is given.
pub fn checked_project(globals: &Globals) -> Result<Project, Failure> {
    let mut project = project()?;
    project.settings.verbose |= globals.verbose;
    if !globals.ignore_owner_check {
        owner::check(&project)?;
    }
    Ok(project)
}

/// Returns the project for `_clean --everything`. A project whose configuration file is missing is preferred
/// over an enclosing project.
pub fn project_to_remove(globals: &Globals) -> Result<Project, Failure> {
    let Some(project) = load_abandoned(&current_dir()?, &variable)? else {
        return checked_project(globals);
    };
    if !globals.ignore_owner_check {
        owner::check(&project)?;
    }
    Ok(project)
}

/// Prints the list of commands to stderr and returns exit code 127, as for a command that was not found.
pub fn overview(project: &Project) -> Result<u8, Failure> {
    output::err(&listing::overview(&project.config));
    Ok(exit::NO_COMMAND)
}

fn multi(project: &Project, globals: Globals, several: Vec<String>) -> Result<u8, Failure> {
    for typed in &several {
        if BuiltIn::find(typed).is_some() && project.config.command(typed).is_none() {
            let message = format!("built-in command {typed:?} cannot be used with --run-multi");
            return Err(Failure::new(message));
        }
    }
    let wanted = |typed| Wanted {
        typed,
        args: Vec::new(),
    };
    run::commands(project, globals, several.into_iter().map(wanted).collect())
}
