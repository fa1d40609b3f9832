//! Implements `vagga run --service`: selects the service, builds its containers and starts its dependencies.

use std::collections::BTreeMap;
use std::path::PathBuf;

use vagga_base::anonymous_volume::base_group_name;
use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::{ProjectCommandConfig, VaggaProject};
use vagga_project::storage::ProjectStorage;
use vagga_run::one_off::{self, ConfiguredService, OneOffCommand};
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::{UpOptions, UserCommandArguments};

use super::prerequisites::ProjectCommandInvocation;
use super::run::{check_use_env, run_group};

/// Runs `command` with the settings of the service `name`, which has the form `[GROUP/]SERVICE`. Only the command
/// gets the `external_volumes`, and not the builds or the dependencies.
pub fn run(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    name: &str,
    command: &OneOffCommand<'_>,
    external_volumes: BTreeMap<PathBuf, PathBuf>,
    options: UpOptions,
) -> Result<u8, VaggaError> {
    check_use_env(globals)?;
    let own_name = find_service(project, name)?.name;
    let project = &*project.without_inactive_services(&|service| service == own_name);
    let service = find_service(project, name)?;
    if project.is_compose_group(service.group_name) && !globals.no_prerequisites {
        super::profiles::check_dependencies(project, service.name)?;
    }
    if options.remove_orphans {
        vagga_run::removal::remove_orphans(project)?;
    }
    let rebuilds = options.build;
    let task = ProjectCommandInvocation {
        name: service.group_name.into(),
        arguments: UserCommandArguments {
            only: vec![service.name.into()],
            up: options,
            ..UserCommandArguments::default()
        },
    };
    let storage = ProjectStorage::open_for_run(project, globals)?;
    super::task_images::ensure(project, &storage, &[task], globals.build_mode)?;
    if globals.containers_only {
        return Ok(0);
    }
    if !globals.no_prerequisites {
        start_dependencies(project, globals, &service, rebuilds)?;
        let is_awaited = |other: &str| service.config.dependencies.after.iter().any(|name| name == other);
        super::compose_consent::check_awaited_health(
            project,
            &storage,
            (service.group_name, service.name),
            is_awaited,
        )?;
    }
    let mut project = project.clone();
    project.settings.external_volumes.extend(external_volumes);
    one_off::run(&project, &storage, globals, &service, command)
}

pub fn find_service<'a>(
    project: &'a VaggaProject,
    name: &'a str,
) -> Result<ConfiguredService<'a>, VaggaError> {
    let mut matches = project
        .config
        .commands
        .iter()
        .filter_map(|(group_name, command)| {
            let ProjectCommandConfig::Supervise(group) = command else {
                return None;
            };
            let name = name.strip_prefix(&format!("{group_name}/")).unwrap_or(name);
            let config = group.children.get(name)?.info();
            Some(ConfiguredService {
                group_name,
                group,
                name,
                config,
            })
        });
    let first = matches.next().ok_or_else(|| {
        VaggaError::new(format!("no service is named {name:?}"))
            .with_hint("check the name against `children` in vagga.yaml, or `services` in the Compose file")
    })?;
    match matches.find(|other| base_group_name(other.group_name) != base_group_name(first.group_name)) {
        Some(other) => Err(VaggaError::new(format!(
            "several groups have a service {name:?}; write {}/{name} or {}/{name}",
            first.group_name, other.group_name
        ))),
        None => Ok(first),
    }
}

/// Starts the dependencies in the background, where they keep running afterwards.
fn start_dependencies(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    service: &ConfiguredService<'_>,
    rebuilds: bool,
) -> Result<(), VaggaError> {
    let groups = RunningServiceGroups::for_project(project)?;
    let running = service.running_group(&groups);
    // Prefer `up` to an imported group `up-PROFILE`, so that a later `vagga up` finds the dependencies running.
    let base_name = base_group_name(service.group_name);
    let mut dependencies = service.config.dependencies.all();
    let is_base_sufficient =
        dependencies.all(|name| find_service(project, &format!("{base_name}/{name}")).is_ok());
    let default_group = if is_base_sufficient {
        base_name
    } else {
        service.group_name
    };
    let group = running.map_or(default_group, |group| group.name());
    let optional = &service.config.dependencies.start_despite;
    let mut required = service.config.dependencies.after.clone();
    required.retain(|name| !optional.contains(name));
    for (waits, names, is_required) in [
        (false, &service.config.dependencies.after_start, true),
        (true, &required, true),
        (true, optional, false),
    ] {
        // The steps prepare the service, and a failing one must not prevent the command that repairs it.
        let mut names = names.clone();
        names.retain(|name| {
            service
                .group
                .children
                .get(name)
                .is_none_or(|other| other.info().pre_start_of.is_none())
        });
        let mut start = UserCommandArguments::detached(names.clone());
        start.wait = waits;
        start.up.build = rebuilds;
        let is_started = match names.as_slice() {
            [] => true,
            _ if service.group.keeps_running() => run_group(project, globals, group, start)? == 0,
            _ => running.is_some(),
        };
        if is_required && !is_started {
            return Err(VaggaError::new(format!(
                "the dependencies of {:?} are not running ({}); start them with `vagga {group}`, or pass --no-deps",
                service.name,
                names.join(", ")
            )));
        }
    }
    Ok(())
}
