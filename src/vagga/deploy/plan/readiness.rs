//! Chooses the readiness check and the health check of a service. Without a readiness check, an instance would get
//! requests before it listens.

use common::application::process::UnhealthyAction;
use vagga_base::failure::VaggaError;
use vagga_project::config::command::ServiceHealthcheckConfig;
use vagga_run::planning::service_defaults;
use vagga_run::supervision::healthcheck::HealthcheckSchedule;

use super::ports;
use super::processes::PlannedReleaseProcess;
use super::production::DeploymentContext;
use crate::known_programs::servers;
use crate::lithos::health_checks::{is_healthcheck_requested, readiness_check};

pub fn assign(service: &mut PlannedReleaseProcess, context: &DeploymentContext) -> Result<(), VaggaError> {
    let (config, has_new_rules) = (&context.file.config, context.rules.is_at_least_0_14());
    let available = available_healthcheck(service, context)?;
    let needs_check = service.info.ready.is_none() && service.info.common.pass_tcp_socket.is_none();
    if needs_check {
        assign_default_check(service, context)?;
    }
    let has_command = service
        .info
        .ready
        .as_ref()
        .is_some_and(|ready| ready.command.is_some());
    let healthcheck = available.filter(|_| has_command || requests_healthcheck(service));
    let is_public = service.release.is_web || context.is_named_as_public(&service.name);
    if has_new_rules || config.start_first.contains(&service.name) && !is_public {
        let port = servers::data_store_port(&service.ports)
            .or(service.release.port)
            .filter(|_| needs_check && ports::has_declared_port(service, config));
        let checks_port = service
            .info
            .ready
            .as_ref()
            .is_some_and(|ready| ready.tcp.is_some());
        if !checks_port && (port.is_some() || healthcheck.is_some()) {
            service.info.ready = Some(readiness_check(healthcheck.as_deref(), port));
        }
    }
    if let Some(check) = healthcheck.filter(|_| has_new_rules) {
        let liveness = HealthcheckSchedule::new(&check).liveness_check(check.command);
        service.info.health = Some(Box::new(liveness));
        let has_data = servers::is_data_store(service) || service.release.is_replicated;
        service.release.on_unhealthy = Some(if has_data {
            UnhealthyAction::Report
        } else {
            UnhealthyAction::Restart
        });
    }
    if service.info.health.is_some() && config.restart_unhealthy == Some(false) {
        service.release.on_unhealthy = Some(UnhealthyAction::Report);
    }
    service.settings.reports_health = service.release.on_unhealthy.is_some();
    Ok(())
}

/// Prints the services that count as ready as soon as they run.
pub fn report(processes: &[PlannedReleaseProcess], context: &DeploymentContext) {
    let has_check = |service: &PlannedReleaseProcess| {
        service.info.ready.is_some()
            || requests_healthcheck(service) && matches!(available_healthcheck(service, context), Ok(Some(_)))
    };
    let mut workers = Vec::new();
    for service in processes
        .iter()
        .filter(|process| process.is_service() && !has_check(process))
    {
        let (name, file) = (&service.name, &context.file.name);
        match service.release.port.filter(|_| context.follows_compose(service)) {
            Some(port) => common::report!(
                "no readiness check: {name}; if it listens on port {port}, add `ports: {{{name}: {port}}}` to {file}"
            ),
            None => workers.push(name.as_str()),
        }
    }
    if !workers.is_empty() {
        common::report!("no readiness check: {}", workers.join(", "));
    }
}

/// Returns the `healthcheck` of the service or its image, unless `ready` or `health` replaces it.
fn available_healthcheck(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
) -> Result<Option<Box<ServiceHealthcheckConfig>>, VaggaError> {
    match context.images.get(&service.info.container) {
        Some(image) => Ok(service_defaults::apply(&service.info, image)?.healthcheck),
        None => Ok(None),
    }
}

fn requests_healthcheck(service: &PlannedReleaseProcess) -> bool {
    service
        .child
        .is_some_and(|(name, group)| is_healthcheck_requested(name, &service.info, group))
}

/// Adds the readiness check that a service gets under all rules.
fn assign_default_check(
    service: &mut PlannedReleaseProcess,
    context: &DeploymentContext,
) -> Result<(), VaggaError> {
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
