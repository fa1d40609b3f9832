//! Decides whether a rollout starts the new instance of a service before it stops the old one.

use super::ports;
use super::processes::PlannedReleaseProcess;
use super::production::DeploymentContext;
use crate::known_programs::servers;
use crate::lithos::release_mounts::ReleaseMount;

/// Sets `starts_first` and `drains`. The checks and mounts must be final.
pub fn assign(processes: &mut [PlannedReleaseProcess], context: &DeploymentContext) {
    for service in processes.iter_mut().filter(|process| process.is_service()) {
        let release = &service.release;
        // The nodes apply both settings to such a service, and nodes before 0.14 reject the fields.
        if release.is_web && !release.once || release.is_replicated {
            continue;
        }
        let has_new_rules = context.rules.is_at_least_0_14();
        let is_requested = context.file.config.start_first.contains(&service.name)
            && (has_new_rules || !context.is_named_as_public(&service.name));
        let is_server =
            has_new_rules && has_known_listener(service, context) && !servers::is_data_store(service);
        service.release.starts_first =
            !release.once && (is_requested || is_server && !writes_volume(service));
        service.release.drains = is_server && !service.release.starts_first;
    }
}

/// A port from `EXPOSE` or the command line counts only if the readiness check uses it. Otherwise the service may be
/// a scheduler that shares the image of a server.
fn has_known_listener(service: &PlannedReleaseProcess, context: &DeploymentContext) -> bool {
    let commands = service.info.ready.iter().flat_map(|check| &check.command);
    let mut numbers = commands
        .flat_map(servers::words)
        .flat_map(|word| word.split(|c: char| !c.is_ascii_digit()));
    ports::has_declared_port(service, &context.file.config)
        || numbers.any(|number| number.parse().is_ok_and(|port| service.ports.contains(&port)))
}

fn writes_volume(service: &PlannedReleaseProcess) -> bool {
    let mut mounts = service.settings.mounts.values();
    mounts.any(|mount| matches!(mount, ReleaseMount::Volume(volume) if !volume.is_read_only))
}
