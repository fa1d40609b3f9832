//! Runs project commands: parses their arguments, adds prerequisites, builds the containers and starts the
//! processes.

use std::cell::RefCell;
use std::collections::BTreeSet;

use super::arguments::{self, Request};
use super::names;
use super::output;
use super::prerequisites::{self, Task};
use crate::config::problem::shown;
use crate::vagga::build;
use crate::vagga::config::{cross, MainCommand, Project};
use crate::vagga::failure::{exit, Failure};
use crate::vagga::options::{BuildMode, Globals};
use crate::vagga::run;
use crate::vagga::run::make::persistent;
use crate::vagga::run::make::place::Inside;
use crate::vagga::run::watch::background::{is_services, Begun, Behind, Services};
use crate::vagga::storage::Storage;

/// A project command as it appears on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    /// The command's name or alias.
    pub typed: String,
    /// The arguments that follow the name.
    pub args: Vec<String>,
}

/// Runs commands in sequence, with their prerequisites first. Stops at the first non-zero exit code and
/// returns it.
///
/// The arguments of all commands are parsed before anything is built, and all containers are built before
/// anything runs.
pub fn commands(project: &Project, mut globals: Globals, wanted: Vec<Wanted>) -> Result<u8, Failure> {
    let mut requested = Vec::new();
    for Wanted { typed, args } in wanted {
        let (name, command) = names::find(&project.config, &typed)?;
        match arguments::read(name, command, &args)? {
            Request::Help(text) => return output::out(&shown(&text)),
            Request::Run(arguments, mode) => {
                globals.build_mode = mode.unwrap_or(globals.build_mode);
                let name = name.to_string();
                requested.push(Task { name, arguments });
            }
        }
    }
    check_use_env(&globals)?;
    let storage = Storage::open(project)?;
    let typed: Vec<String> = requested.iter().map(|task| task.name.clone()).collect();
    let missing = RefCell::new(BTreeSet::new());
    let tasks = match globals.no_prerequisites {
        true => requested,
        false => {
            let volumes = storage.base.join(".volumes");
            let is_missing = |name: &str| {
                let is_there = volumes.join(name).symlink_metadata().is_ok();
                if !is_there {
                    missing.borrow_mut().insert(name.to_string());
                }
                !is_there
            };
            prerequisites::expand(&project.config, requested, &is_missing)?
        }
    };
    let mut containers: Vec<String> = Vec::new();
    for task in &tasks {
        for name in prerequisites::containers(&project.config, task)? {
            if !containers.contains(&name) {
                containers.push(name);
            }
        }
    }
    ensure(project, &storage, &containers, globals.build_mode)?;
    if globals.containers_only {
        return Ok(0);
    }
    let sequence = Sequence {
        project,
        storage: &storage,
        globals: &globals,
        typed,
        missing: missing.into_inner(),
    };
    sequence.run(&tasks)
}

/// The shared state for running a list of commands one after another.
struct Sequence<'a> {
    project: &'a Project,
    storage: &'a Storage,
    globals: &'a Globals,
    /// The commands that the user requested. All other tasks are their prerequisites.
    typed: Vec<String>,
    /// Persistent volumes that were not yet initialized when the sequence started.
    missing: BTreeSet<String>,
}

