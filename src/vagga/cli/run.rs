//! Runs project commands: parses their arguments, adds prerequisites, builds the containers and starts the
//! processes.

use std::cell::RefCell;
use std::collections::BTreeSet;

use common::config::problem::sanitize_for_terminal;
use vagga_base::failure::{VaggaError, exit};
use vagga_base::options::{ContainerRebuildPolicy, VaggaGlobalOptions};
use vagga_project::config::{ProjectCommandConfig, VaggaProject, references};
use vagga_project::images::build;
use vagga_project::storage::ProjectStorage;
use vagga_run as run;
use vagga_run::UserCommandArguments;
use vagga_run::keep_running::group_config;
use vagga_run::setup::persistent;
use vagga_run::setup::spawner::NetworkToJoin;
use vagga_run::supervision::background::{
    BackgroundServiceGroupHandle, BackgroundServicesStartResult, PrerequisiteServices, can_run_in_background,
};

use super::arguments::{self, ProjectCommandCliAction};
use super::globals::removes_orphans;
use super::prerequisites::{self, ProjectCommandInvocation};
use super::{names, output, profiles, task_images, watch};

/// A project command as it appears on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestedProjectCommand {
    /// The command's name or alias.
    pub name_or_alias: String,
    /// The arguments that follow the name.
    pub args: Vec<String>,
}

/// Runs commands in sequence, with their prerequisites first. Stops at the first non-zero exit code and
/// returns it.
///
/// The arguments of all commands are parsed before anything is built, and all containers are built before
/// anything runs.
pub fn run_commands(
    project: &VaggaProject,
    mut globals: VaggaGlobalOptions,
    invocations: Vec<RequestedProjectCommand>,
) -> Result<u8, VaggaError> {
    let typed_names = Vec::from_iter(invocations.iter().map(|typed| typed.name_or_alias.clone()));
    let mut requested = Vec::new();
    for RequestedProjectCommand { name_or_alias, args } in invocations {
        let (name, command) = names::find(&project.config, &name_or_alias)?;
        match arguments::parse_arguments(name, command, &args)? {
            ProjectCommandCliAction::Help(text) => return output::out(&sanitize_for_terminal(&text)),
            ProjectCommandCliAction::Run(arguments, mode) => {
                globals.build_mode = mode.unwrap_or(globals.build_mode);
                let name = name.to_string();
                requested.push(ProjectCommandInvocation { name, arguments });
            }
        }
    }
    run_parsed(project, &globals, requested, &typed_names)
}

/// Runs the `keep-running` group `name` on behalf of a built-in command. `arguments` has the options of `up`.
pub fn run_group(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    name: &str,
    mut arguments: UserCommandArguments,
) -> Result<u8, VaggaError> {
    let group = group_config(project, name)?;
    if !group.keeps_running() || group.common.options.is_some() {
        return Err(
            VaggaError::new(format!("{name} does not accept the options of `up`"))
                .with_hint(format!("start its services with `vagga {name}`")),
        );
    }
    arguments::complete_up_options(name, group, &mut arguments, None)?;
    let task = ProjectCommandInvocation {
        name: name.into(),
        arguments,
    };
    run_parsed(project, globals, vec![task], &[name.into()])
}

/// `typed_names` has the name or alias with which each of `requested` was called.
fn run_parsed(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    mut requested: Vec<ProjectCommandInvocation>,
    typed_names: &[String],
) -> Result<u8, VaggaError> {
    for task in &mut requested {
        task.arguments.up.remove_orphans = removes_orphans(project, task.arguments.up.remove_orphans);
    }
    check_use_env(globals)?;
    let storage = ProjectStorage::open_for_run(project, globals)?;
    let requested_names: Vec<String> = requested.iter().map(|task| task.name.clone()).collect();
    let missing = RefCell::new(BTreeSet::new());
    let tasks = if globals.no_prerequisites {
        requested
    } else {
        let volumes = storage.base.join(".volumes");
        let is_missing = |name: &str| {
            let exists = volumes
                .join(storage.stack.volume_dir(name))
                .symlink_metadata()
                .is_ok();
            if !exists {
                missing.borrow_mut().insert(name.to_string());
            }
            !exists
        };
        prerequisites::expand(&project.config, requested, &is_missing)?
    };
    let project = &*profiles::select(project, &tasks, typed_names)?;
    // The watcher starts before the build, so that it also finds the edits that are made meanwhile.
    let watcher = tasks
        .last()
        .map(|task| watch::prepare(project, task))
        .transpose()?
        .flatten();
    task_images::ensure(project, &storage, &tasks, globals.build_mode)?;
    if globals.containers_only {
        return Ok(0);
    }
    let sequence = CommandSequenceRunner {
        project,
        storage: &storage,
        globals,
        requested_names,
        missing_volumes: missing.into_inner(),
        watcher: RefCell::new(watcher),
    };
    sequence.run(&tasks)
}

/// The shared state for running a list of commands one after another.
struct CommandSequenceRunner<'a> {
    project: &'a VaggaProject,
    storage: &'a ProjectStorage,
    globals: &'a VaggaGlobalOptions,
    /// The commands that the user requested. All other commands in the sequence are prerequisites of these.
    requested_names: Vec<String>,
    /// Persistent volumes that were not yet initialized when the sequence started.
    missing_volumes: BTreeSet<String>,
    /// The watcher of the last command, if it has `--watch`.
    watcher: RefCell<Option<run::watch::SourceWatcher>>,
}

