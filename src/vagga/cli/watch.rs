//! Implements `vagga GROUP --watch`: copies changed files into services, and restarts or rebuilds them.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::BorrowedFd;

use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::{ServiceSpec, VaggaProject};
use vagga_run::UserCommandArguments;
use vagga_run::attach::FileChangeHandler;
use vagga_run::keep_running::{self, group_config};
use vagga_run::setup::registry::RegisteredServiceGroup;
use vagga_run::supervision::background::PrerequisiteServices;
use vagga_run::supervision::control::ServiceGroupControlRequest;
use vagga_run::watch::{SourceWatcher, sync};

use super::prerequisites::{ProjectCommandInvocation, selected_services};
use super::run::run_group;

/// Starts to watch the project if `task` has `--watch`.
pub fn prepare(
    project: &VaggaProject,
    task: &ProjectCommandInvocation,
) -> Result<Option<SourceWatcher>, VaggaError> {
    let Ok(group) = group_config(project, &task.name) else {
        return Ok(None);
    };
    let services = selected_services(group, &task.arguments);
    let has_rules = services.iter().any(|(_, service)| !service.watch.is_empty());
    match (task.arguments.up.watch, has_rules) {
        (true, true) => SourceWatcher::new(project, &services).map(Some),
        (true, false) => Err(
            VaggaError::new("--watch: none of the selected services has a watch rule")
                .with_hint("add `develop.watch` to a Compose service, or `watch` to a service in vagga.yaml"),
        ),
        (false, true) if !task.arguments.up.no_deps => {
            common::report!(
                "vagga: to apply your edits while the services run, use `vagga {} --watch`",
                task.name
            );
            Ok(None)
        }
        (false, _) => Ok(None),
    }
}

pub fn run(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    task: &ProjectCommandInvocation,
    prerequisites: &PrerequisiteServices<'_>,
    watcher: SourceWatcher,
) -> Result<u8, VaggaError> {
    let services = selected_services(group_config(project, &task.name)?, &task.arguments)
        .into_iter()
        .collect();
    let mut session = WatchSession {
        project,
        globals,
        services,
        watcher,
    };
    keep_running::run(
        project,
        globals,
        &task.name,
        &task.arguments,
        prerequisites,
        Some(&mut session),
    )
}

struct WatchSession<'a> {
    project: &'a VaggaProject,
    globals: &'a VaggaGlobalOptions,
    services: BTreeMap<&'a str, &'a ServiceSpec>,
    watcher: SourceWatcher,
}

impl<'a> WatchSession<'a> {
    /// Copies the changed files and restarts services. Returns the services that need a rebuild.
    fn sync(&mut self, group: &RegisteredServiceGroup) -> Result<BTreeSet<&'a str>, VaggaError> {
        let (all_changes, statuses) = (self.watcher.changes()?, group.service_statuses()?);
        let pid_of = |name: &str| statuses.iter().find(|status| status.name == name)?.pid;
        let (mut to_rebuild, mut to_restart) = (BTreeSet::new(), BTreeSet::new());
        for changes in &all_changes {
            let Some((&name, service)) = self.services.get_key_value(changes.service.as_str()) else {
                continue;
            };
            // A service that has exited gets the files through its image.
            let Some(pid) = pid_of(name).filter(|_| !changes.rule.rebuild) else {
                // Other users of the image would lose their copied files at their next restart.
                let users = self.services.iter().filter(|(other, info)| {
                    info.container == service.container && !info.watch.is_empty() && pid_of(other).is_some()
                });
                to_rebuild.extend(users.map(|(other, _)| *other).chain([name]));
                continue;
            };
            match (
                sync::apply(self.project, service, pid, changes),
                &changes.rule.target,
            ) {
                (Ok(()), Some(target)) => common::report!("vagga: {name}: updated {}", target.display()),
                (Ok(()), None) => {}
                (Err(failure), _) => common::report!("vagga: {name}: {failure}"),
            }
            to_restart.extend(changes.rule.restart.then_some(name));
        }
        for name in to_restart {
            common::report!("vagga: restarting {name}");
            group.call(&ServiceGroupControlRequest::Restart(name.into()))?;
        }
        Ok(to_rebuild)
    }

    fn rebuild(&self, group: &str, services: &BTreeSet<&str>) -> Result<u8, VaggaError> {
        let steps = self
            .project
            .compose
            .services
            .values()
            .filter(|step| step.pre_start_of().is_some_and(|owner| services.contains(owner)));
        let names = services
            .iter()
            .copied()
            .chain(steps.map(|step| step.name.as_str()));
        let mut arguments = UserCommandArguments::detached(names.map(String::from).collect());
        arguments.up.build = true;
        arguments.up.no_deps = true;
        let globals = VaggaGlobalOptions {
            no_prerequisites: true,
            ..self.globals.clone()
        };
        // The changed file may be a Dockerfile, which is read with the project.
        run_group(
            &super::project::load_checked(&globals)?,
            &globals,
            group,
            arguments,
        )
    }
}

impl FileChangeHandler for WatchSession<'_> {
    fn fd(&self) -> BorrowedFd<'_> {
        self.watcher.fd()
    }

    fn apply_changes(&mut self, group: &RegisteredServiceGroup) -> Result<(), VaggaError> {
        let mut is_first_round = true;
        loop {
            let services = self.sync(group)?;
            if services.is_empty() {
                return Ok(());
            }
            match self.rebuild(group.name(), &services) {
                Err(interruption) if interruption.exit > 128 => return Err(interruption),
                Err(failure) => common::report!("vagga: {}", failure.report()),
                // In later rounds, a service that exits at once would cause endless rebuilds.
                Ok(_) if is_first_round => services
                    .iter()
                    .for_each(|name| self.watcher.repeat_initial_sync(name)),
                Ok(_) => {}
            }
            is_first_round = false;
        }
    }
}
