//! Plans which project commands to run. Inserts prerequisite commands before the commands that the user
//! requested, and determines the containers that they need.

use std::collections::{BTreeMap, BTreeSet};

use vagga_base::failure::VaggaError;
use vagga_project::config::volume_usage::effective_volumes;
use vagga_project::config::{
    ProjectCommandConfig, ProjectConfig, ServiceGroupConfig, ServiceSpec, VaggaVolumeConfig, references,
};
use vagga_run::UserCommandArguments;
use vagga_run::supervision::supervise::select_services;

use super::names;

/// A project command to run, with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectCommandInvocation {
    /// The command's primary name, never an alias.
    pub name: String,
    pub arguments: UserCommandArguments,
}

/// Inserts prerequisite commands before the requested commands, depth first. Also inserts the `init-command`
/// of each persistent volume that does not exist yet.
///
/// Each added command appears once. The requested commands keep their order and may repeat. Cycles are
/// broken. `is_missing` returns true for a persistent volume that does not exist yet.
///
/// Fails with exit code 121 for an unknown command name or an invalid init command.
pub fn expand(
    config: &ProjectConfig,
    requested: Vec<ProjectCommandInvocation>,
    is_missing: &dyn Fn(&str) -> bool,
) -> Result<Vec<ProjectCommandInvocation>, VaggaError> {
    let mut expander = PrerequisiteExpander {
        config,
        is_missing,
        visited: requested.iter().map(|t| t.name.clone()).collect(),
        tasks: Vec::new(),
    };
    for task in requested {
        expander.add_prerequisites(&task.name, &task.arguments, 0)?;
        expander.tasks.push(task);
    }
    Ok(expander.tasks)
}

/// Maximum length of a chain of prerequisites.
const MAX_DEPTH: usize = 1000;

struct PrerequisiteExpander<'a> {
    config: &'a ProjectConfig,
    is_missing: &'a dyn Fn(&str) -> bool,
    /// Commands that the user requested or that were already added as prerequisites. They must not be added
    /// again.
    visited: BTreeSet<String>,
    tasks: Vec<ProjectCommandInvocation>,
}

impl PrerequisiteExpander<'_> {
    /// Adds the commands that must run before the command `name`.
    fn add_prerequisites(
        &mut self,
        name: &str,
        arguments: &UserCommandArguments,
        depth: usize,
    ) -> Result<(), VaggaError> {
        if depth > MAX_DEPTH {
            let message = format!(
                "the prerequisites of {name:?} are nested more than {MAX_DEPTH} levels deep; shorten \
                     the chain of `prerequisites` in vagga.yaml"
            );
            return Err(VaggaError::new(message));
        }
        let (name, command) = names::find(self.config, name)?;
        for prerequisite in prerequisites(command, arguments) {
            let (primary_name, _) = names::find(self.config, prerequisite).map_err(|f| VaggaError {
                message: format!("{} (a prerequisite of {name:?})", f.message),
                ..f
            })?;
            self.add(primary_name, depth)?;
        }
        for (volume, init) in init_commands(self.config, command, arguments, self.is_missing) {
            self.add_init(init, volume, depth)?;
        }
        Ok(())
    }

    fn add(&mut self, name: &str, depth: usize) -> Result<(), VaggaError> {
        if !self.visited.insert(name.to_string()) {
            return Ok(());
        }
        let arguments = default_arguments(self.config, name)?;
        self.add_prerequisites(name, &arguments, depth + 1)?;
        self.tasks.push(ProjectCommandInvocation {
            name: name.to_string(),
            arguments,
        });
        Ok(())
    }

    /// Adds the command that initializes `volume`. The command must be given by its name and not by an alias,
    /// because only a command with exactly that name may mount the uninitialized volume.
    fn add_init(&mut self, name: &str, volume: &str, depth: usize) -> Result<(), VaggaError> {
        let problem = match self.config.commands.get(name) {
            Some(ProjectCommandConfig::Command(_)) => return self.add(name, depth),
            Some(_) => "is not a !Command",
            None => "not found",
        };
        Err(VaggaError::new(format!(
            "command {name:?} {problem} (it is the init-command of volume {volume:?}); set `init-command` to \
             the name of a !Command in vagga.yaml"
        )))
    }
}

/// Returns the argument values for the command `name` when it is invoked without arguments. They include the
/// defaults from the docopt text in its `options` key.
pub fn default_arguments(config: &ProjectConfig, name: &str) -> Result<UserCommandArguments, VaggaError> {
    use super::arguments::{ProjectCommandCliAction, parse_arguments};
    let (name, command) = names::find(config, name)?;
    match parse_arguments(name, command, &[])? {
        ProjectCommandCliAction::Run(arguments, _) => Ok(arguments),
        ProjectCommandCliAction::Help(_) => Ok(UserCommandArguments::default()),
    }
}

