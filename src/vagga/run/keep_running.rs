//! Implements `vagga GROUP` for a group with `mode: keep-running`. Such a group has one supervisor, in the
//! foreground or in the background. Later invocations send it a request to start their services.

use std::time::Duration;

use common::cli::output::print_stderr_colored;
use common::cli::phases;
use vagga_base::failure::{VaggaError, exit};
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::{ProjectCommandConfig, ServiceGroupConfig, VaggaProject};
use vagga_project::storage::ProjectStorage;

use super::UpOptions;
use super::attach::{AttachedServices, FileChangeHandler};
use super::network::forward::report_moved_port;
use super::planning::addresses::{self, NetworkAttachment};
use super::planning::conflicts::ServiceGroupRecord;
use super::reconcile::DesiredGroup;
use super::running_groups::RunningServiceGroups;
use super::setup::registry::RegisteredServiceGroup;
use super::setup::service_record::ServiceRecord;
use super::start_progress::{call_with_progress, status_row};
use super::supervision::background::PrerequisiteServices;
use super::supervision::control::{
    ServiceGroupControlRequest, ServiceGroupControlResponse, ServiceStatusResponse,
};
use super::supervision::log::{ServiceLogLine, ServiceLogQuery};
use super::supervision::supervise::require_services;
use super::{
    UserCommandArguments, dependents, detach, outdated_volumes, previous_settings, removal,
    run_with_control_socket, sharing,
};

/// Number of output lines shown for a service that failed to start.
const FAILURE_LOG_LINES: usize = 10;

/// Time for which `--wait` observes newly started services. Docker Compose first checks them after this time.
const CRASH_DETECTION_TIME: Duration = Duration::from_millis(500);

pub fn group_config<'a>(project: &'a VaggaProject, name: &str) -> Result<&'a ServiceGroupConfig, VaggaError> {
    match project.config.command(name) {
        Some((_, ProjectCommandConfig::Supervise(group))) => Ok(group),
        _ => Err(VaggaError::new(format!(
            "{name:?} is not a service group; `vagga list` shows the commands"
        ))),
    }
}

