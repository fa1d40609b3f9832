//! Stops and removes some of the services of a running group, one-off commands and orphans.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::VaggaProject;
use vagga_project::config::command::DEFAULT_STOP_TIMEOUT;
use vagga_project::images::clean;
use vagga_project::storage::ProjectStorage;

use super::UserCommandArguments;
use super::keep_running::group_config;
use super::reconcile::DesiredGroup;
use super::running_groups::RunningServiceGroups;
use super::setup::registry::RegisteredServiceGroup;
use super::setup::service_record::{self, COMPOSE_GROUP, ServiceRecord};
use super::supervision::control::{self, ServiceGroupControlRequest};

/// Replaces the stop timeouts of the services in `group` until the returned connection is closed.
pub fn set_stop_timeout(group: &RegisteredServiceGroup, timeout: Option<Duration>) -> Option<UnixStream> {
    // The caller's next request reports an unreachable group.
    group
        .send_request(&ServiceGroupControlRequest::StopTimeout(timeout?))
        .ok()
}

/// Stops each of `services` after its dependents.
pub fn stop_services(
    project: &VaggaProject,
    group: &RegisteredServiceGroup,
    services: &[String],
) -> Result<(), VaggaError> {
    let config = group_config(project, group.name()).ok();
    let info = |name: &String| Some(config?.children.get(name)?.info());
    // A request to stop a service that has exited would replace its state.
    let active = group.service_statuses()?.into_iter();
    let mut pending = Vec::from_iter(active.filter(|status| status.is_active).map(|status| status.name));
    pending.retain(|name| services.contains(name));
    while !pending.is_empty() {
        let needed = Vec::from_iter(
            pending
                .iter()
                .filter_map(info)
                .flat_map(|info| info.dependencies.all()),
        );
        let unneeded: Vec<String>;
        // The configuration has no dependency cycles.
        (pending, unneeded) = pending.into_iter().partition(|name| needed.contains(&name));
        let requests = unneeded.into_iter().map(ServiceGroupControlRequest::Stop);
        for connection in Vec::from_iter(requests.map(|request| group.send_request(&request))) {
            group.check_response(connection.and_then(control::receive))?;
        }
    }
    Ok(())
}

/// Stops a single command. A one-off command is killed after `timeout`, like a service.
pub fn stop_command(command: &RegisteredServiceGroup, timeout: Option<Duration>) -> Result<(), VaggaError> {
    let timeout = timeout.or(command
        .record
        .one_off_of
        .is_some()
        .then_some(DEFAULT_STOP_TIMEOUT));
    let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    let stop = || {
        let stream = command.send_request(&ServiceGroupControlRequest::End)?;
        while sys::poll::wait(&[stream.as_fd()], deadline)? == [true] {
            if !control::skip_ready_message(&stream) {
                return control::receive(stream);
            }
        }
        let statuses = command.service_statuses().unwrap_or_default();
        for pid in statuses.iter().filter_map(|status| status.pid) {
            // The process may just have exited. The response confirms the stop in either case.
            let _ = sys::process::kill(pid, libc::SIGKILL);
        }
        control::receive(stream)
    };
    command.check_response(stop()).map(drop)
}

/// Stops `services`, discards their files, and releases their volumes. The group exits with its last service.
pub fn remove_services(
    project: &VaggaProject,
    group: &RegisteredServiceGroup,
    services: Vec<String>,
) -> Result<(), VaggaError> {
    let statuses = group.service_statuses()?;
    if statuses
        .iter()
        .all(|status| status.is_unselected || services.contains(&status.name))
    {
        return group.call(&ServiceGroupControlRequest::End).map(drop);
    }
    let name = group.name();
    if !group.record.keeps_running {
        return Err(
            VaggaError::new(format!("cannot remove single services of {name:?}")).with_hint(format!(
                "run `vagga down {name}`, or set `mode: keep-running` on the group"
            )),
        );
    }
    let desired = DesiredGroup {
        kept: &[],
        outdated: &[],
        project,
        globals: &VaggaGlobalOptions::default(),
        config: group_config(project, name)?,
        record: &group.record,
        args: &UserCommandArguments::default(),
    };
    stop_services(project, group, &services)?;
    desired.update(BTreeMap::new(), services).send(group)
}

/// Removes the Compose services that have left the configuration, and the one-off commands that have exited.
pub fn remove_orphans(project: &VaggaProject) -> Result<(), VaggaError> {
    if !project.is_compose_group(COMPOSE_GROUP) {
        return Ok(());
    }
    let groups = RunningServiceGroups::for_project(project)?;
    let records = ServiceRecord::list(project, &ProjectStorage::open(project)?)?;
    let mut orphans = Vec::from_iter(records.into_iter().map(|record| record.service));
    orphans.retain(|name| !project.compose.services.contains_key(name));
    for group in groups.iter().filter(|group| group.name() == COMPOSE_GROUP) {
        let mut members = Vec::from_iter(group.record.children.keys().cloned());
        members.retain(|name| !project.compose.services.contains_key(name));
        if !members.is_empty() {
            common::report!("vagga: removing the orphan services: {}", members.join(", "));
            remove_services(project, group, members)?;
        }
    }
    service_record::discard(project, &|name| orphans.iter().any(|orphan| orphan == name))?;
    clean::detach_volumes(project, &|volume| {
        let mut owners = orphans
            .iter()
            .map(|name| AnonymousVolumeOwner::service(COMPOSE_GROUP, name));
        owners.any(|owner| owner.owns(volume))
    })?;
    discard_exited_one_offs(project, &groups)
}

pub fn discard_exited_one_offs(
    project: &VaggaProject,
    groups: &RunningServiceGroups,
) -> Result<(), VaggaError> {
    let is_running = |name: &str| {
        let mut commands = groups.iter().filter(|group| group.name() == name);
        commands.any(|command| command.is_running().unwrap_or(true))
    };
    let mut records = ServiceRecord::list_one_offs(project, &ProjectStorage::open(project)?)?;
    records.retain(|record| !is_running(&record.service));
    service_record::discard(project, &|name| {
        records.iter().any(|record| record.service == name)
    })
}
