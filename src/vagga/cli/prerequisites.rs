//! Plans the execution of a command line: adds prerequisites before the requested commands and determines the
//! required containers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use super::names;
use crate::vagga::config::cross;
use crate::vagga::config::{CommandInfo, Config, MainCommand, SuperviseInfo, Volume};
use crate::vagga::failure::Failure;
use crate::vagga::run::Arguments;

/// A project command to run, with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    /// The command's primary name, never an alias.
    pub name: String,
    pub arguments: Arguments,
}

/// Inserts prerequisites and the init commands of missing volumes before the requested commands, depth first.
///
/// Each added command appears once. The requested commands keep their order and may repeat. Cycles are
/// broken. `is_missing` returns true for a persistent volume that does not exist yet.
///
/// Fails with exit code 121 for an unknown command name or an invalid init command.
pub fn expand(
    config: &Config,
    requested: Vec<Task>,
    is_missing: &dyn Fn(&str) -> bool,
) -> Result<Vec<Task>, Failure> {
    let mut expansion = Expansion {
        config,
        is_missing,
        visited: requested.iter().map(|t| t.name.clone()).collect(),
        tasks: Vec::new(),
    };
    for task in requested {
        expansion.before(&task.name, &task.arguments, 0)?;
        expansion.tasks.push(task);
    }
    Ok(expansion.tasks)
}

/// Maximum length of a chain of prerequisites.
const MAX_DEPTH: usize = 1000;

struct Expansion<'a> {
    config: &'a Config,
    is_missing: &'a dyn Fn(&str) -> bool,
    /// Commands that were requested or already added, and must not be added again.
    visited: BTreeSet<String>,
    tasks: Vec<Task>,
}

impl Expansion<'_> {
    /// Adds the commands that must run before the command `name`.
    fn before(&mut self, name: &str, arguments: &Arguments, depth: usize) -> Result<(), Failure> {
        if depth > MAX_DEPTH {
            let message =
                format!("the prerequisites of {name:?} are nested more than {MAX_DEPTH} levels deep");
            return Err(Failure::new(message));
        }
        let (name, command) = names::find(self.config, name)?;
        for typed in prerequisites(command, arguments) {
            let (found, _) = names::find(self.config, typed).map_err(|f| Failure {
                message: format!("{} (a prerequisite of {name:?})", f.message),
                ..f
            })?;
            self.add(found, depth)?;
        }
        for (volume, init) in init_commands(self.config, command, arguments, self.is_missing) {
            self.add_init(init, volume, depth)?;
        }
        Ok(())
    }

    fn add(&mut self, name: &str, depth: usize) -> Result<(), Failure> {
        if !self.visited.insert(name.to_string()) {
            return Ok(());
        }
        let arguments = no_arguments(self.config, name)?;
        self.before(name, &arguments, depth + 1)?;
        self.tasks.push(Task {
            name: name.to_string(),
            arguments,
        });
        Ok(())
    }

    /// Adds the init command of `volume`. Aliases are not accepted, because only a command with exactly this
    /// name may mount the uninitialized volume.
    fn add_init(&mut self, name: &str, volume: &str, depth: usize) -> Result<(), Failure> {
        let why = match self.config.commands.get(name) {
            Some(MainCommand::Command(_)) => return self.add(name, depth),
            Some(_) => "is not a !Command",
            None => "not found",
        };
        Err(Failure::new(format!(
            "command {name:?} {why} (it is the init-command of volume {volume:?}); set `init-command` to \
             the name of a !Command in vagga.yaml"
        )))
    }
}

/// Returns the arguments of a command that is invoked without any, including the defaults from its `options`.
pub fn no_arguments(config: &Config, name: &str) -> Result<Arguments, Failure> {
    use super::arguments::{read, Request};
    let (name, command) = names::find(config, name)?;
    match read(name, command, &[])? {
        Request::Run(arguments, _) => Ok(arguments),
        Request::Help(_) => Ok(Arguments::default()),
    }
}

/// Returns the services of `group` that `--only` and `--exclude` select by name or tag. `--only` takes
/// precedence.
pub fn selected<'a>(group: &'a SuperviseInfo, arguments: &Arguments) -> Vec<(&'a str, &'a CommandInfo)> {
    let matches = |name: &str, info: &CommandInfo, list: &[String]| {
        list.iter().any(|w| w == name || info.common.tags.contains(w))
    };
    let children = group.children.iter().map(|(n, c)| (n.as_str(), c.info()));
    children
        .filter(|(name, info)| match arguments.only.is_empty() {
            false => matches(name, info, &arguments.only),
            true => !matches(name, info, &arguments.exclude),
        })
        .collect()
}