pub fn run(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    name: &str,
    args: &UserCommandArguments,
    prerequisites: &PrerequisiteServices<'_>,
    watcher: Option<&mut dyn FileChangeHandler>,
) -> Result<u8, VaggaError> {
    // With these options, this process controls the group, so another process has to supervise it.
    let is_compose = project.is_compose_group(name);
    let leaves_dependencies = is_compose && args.only.iter().any(|service| !args.up.named.contains(service));
    let is_detached = args.detach
        || args.up.abort_on_exit
        || args.up.stop_timeout.duration.is_some()
        || leaves_dependencies
        || watcher.is_some();
    if let (true, Some(needed)) = (is_detached, prerequisites.services.first()) {
        let text = format!(
            "cannot run {name:?} in the background: its prerequisite {:?} would stop",
            needed.name()
        );
        return Err(VaggaError::new(text)
            .with_hint("run it without --detach, --watch and --exit-code-from, or merge the two groups"));
    }
    let storage = ProjectStorage::open(project)?;
    if is_compose && args.up.remove_orphans {
        removal::remove_orphans(project)?;
    }
    let restored = (is_compose && args.up.no_recreate)
        .then(|| previous_settings::restore(project, &storage, &unsupervised_services(project, name, args)?))
        .transpose()?;
    let project = restored.as_ref().unwrap_or(project);
    let info = group_config(project, name)?;
    let mut selected = require_services(name, info, args)?;
    selected.retain(|(service, _)| !project.has_no_replicas(name, service));
    let mut services: Vec<String> = selected.iter().map(|(child, _)| child.to_string()).collect();
    if is_compose {
        check_abort(info, &services, &args.up)?;
    }
    let mut outdated = services.clone();
    outdated.retain(|service| {
        let state = || ServiceRecord::find(project, &storage, service)?.state();
        is_compose && !args.up.no_recreate && state().is_some_and(|state| state.is_outdated)
    });
    let describe = |project: &VaggaProject| {
        let info = group_config(project, name)?;
        let attachments = info.children.iter().map(|(child, command)| {
            (
                child.clone(),
                NetworkAttachment::new(&project.config, child, command),
            )
        });
        let record = sharing::group_record(
            project,
            &storage,
            globals,
            (name, info),
            &UserCommandArguments::default(),
            prerequisites,
        );
        record.map(|record| ServiceGroupRecord {
            keeps_running: true,
            is_detached,
            attachments: attachments.collect(),
            ..record
        })
    };
    let record = describe(project)?;
    super::shared_data::check(&storage, &record, &services)?;
    let desired = DesiredGroup {
        project,
        globals,
        config: info,
        record: &record,
        args,
        kept: &[],
        outdated: &outdated,
    };
    let find = || {
        RunningServiceGroups::for_project(project)
            .ok()?
            .into_instance_of(&record)
    };
    let with_running =
        |group: &RegisteredServiceGroup,
         action: &mut dyn FnMut(&DesiredGroup<'_>) -> Result<(), VaggaError>| {
            let project = &addresses::keep_assigned(project, name, Some(&group.record));
            action(&DesiredGroup {
                project,
                config: group_config(project, name)?,
                record: &describe(project)?,
                kept: &if args.up.no_recreate {
                    requested_services(group)?
                } else {
                    Vec::new()
                },
                ..desired
            })
        };
    desired.discard_recreated_files()?;
    let mut initial_statuses = Vec::new();
    let mut _stop_timeout = None;
    if let Some(group) = find() {
        _stop_timeout = removal::set_stop_timeout(&group, args.up.stop_timeout.duration);
        with_running(&group, &mut |desired| {
            let Some(reason) = desired.restart_reason(&group.record)? else {
                initial_statuses = group.service_statuses()?;
                return desired.apply(&group);
            };
            if args.up.no_recreate {
                return Err(VaggaError::new(reason)
                    .with_hint(format!("to restart all services, run `vagga {name} -d`")));
            }
            services.extend(
                stop_outdated_group(&group, reason)?.filter(|child| info.children.contains_key(child)),
            );
            services.sort();
            services.dedup();
            Ok(())
        })?;
    }
    // A foreground group exits if the update has stopped its last service.
    let running = find();
    if services.is_empty() {
        common::report!("vagga: no service was started, because the selected ones have no replicas");
        return Ok(0);
    }
    if running.is_none() {
        desired.renew_volumes()?;
    } else if !args.detach {
        common::report!(
            "vagga: {name:?} is already running; attaching to {}",
            services.join(", ")
        );
    }
    outdated_volumes::warn(project, &storage, name, &selected)?;
    let was_running = running.is_some();
    let supervise = || {
        let args = UserCommandArguments {
            only: services.clone(),
            detach: is_detached,
            ..args.clone()
        };
        let control_socket = sharing::register_group(project, record.clone())?;
        run_with_control_socket(project, globals, name, &args, prerequisites, control_socket)
    };
    let group = match running {
        Some(group) => group,
        None if !is_detached => return supervise(),
        // If the new supervisor lost a race against another one, that one starts the services.
        None => match (detach::spawn(supervise)?, find()) {
            (_, Some(group)) => group,
            (code, None) => return Ok(code.unwrap_or(exit::LAUNCHER)),
        },
    };
    _stop_timeout = removal::set_stop_timeout(&group, args.up.stop_timeout.duration);
    if args.detach {
        return start_detached(
            &group,
            info,
            &services,
            args,
            was_running.then_some(&initial_statuses),
        );
    }
    let attached = AttachedServices {
        group: &group,
        config: info,
        services,
        options: &args.up,
        leaves_dependencies,
        initial_statuses: &initial_statuses,
    };
    let result = attached.run(watcher);
    if let Some(group) = args.up.watch.then(find).flatten() {
        with_running(&group, &mut |desired| desired.discard_watched_files(&group))?;
    } else if args.up.watch {
        desired.discard_files(desired.watched_services().collect())?;
    }
    result
}