impl Sequence<'_> {
    /// Runs `tasks` in order. Service groups keep running in the background until the end, and are then
    /// stopped in reverse order.
    fn run(&self, tasks: &[Task]) -> Result<u8, Failure> {
        let mut running = Vec::new();
        let status = self.each(tasks, &mut running);
        while let Some(services) = running.pop() {
            drop(services);
        }
        status
    }

    fn each(&self, tasks: &[Task], running: &mut Vec<Services>) -> Result<u8, Failure> {
        for (index, task) in tasks.iter().enumerate() {
            running.iter_mut().try_for_each(Services::check)?;
            if self.is_done(task)? {
                continue;
            }
            let is_last = index + 1 == tasks.len();
            let status = self.one(task, is_last, running)?;
            if status != 0 {
                return Ok(status);
            }
        }
        Ok(0)
    }

    fn one(&self, task: &Task, is_last: bool, running: &mut Vec<Services>) -> Result<u8, Failure> {
        let (project, globals) = (self.project, self.globals);
        let needed = prerequisites::all_before(&project.config, task, &self.typed);
        let needed: Vec<&Services> = running.iter().filter(|s| needed.contains(s.name())).collect();
        let behind = Behind::new(&needed).map_err(|f| f.about(format!("command {:?}", task.name)))?;
        let (name, arguments) = (task.name.as_str(), &task.arguments);
        let begun = match project.config.commands.get(name) {
            Some(command @ MainCommand::Supervise(group)) if !is_last && is_services(command) => {
                run::services(project, globals, (name, group), arguments, &behind)?
            }
            _ => Begun::Ended(run::command(project, globals, name, arguments, &behind)?),
        };
        match begun {
            Begun::Ended(status) => Ok(status),
            Begun::Ready(services) => {
                running.push(services);
                Ok(0)
            }
        }
    }

    /// Returns true if `task` was added to initialize volumes that another process has initialized in the
    /// meantime.
    fn is_done(&self, task: &Task) -> Result<bool, Failure> {
        if self.typed.contains(&task.name) {
            return Ok(false);
        }
        let fills =
            |volume: &&String| cross::init_commands(&self.project.config, volume).any(|c| c == task.name);
        let mut volumes = self.missing.iter().filter(fills).peekable();
        let any = volumes.peek().is_some();
        let filled = |volume: &String| persistent::is_filled(self.storage, volume);
        Ok(any
            && volumes
                .map(filled)
                .collect::<Result<Vec<_>, _>>()?
                .iter()
                .all(|f| *f))
    }
}

/// Builds the required containers and runs `argv` in `container`. Implements `vagga _run`.
pub fn in_container(
    project: &Project,
    globals: &Globals,
    container: &str,
    writable: bool,
    argv: &[String],
    inside: Option<&Inside>,
) -> Result<u8, Failure> {
    check_use_env(globals)?;
    let containers = prerequisites::containers_of_run(&project.config, container)?;
    let storage = Storage::open(project)?;
    ensure(project, &storage, &containers, globals.build_mode)?;
    if globals.containers_only {
        return Ok(0);
    }
    run::in_container((project, &storage), globals, container, writable, argv, inside)
}

/// Brings `containers` up to date, in order.
fn ensure(
    project: &Project,
    storage: &Storage,
    containers: &[String],
    mode: BuildMode,
) -> Result<(), Failure> {
    let mode = match mode {
        BuildMode::Normal if !project.settings.version_check => BuildMode::NoVersionCheck,
        mode => mode,
    };
    build::ensure_for_commands(project, storage, containers, mode)
}

/// Rejects `-e NAME=VALUE`, which is a common mistake for `-E`, with exit code 126.
fn check_use_env(globals: &Globals) -> Result<(), Failure> {
    match globals.use_env.iter().find(|name| name.contains('=')) {
        None => Ok(()),
        Some(name) => {
            let message =
                format!("invalid argument {name:?} for -e/--use-env: a variable name cannot contain `=`");
            Err(Failure::new(message)
                .with_exit(exit::CONFIG)
                .with_hint("to set an environment variable, use -E/--env/--environ NAME=VALUE"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn use_env_takes_names_only() {
        let globals = |name: &str| Globals {
            use_env: vec![name.into()],
            ..Globals::default()
        };
        assert_eq!(check_use_env(&globals("A")), Ok(()));
        let e = check_use_env(&globals("key=value")).unwrap_err();
        assert_eq!(e.exit, 126);
        for part in [
            "invalid argument",
            "cannot contain `=`",
            "-e",
            "--use-env",
            "-E",
            "--environ",
        ] {
            assert!(e.report().contains(part), "{part}: {e}");
        }
    }
}
