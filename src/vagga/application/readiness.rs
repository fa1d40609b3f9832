//! Chooses the readiness check of a service that has no `ready`. Without a check, an instance would get requests
//! before it listens.

use super::plan::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::{ports, servers};
use crate::failure::VaggaError;
use crate::run::planning::service_defaults;
use crate::to_lithos::health_checks::readiness_check;

pub fn assign(service: &mut PlannedReleaseProcess, context: &DeploymentContext) -> Result<(), VaggaError> {
    if service.info.ready.is_some() || service.info.common.pass_tcp_socket.is_some() {
        return Ok(());
    }
    if context.follows_compose(service) {
        return assign_declared_check(service, context);
    }
    let has_command = service
        .info
        .healthcheck
        .as_ref()
        .is_some_and(|check| !check.disable && check.command.is_some());
    let needs_tcp_check = match has_command {
        true => servers::is_data_store(service),
        false => service.release.is_web || servers::default_port(&service.info.run).is_some(),
    };
    if let Some(port) = service.release.port.filter(|_| needs_tcp_check) {
        service.info.ready = Some(readiness_check(None, Some(port)));
    }
    Ok(())
}

/// Combines the health check of the Compose file or the image with a TCP check. A check command alone also passes
/// for a server that listens only on loopback, such as the temporary server of a database's first start.
fn assign_declared_check(
    service: &mut PlannedReleaseProcess,
    context: &DeploymentContext,
) -> Result<(), VaggaError> {
    let Some(image) = context.images.get(&service.info.container) else {
        return Ok(());
    };
    let is_public = service.release.is_web || context.is_named_as_public(&service.name);
    let port = if is_public || context.file.config.ports.contains_key(&service.name) {
        service.release.port
    } else {
        servers::data_store_port(&service.ports).filter(|_| !ports::may_change_port(service))
    };
    // Any other service may be a worker that shares the image of a server, and never passes that image's check.
    if port.is_some() || servers::runs_image_command(&service.info) {
        let check = service_defaults::apply(&service.info, image)?.healthcheck;
        if check.is_some() || port.is_some() {
            service.info.ready = Some(readiness_check(check.as_deref(), port));
        }
    }
    Ok(())
}