/// Returns the command itself, or the selected services if it is a service group.
fn processes<'a>(command: &'a MainCommand, arguments: &Arguments) -> Vec<&'a CommandInfo> {
    match command {
        MainCommand::Command(info) => vec![info],
        MainCommand::Supervise(group) => selected(group, arguments).into_iter().map(|(_, c)| c).collect(),
        MainCommand::CapsuleCommand(_) => Vec::new(),
    }
}

fn prerequisites<'a>(command: &'a MainCommand, arguments: &Arguments) -> Vec<&'a str> {
    let own = command.common().prerequisites.iter();
    let children = match command {
        MainCommand::Supervise(group) => selected(group, arguments),
        _ => Vec::new(),
    };
    let of_children = children.into_iter().flat_map(|(_, c)| &c.common.prerequisites);
    own.chain(of_children).map(String::as_str).collect()
}

/// Returns the names of the direct and transitive prerequisites of `task`.
///
/// Commands that were requested together count as prerequisites of each other, as in `vagga -m services
/// test`.
pub fn all_before<'a>(config: &'a Config, task: &'a Task, typed: &'a [String]) -> BTreeSet<&'a str> {
    let find = |name: &str| names::find(config, name).ok();
    let mut found = BTreeSet::new();
    let mut next: Vec<&str> = match find(&task.name) {
        Some((_, command)) => prerequisites(command, &task.arguments),
        None => Vec::new(),
    };
    if typed.contains(&task.name) {
        next.extend(typed.iter().map(String::as_str));
    }
    while let Some(typed) = next.pop() {
        if let Some((_, command)) = find(typed).filter(|(name, _)| found.insert(*name)) {
            next.extend(prerequisites(command, &Arguments::default()));
        }
    }
    found
}

/// Returns the volumes of a command or service. Its own volumes override its container's volumes.
fn volumes<'a>(config: &'a Config, info: &'a CommandInfo) -> BTreeMap<&'a PathBuf, &'a Volume> {
    let container = config.containers.get(&info.container);
    let mut all: BTreeMap<&PathBuf, &Volume> = container.iter().flat_map(|c| &c.volumes).collect();
    all.extend(&info.volumes);
    all
}

/// Returns each missing persistent volume together with the command that initializes it.
fn init_commands<'a>(
    config: &'a Config,
    command: &'a MainCommand,
    arguments: &Arguments,
    is_missing: &dyn Fn(&str) -> bool,
) -> Vec<(&'a str, &'a str)> {
    let mut found: Vec<(&str, &str)> = Vec::new();
    for info in processes(command, arguments) {
        for volume in volumes(config, info).into_values() {
            if let Volume::Persistent(p) = volume {
                let own = p.init_command.as_deref();
                let init = own.or_else(|| cross::init_commands(config, &p.name).next());
                if let Some(init) = init.filter(|_| is_missing(&p.name)) {
                    found.push((&p.name, init));
                }
            }
        }
    }
    found
}

/// Returns the containers that a command needs, without duplicates. Containers mounted as volumes come before
/// the container that the command runs in.
///
/// Fails with exit code 121 if a container is not defined.
pub fn containers(config: &Config, task: &Task) -> Result<Vec<String>, Failure> {
    let (_, command) = names::find(config, &task.name)?;
    let mut found: Vec<String> = Vec::new();
    for info in processes(command, &task.arguments) {
        let mounted = volumes(config, info).into_values().filter_map(|v| match v {
            Volume::Container(name) => Some(name),
            Volume::Snapshot(s) => s.container.as_ref(),
            _ => None,
        });
        for name in mounted.chain([&info.container]) {
            names::check_container(config, name)?;
            if !found.contains(name) {
                found.push(name.clone());
            }
        }
    }
    Ok(found)
}

/// Returns the containers that `_run` needs: the containers mounted as volumes of `container`, followed by
/// `container` itself.
pub fn containers_of_run(config: &Config, container: &str) -> Result<Vec<String>, Failure> {
    names::check_container(config, container)?;
    let volumes = config.containers.get(container).map(|c| &c.volumes);
    let mut found: Vec<String> = Vec::new();
    for volume in volumes.into_iter().flat_map(BTreeMap::values) {
        let name = match volume {
            Volume::Container(name) => Some(name),
            Volume::Snapshot(s) => s.container.as_ref(),
            _ => None,
        };
        if let Some(name) = name.filter(|n| *n != container && !found.contains(n)) {
            names::check_container(config, name)?;
            found.push(name.clone());
        }
    }
    found.push(container.to_string());
    Ok(found)
}