impl CommandSequenceRunner<'_> {
    /// Runs `tasks` in order. Prerequisite service groups keep running in the background until the last task
    /// has finished, and are then stopped in reverse order.
    fn run(&self, tasks: &[ProjectCommandInvocation]) -> Result<u8, VaggaError> {
        let mut running = Vec::new();
        let status = self.run_tasks(tasks, &mut running);
        while let Some(services) = running.pop() {
            drop(services);
        }
        status
    }

    fn run_tasks(
        &self,
        tasks: &[ProjectCommandInvocation],
        running: &mut Vec<BackgroundServiceGroupHandle>,
    ) -> Result<u8, VaggaError> {
        for (index, task) in tasks.iter().enumerate() {
            running
                .iter_mut()
                .try_for_each(BackgroundServiceGroupHandle::check_running)?;
            if self.is_obsolete_init(task)? {
                continue;
            }
            let is_last = index + 1 == tasks.len();
            let status = self.run_task(task, is_last, running)?;
            if status != 0 {
                return Ok(status);
            }
        }
        Ok(0)
    }

    fn run_task(
        &self,
        task: &ProjectCommandInvocation,
        is_last: bool,
        running: &mut Vec<BackgroundServiceGroupHandle>,
    ) -> Result<u8, VaggaError> {
        let (project, globals) = (self.project, self.globals);
        let needed = prerequisites::all_prerequisites(&project.config, task, &self.requested_names);
        let needed: Vec<&BackgroundServiceGroupHandle> =
            running.iter().filter(|s| needed.contains(s.name())).collect();
        let background = PrerequisiteServices::new(&needed)
            .map_err(|f| f.with_context(format!("command {:?}", task.name)))?;
        let (name, arguments) = (task.name.as_str(), &task.arguments);
        if let Some(watcher) = self.watcher.borrow_mut().take_if(|_| is_last) {
            return watch::run(project, globals, task, &background, watcher);
        }
        let outcome = match project.config.commands.get(name) {
            Some(command @ ProjectCommandConfig::Supervise(group))
                if !is_last && can_run_in_background(command) =>
            {
                run::start_or_join_services(project, globals, (name, group), arguments, &background)?
            }
            _ => BackgroundServicesStartResult::Exited(run::run_command(
                project,
                globals,
                name,
                arguments,
                &background,
            )?),
        };
        match outcome {
            BackgroundServicesStartResult::Exited(status) => Ok(status),
            BackgroundServicesStartResult::Ready(services) => {
                running.push(services);
                Ok(0)
            }
        }
    }

    /// Returns true if `task` is no longer needed. That is the case if `task` was added only to initialize
    /// volumes, and another process has initialized those volumes in the meantime.
    fn is_obsolete_init(&self, task: &ProjectCommandInvocation) -> Result<bool, VaggaError> {
        if self.requested_names.contains(&task.name) {
            return Ok(false);
        }
        let initializes = |volume: &&String| {
            references::init_commands(&self.project.config, volume).any(|c| c == task.name)
        };
        let mut volumes = self.missing_volumes.iter().filter(initializes).peekable();
        let any = volumes.peek().is_some();
        let is_initialized = |volume: &String| persistent::is_initialized(self.storage, volume);
        Ok(any
            && volumes
                .map(is_initialized)
                .collect::<Result<Vec<_>, _>>()?
                .iter()
                .all(|f| *f))
    }
}

/// Builds the required containers and runs `argv` in `container`. Implements `vagga run`.
pub fn in_container(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    container: &str,
    writable: bool,
    argv: &[String],
    namespaces: Option<&NetworkToJoin>,
) -> Result<u8, VaggaError> {
    check_use_env(globals)?;
    let containers = prerequisites::containers_for_run(&project.config, container)?;
    let storage = ProjectStorage::open(project)?;
    ensure_containers(project, &storage, &containers, globals.build_mode)?;
    if globals.containers_only {
        return Ok(0);
    }
    run::run_in_container(
        (project, &storage),
        globals,
        container,
        writable,
        argv,
        namespaces,
    )
}

/// Builds or downloads the image of each of `containers` that is out of date, in order.
pub fn ensure_containers(
    project: &VaggaProject,
    storage: &ProjectStorage,
    containers: &[String],
    mode: ContainerRebuildPolicy,
) -> Result<(), VaggaError> {
    let mode = match mode {
        ContainerRebuildPolicy::Normal if !project.settings.version_check => {
            ContainerRebuildPolicy::NoVersionCheck
        }
        mode => mode,
    };
    build::ensure_for_commands(project, storage, containers, mode)
}

/// Fails with exit code 126 if an `-e` option has the form `NAME=VALUE`. Users often write `-e` when they
/// mean `-E`.
pub fn check_use_env(globals: &VaggaGlobalOptions) -> Result<(), VaggaError> {
    match globals.use_env.iter().find(|name| name.contains('=')) {
        None => Ok(()),
        Some(name) => {
            let message =
                format!("invalid argument {name:?} for -e/--use-env: a variable name cannot contain `=`");
            Err(VaggaError::new(message)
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
        let globals = |name: &str| VaggaGlobalOptions {
            use_env: vec![name.into()],
            ..VaggaGlobalOptions::default()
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
