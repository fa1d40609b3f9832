//! Implements `vagga GROUP` for a group with `mode: keep-running`. Such a group has one supervisor, in the
//! foreground or in the background. Later invocations send it a request to start their services.

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;

use super::planning::conflicts::ServiceGroupRecord;
use super::running_groups::RunningServiceGroups;
use super::setup::registry::RegisteredServiceGroup;
use super::supervision::background::PrerequisiteServices;
use super::supervision::control::{self, ServiceGroupControlRequest, ServiceStatusResponse};
use super::supervision::line_prefix::ServiceLinePrefixer;
use super::supervision::log::{ServiceLogLine, ServiceLogQuery};
use super::supervision::supervise::require_services;
use super::{detach, run_with_control_socket, sharing, UserCommandArguments};
use crate::cli::output::print_colored;
use crate::sys::poll::{self, SignalReceiver};
use crate::vagga::config::{ServiceCommandConfig, ServiceGroupConfig, VaggaProject};
use crate::vagga::failure::{exit, IoErrorContextExt, VaggaError};
use crate::vagga::options::VaggaGlobalOptions;
use crate::vagga::storage::ProjectStorage;

/// Number of output lines shown for a service that failed to start.
const FAILURE_LOG_LINES: usize = 10;

pub fn run(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    (name, info): (&str, &ServiceGroupConfig),
    args: &UserCommandArguments,
    prerequisites: &PrerequisiteServices<'_>,
) -> Result<u8, VaggaError> {
    if let (true, Some(needed)) = (args.detach, prerequisites.services.first()) {
        let text = format!(
            "cannot run {name:?} in the background: its prerequisite {:?} would stop",
            needed.name()
        );
        return Err(VaggaError::new(text).with_hint("run it without --detach, or merge the two groups"));
    }
    let selected = require_services(name, info, args)?;
    let mut services: Vec<String> = selected.iter().map(|(child, _)| child.to_string()).collect();
    let (storage, all_services) = (ProjectStorage::open(project)?, UserCommandArguments::default());
    let record = ServiceGroupRecord {
        keeps_running: true,
        is_detached: args.detach,
        ..sharing::group_record(
            project,
            &storage,
            globals,
            (name, info),
            &all_services,
            prerequisites,
        )?
    };
    let find = || {
        RunningServiceGroups::for_project(project)
            .ok()?
            .into_instance_of(&record)
    };
    let mut running = find();
    if let Some(group) = &running {
        let is_changed = |(child, command): &&(&str, &ServiceCommandConfig)| {
            !group.record.has_settings(&project.config, child, command.info())
        };
        if let Some((changed, _)) = selected.iter().find(is_changed) {
            services.extend(
                stop_outdated_group(group, changed)?.filter(|child| info.children.contains_key(child)),
            );
            services.sort();
            services.dedup();
            running = None;
        }
    }
    let supervise = || {
        let args = UserCommandArguments {
            only: services.clone(),
            ..args.clone()
        };
        let control_socket = sharing::register_group(project, record.clone())?;
        run_with_control_socket(project, globals, name, &args, prerequisites, control_socket)
    };
    let group = match running {
        Some(group) => group,
        None if !args.detach => return supervise(),
        // If the new supervisor lost a race against another one, that one starts the services.
        None => match (detach::spawn(supervise)?, find()) {
            (_, Some(group)) => group,
            (code, None) => return Ok(code.unwrap_or(exit::LAUNCHER)),
        },
    };
    if !args.detach {
        return attach(&group, services);
    }
    crate::report!("vagga: starting {}", services.join(", "));
    for status in start_services(&group, services, args.wait)? {
        crate::report!("vagga: {}: {}", status.name, status.state);
    }
    Ok(0)
}

/// Stops a detached group whose configuration has changed. Returns the services that were running.
fn stop_outdated_group(
    group: &RegisteredServiceGroup,
    changed: &str,
) -> Result<impl Iterator<Item = String>, VaggaError> {
    let name = group.name();
    let reason = format!("the settings of service {changed:?} have changed since {name:?} started");
    if !group.record.is_detached {
        return Err(VaggaError::new(reason).with_hint(format!(
            "stop the group with `vagga _stop {name}`, and start it again"
        )));
    }
    crate::report!("vagga: {reason}; restarting the group");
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
    };
    let mut response = group.call(&request)?.ok_or_else(|| {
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
            crate::report!("{} | {}", line.child, line.text);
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
            .with_hint("the other services keep running; see `vagga _ps` and `vagga _logs`"));
    }
    response.children.retain(|status| services.contains(&status.name));
    Ok(response.children)
}

fn last_lines(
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

/// Starts `services` in a running group, and prints their new output until they exit. Ctrl-C stops them.
fn attach(group: &RegisteredServiceGroup, services: Vec<String>) -> Result<u8, VaggaError> {
    const ACTION: &str = "wait for the output of the services";
    crate::report!(
        "vagga: {:?} is already running; attaching to {}",
        group.name(),
        services.join(", ")
    );
    let mut query = ServiceLogQuery {
        children: services.clone(),
        after: last_lines(group, Vec::new(), 1)?
            .last()
            .map_or(0, |line| line.number),
        last: None,
        wait: true,
        until_exit: true,
    };
    start_services(group, services.clone(), false)?;
    let signals = SignalReceiver::new(&[libc::SIGINT, libc::SIGTERM]).with_action(ACTION)?;
    let names: Vec<&str> = services.iter().map(String::as_str).collect();
    let mut prefixer = ServiceLinePrefixer::new(&names, io::stdout().is_terminal());
    while let Ok(connection) = group.send_request(&ServiceGroupControlRequest::Log(query.clone())) {
        poll::wait(&[signals.fd(), connection.as_fd()], None).with_action(ACTION)?;
        if let Some(signal) = signals.drain().with_action(ACTION)?.first() {
            stop_services(group, &services)?;
            return Ok(128 + *signal as u8);
        }
        let lines = group
            .check_response(control::receive(connection))?
            .unwrap_or_default()
            .lines;
        if lines.is_empty() {
            break;
        }
        for line in lines {
            query.after = line.number;
            let index = names
                .iter()
                .position(|name| *name == line.child)
                .unwrap_or_default();
            let text = prefixer.prefix_lines(index, format!("{}\n", line.text).as_bytes());
            // A closed pipe is not an error.
            let _ = print_colored(&String::from_utf8_lossy(&text));
        }
    }
    let statuses = group.service_statuses()?;
    if statuses.is_empty() {
        return Err(VaggaError::new(format!(
            "{0:?} stopped without reporting the result of {1}; start it again with `vagga {0}`",
            group.name(),
            services.join(", ")
        )));
    }
    match statuses
        .iter()
        .find(|status| status.is_down && services.contains(&status.name))
    {
        Some(status) => Err(VaggaError::new(format!("{}: {}", status.name, status.state))),
        None => Ok(0),
    }
}

/// Stops `services`, or the whole group if no other service is running.
fn stop_services(group: &RegisteredServiceGroup, services: &[String]) -> Result<(), VaggaError> {
    crate::report!("vagga: stopping {}", services.join(", "));
    if group
        .service_statuses()?
        .iter()
        .all(|status| status.pid.is_none() || services.contains(&status.name))
    {
        return group.call(&ServiceGroupControlRequest::End).map(drop);
    }
    services.iter().try_for_each(|name| {
        group
            .call(&ServiceGroupControlRequest::Stop(name.clone()))
            .map(drop)
    })
}