/// Returns the services of `group` that `--only` and `--exclude` select by name or tag. `--only` takes
/// precedence.
pub fn selected_services<'a>(
    group: &'a ServiceGroupConfig,
    arguments: &UserCommandArguments,
) -> Vec<(&'a str, &'a ServiceSpec)> {
    let selected = select_services(&group.children, &arguments.only, &arguments.exclude);
    selected
        .into_iter()
        .map(|(name, service)| (name, service.info()))
        .collect()
}

/// Returns the command itself, or the selected services if it is a service group.
fn processes<'a>(
    command: &'a ProjectCommandConfig,
    arguments: &UserCommandArguments,
) -> Vec<&'a ServiceSpec> {
    match command {
        ProjectCommandConfig::Command(info) => vec![info],
        ProjectCommandConfig::Supervise(group) => selected_services(group, arguments)
            .into_iter()
            .map(|(_, c)| c)
            .collect(),
        ProjectCommandConfig::CapsuleCommand(_) => Vec::new(),
    }
}

pub fn prerequisites<'a>(
    command: &'a ProjectCommandConfig,
    arguments: &UserCommandArguments,
) -> Vec<&'a str> {
    let direct = command.common().prerequisites.iter();
    let children = match command {
        ProjectCommandConfig::Supervise(group) => selected_services(group, arguments),
        _ => Vec::new(),
    };
    let from_services = children.into_iter().flat_map(|(_, c)| &c.common.prerequisites);
    direct.chain(from_services).map(String::as_str).collect()
}

/// Returns the names of the direct and transitive prerequisites of `task`.
///
/// Commands that the user requested on the same command line count as prerequisites of each other, as
/// `services` and `test` do in `vagga -m services test`.
pub fn all_prerequisites<'a>(
    config: &'a ProjectConfig,
    task: &'a ProjectCommandInvocation,
    requested: &'a [String],
) -> BTreeSet<&'a str> {
    let find = |name: &str| names::find(config, name).ok();
    let mut visited = BTreeSet::new();
    let mut pending: Vec<&str> = match find(&task.name) {
        Some((_, command)) => prerequisites(command, &task.arguments),
        None => Vec::new(),
    };
    if requested.contains(&task.name) {
        pending.extend(requested.iter().map(String::as_str));
    }
    while let Some(prerequisite) = pending.pop() {
        if let Some((_, command)) = find(prerequisite).filter(|(name, _)| visited.insert(*name)) {
            pending.extend(prerequisites(command, &UserCommandArguments::default()));
        }
    }
    visited
}

/// Returns each missing persistent volume together with the command that initializes it.
fn init_commands<'a>(
    config: &'a ProjectConfig,
    command: &'a ProjectCommandConfig,
    arguments: &UserCommandArguments,
    is_missing: &dyn Fn(&str) -> bool,
) -> Vec<(&'a str, &'a str)> {
    let mut missing: Vec<(&str, &str)> = Vec::new();
    for info in processes(command, arguments) {
        for volume in effective_volumes(config, info).into_values() {
            if let VaggaVolumeConfig::Persistent(p) = volume {
                let declared = p.init_command.as_deref();
                let init = declared.or_else(|| references::init_commands(config, &p.name).next());
                if let Some(init) = init.filter(|_| is_missing(&p.name)) {
                    missing.push((&p.name, init));
                }
            }
        }
    }
    missing
}

/// Returns the containers that a command needs, without duplicates. Containers mounted as volumes come before
/// the container that the command runs in.
///
/// Fails with exit code 121 if a container is not defined.
pub fn containers(
    config: &ProjectConfig,
    task: &ProjectCommandInvocation,
) -> Result<Vec<String>, VaggaError> {
    let (_, command) = names::find(config, &task.name)?;
    let mut required: Vec<String> = Vec::new();
    for info in processes(command, &task.arguments) {
        for name in mounted_containers(config, info).chain([&info.container]) {
            names::check_container(config, name)?;
            if !required.contains(name) {
                required.push(name.clone());
            }
        }
    }
    Ok(required)
}

/// Returns the containers that a command or service mounts as volumes.
pub fn mounted_containers<'a>(
    config: &'a ProjectConfig,
    info: &'a ServiceSpec,
) -> impl Iterator<Item = &'a String> {
    effective_volumes(config, info)
        .into_values()
        .filter_map(references::source_container)
}

/// Returns the containers that `run` needs: the containers mounted as volumes of `container`, followed by
/// `container` itself.
pub fn containers_for_run(config: &ProjectConfig, container: &str) -> Result<Vec<String>, VaggaError> {
    names::check_container(config, container)?;
    let volumes = config.containers.get(container).map(|c| &c.volumes);
    let mut required: Vec<String> = Vec::new();
    for volume in volumes.into_iter().flat_map(BTreeMap::values) {
        let name = references::source_container(volume);
        if let Some(name) = name.filter(|n| *n != container && !required.contains(n)) {
            names::check_container(config, name)?;
            required.push(name.clone());
        }
    }
    required.push(container.to_string());
    Ok(required)
}