/// Compose aborts at the exit of a job, and reports success although the services that await the job have not run.
fn check_abort(
    group: &ServiceGroupConfig,
    services: &[String],
    options: &UpOptions,
) -> Result<(), VaggaError> {
    if !options.abort_on_exit || options.aborts_only_on_failure || options.exit_code_from.is_some() {
        return Ok(());
    }
    let is_awaited_job = |name: &&String| {
        let mut others = services.iter().filter_map(|other| group.children.get(other));
        group.children.get(*name).is_some_and(|child| child.info().job)
            && others.any(|other| other.info().dependencies.after.contains(*name))
    };
    let is_named = |name: &&String| options.named.is_empty() || options.named.contains(name);
    let mut monitored = services
        .iter()
        .filter(is_named)
        .filter(|name| options.is_monitored(name));
    match monitored.find(is_awaited_job) {
        None => Ok(()),
        Some(job) => Err(VaggaError::new(format!(
            "--abort-on-container-exit would stop the services that wait for the exit of {job}"
        ))
        .with_hint("use `--exit-code-from SERVICE` with the service whose result counts")),
    }
}

/// Returns the selected services whose settings the running group does not hold.
fn unsupervised_services(
    project: &VaggaProject,
    name: &str,
    args: &UserCommandArguments,
) -> Result<Vec<String>, VaggaError> {
    let selected = require_services(name, group_config(project, name)?, args)?;
    let mut services = Vec::from_iter(selected.into_iter().map(|(service, _)| service.to_string()));
    for group in RunningServiceGroups::for_project(project)?
        .iter()
        .filter(|group| group.name() == name)
    {
        let supervised = requested_services(group)?;
        services.retain(|service| !supervised.contains(service));
    }
    Ok(services)
}

/// Returns the services for which Compose would have a container, whether it is running or not.
pub fn requested_services(group: &RegisteredServiceGroup) -> Result<Vec<String>, VaggaError> {
    let statuses = group.service_statuses()?.into_iter();
    Ok(statuses
        .filter(|status| !status.is_unselected)
        .map(|status| status.name)
        .collect())
}

/// Starts `services` in the background and prints their status. A new supervisor has already begun to start them,
/// and has no `initial_statuses`.
fn start_detached(
    group: &RegisteredServiceGroup,
    config: &ServiceGroupConfig,
    services: &[String],
    args: &UserCommandArguments,
    initial_statuses: Option<&[ServiceStatusResponse]>,
) -> Result<u8, VaggaError> {
    let before = group.service_statuses()?;
    let previous_pid = |name: &str| {
        before
            .iter()
            .find(|status| initial_statuses.is_some() && status.name == name)?
            .pid
    };
    let is_step = |name: &str| {
        config
            .children
            .get(name)
            .is_some_and(|child| child.info().pre_start_of.is_some())
    };
    let stopped = Vec::from_iter(
        services
            .iter()
            .map(String::as_str)
            .filter(|name| previous_pid(name).is_none() && !is_step(name)),
    );
    if !stopped.is_empty() && !phases::is_live() {
        common::report!("vagga: starting {}", stopped.join(", "));
    }
    let request = ServiceGroupControlRequest::Start {
        services: services.to_vec(),
        until_ready: args.wait,
        no_deps: args.up.no_deps,
        no_recreate: args.up.no_recreate,
        run_once: Vec::new(),
    };
    let mut statuses = check_start(
        group,
        services,
        call_with_progress(group, &request, services, args.up.wait_timeout)?,
    )?;
    report_moved_ports(group, &statuses);
    let restarted =
        dependents::restart_after_update(group, config, services, initial_statuses.unwrap_or_default())?;
    if !restarted.is_empty() {
        statuses.retain(|status| !restarted.contains(&status.name));
        statuses.extend(start_services(group, restarted, args.wait)?);
    }
    if args.wait && statuses.iter().any(|status| !before.contains(status)) {
        statuses = check_start(group, services, detect_crashes(group, &statuses)?)?;
    }
    for status in statuses {
        if previous_pid(&status.name)
            .zip(status.pid)
            .is_some_and(|(old, new)| old != new)
        {
            common::report!("vagga: restarted {}", status.name);
        }
        match phases::is_live() {
            true => print_stderr_colored(&(status_row(&status) + "\n")),
            false => common::report!("vagga: {}: {}", status.name, status.state),
        }
    }
    Ok(0)
}

