//! Implements `restart-with`, which is Compose's `depends_on.restart`. Only the user's commands restart dependents.
//! A restart after a crash does not.

use vagga_base::failure::VaggaError;
use vagga_project::config::ServiceGroupConfig;

use super::keep_running::start_services;
use super::setup::registry::RegisteredServiceGroup;
use super::supervision::control::{ServiceGroupControlRequest, ServiceStatusResponse};

/// Returns those of `candidates` that restart with one of `restarted`, directly or through another candidate.
pub fn find(config: &ServiceGroupConfig, restarted: &[&str], mut candidates: Vec<&str>) -> Vec<String> {
    let (mut dependents, mut pending) = (Vec::new(), restarted.to_vec());
    while let Some(dependency) = pending.pop() {
        let follows = |name: &&str| {
            let service = config.children.get(*name);
            service.is_some_and(|service| {
                service
                    .info()
                    .dependencies
                    .restart_with
                    .iter()
                    .any(|other| other == dependency)
            })
        };
        let (found, others): (Vec<&str>, _) = candidates.into_iter().partition(follows);
        dependents.extend(found.iter().map(ToString::to_string));
        pending.extend(found);
        candidates = others;
    }
    dependents
}

/// Unlike a restart request, this waits for the dependencies, such as the health check of a database.
pub fn restart(group: &RegisteredServiceGroup, dependents: Vec<String>) -> Result<(), VaggaError> {
    if dependents.is_empty() {
        return Ok(());
    }
    common::report!(
        "vagga: restarting the dependent services: {}",
        dependents.join(", ")
    );
    for name in dependents.iter().rev() {
        group.call(&ServiceGroupControlRequest::Stop(name.clone()))?;
    }
    start_services(group, dependents, false).map(drop)
}

/// Restarts those of `services` whose dependency has been recreated since the group had the statuses `before`.
/// Returns their names.
pub(super) fn restart_after_update(
    group: &RegisteredServiceGroup,
    config: &ServiceGroupConfig,
    services: &[String],
    before: &[ServiceStatusResponse],
) -> Result<Vec<String>, VaggaError> {
    let now = group.service_statuses()?;
    let (mut kept, mut recreated) = (Vec::new(), Vec::new());
    for old in before
        .iter()
        .filter(|old| old.pid.is_some() && services.contains(&old.name))
    {
        if now.iter().any(|status| status.pid == old.pid) {
            kept.push(old.name.as_str());
        } else {
            recreated.push(old.name.as_str());
        }
    }
    let dependents = find(config, &recreated, kept);
    restart(group, dependents.clone()).map(|()| dependents)
}
