//! Stops and removes single services from a running group, for `vagga down SERVICE` and `vagga rm`.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::VaggaProject;

use super::keep_running::group_config;
use super::reconcile::DesiredGroup;
use super::setup::registry::RegisteredServiceGroup;
use super::supervision::control::{self, ServiceGroupControlRequest};
use super::UserCommandArguments;

/// Stops each of `services` after its dependents, and kills it if it needs longer than `timeout`.
pub fn stop_within(
    project: &VaggaProject,
    group: &RegisteredServiceGroup,
    mut services: Vec<String>,
    timeout: Duration,
) -> Result<(), VaggaError> {
    let config = group_config(project, group.name()).ok();
    let info = |name: &String| Some(config?.children.get(name)?.info());
    while !services.is_empty() {
        let needed = Vec::from_iter(
            services
                .iter()
                .filter_map(info)
                .flat_map(|info| info.dependencies()),
        );
        let next = services.iter().position(|name| !needed.contains(&name));
        let name = services.remove(next.unwrap_or(0));
        if config
            .zip(info(&name))
            .is_some_and(|(config, info)| config.stop_timeout(info) < timeout)
        {
            log::warn!("--timeout cannot extend the stop timeout of {name}; set its `stop_grace_period` or `stop-timeout`");
        }
        let current_pid = || {
            let statuses = group.service_statuses().ok()?;
            statuses.iter().find(|status| status.name == name)?.pid
        };
        let stop = || {
            let stream = group.send_request(&ServiceGroupControlRequest::Stop(name.clone()))?;
            let deadline = Instant::now().checked_add(timeout);
            while sys::poll::wait(&[stream.as_fd()], deadline)? == [true] {
                if !control::skip_ready_message(&stream) {
                    return control::receive(stream);
                }
            }
            if let Some(pid) = current_pid() {
                // The process may just have exited. The response confirms the stop in either case.
                let _ = sys::process::kill(pid, libc::SIGKILL);
            }
            control::receive(stream)
        };
        group.check_response(stop())?;
    }
    Ok(())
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
        project,
        globals: &VaggaGlobalOptions::default(),
        config: group_config(project, name)?,
        record: &group.record,
        args: &UserCommandArguments::default(),
    };
    for service in &services {
        group.call(&ServiceGroupControlRequest::Stop(service.clone()))?;
    }
    desired.update(BTreeMap::new(), services).send(group)
}