pub(super) fn report_moved_ports(group: &RegisteredServiceGroup, statuses: &[ServiceStatusResponse]) {
    for status in statuses {
        let service = group.record.children.get(&status.name).into_iter();
        for (address, port) in service.flat_map(|service| service.published_addresses(&status.moved_ports)) {
            if status.moved_ports.values().any(|moved| *moved == address.port()) {
                report_moved_port(&status.name, port, address);
            }
        }
    }
}

/// Returns the group's status after a short time. Those of `started` that have crashed meanwhile are listed as failed.
fn detect_crashes(
    group: &RegisteredServiceGroup,
    started: &[ServiceStatusResponse],
) -> Result<Option<ServiceGroupControlResponse>, VaggaError> {
    std::thread::sleep(CRASH_DETECTION_TIME);
    let has_crashed = |now: &&ServiceStatusResponse| {
        started
            .iter()
            .any(|old| old.name == now.name && (now.is_down || now.restarts > old.restarts))
    };
    Ok(group
        .call(&ServiceGroupControlRequest::Children)?
        .map(|response| ServiceGroupControlResponse {
            failed: response
                .children
                .iter()
                .filter(has_crashed)
                .map(|status| status.name.clone())
                .collect(),
            ..response
        }))
}

/// Stops a detached group that cannot be updated while it runs.
/// Returns the services that were running.
fn stop_outdated_group(
    group: &RegisteredServiceGroup,
    reason: String,
) -> Result<impl Iterator<Item = String> + use<>, VaggaError> {
    let name = group.name();
    if !group.record.is_detached {
        return Err(VaggaError::new(reason).with_hint(format!(
            "stop the group with `vagga stop {name}`, and start it again"
        )));
    }
    common::report!("vagga: {reason}; restarting the group");
    let statuses = group.service_statuses()?;
    group.call(&ServiceGroupControlRequest::End)?;
    Ok(statuses
        .into_iter()
        .filter(|status| status.pid.is_some())
        .map(|status| status.name))
}

/// Starts `services` in a running group and returns their status. If one cannot start, prints its last output
/// and fails.
pub fn start_services(
    group: &RegisteredServiceGroup,
    services: Vec<String>,
    until_ready: bool,
) -> Result<Vec<ServiceStatusResponse>, VaggaError> {
    let request = ServiceGroupControlRequest::Start {
        services: services.clone(),
        until_ready,
        no_deps: false,
        no_recreate: false,
        run_once: Vec::new(),
    };
    check_start(group, &services, group.call(&request)?)
}

/// Interprets the response to a start request for `services`.
pub(super) fn check_start(
    group: &RegisteredServiceGroup,
    services: &[String],
    response: Option<ServiceGroupControlResponse>,
) -> Result<Vec<ServiceStatusResponse>, VaggaError> {
    let mut response = response.ok_or_else(|| {
        VaggaError::new(format!(
            "{:?} stopped while its services were starting; run the command again",
            group.name()
        ))
    })?;
    let mut problems = Vec::new();
    for status in response
        .children
        .iter()
        .filter(|status| response.failed.contains(&status.name))
    {
        for line in last_lines(group, vec![status.name.clone()], FAILURE_LOG_LINES)? {
            common::report!("{} | {}", line.child, line.text);
        }
        if let Some(failure) = &status.check_failure {
            common::report!("vagga: {}: {failure}", status.name);
        }
        problems.push(format!("{}: {}", status.name, status.state));
    }
    if !problems.is_empty() {
        let text = format!(
            "cannot start all services of {:?}: {}",
            group.name(),
            problems.join("; ")
        );
        return Err(VaggaError::new(text)
            .with_hint("the other services keep running; see `vagga ps` and `vagga logs`"));
    }
    response.children.retain(|status| services.contains(&status.name));
    Ok(response.children)
}

pub(super) fn last_lines(
    group: &RegisteredServiceGroup,
    children: Vec<String>,
    count: usize,
) -> Result<Vec<ServiceLogLine>, VaggaError> {
    let query = ServiceLogQuery {
        children,
        last: Some(count),
        ..ServiceLogQuery::default()
    };
    Ok(group
        .call(&ServiceGroupControlRequest::Log(query))?
        .unwrap_or_default()
        .lines)
}
