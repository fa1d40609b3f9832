//! Chooses the readiness check and the liveness check of a service. Without a readiness check, an instance would get
//! requests before it listens.
//!
//! A service without `ready` must listen on its port if it is public, is a known server, or has a declared port. An
//! image's `EXPOSE` alone declares none, except for php-fpm without a writable volume.
//!
//! A service that replaces its image's command may be a worker. It therefore inherits `HEALTHCHECK` only if it is
//! public, a known database, or awaited with `service_healthy`.

use common::application::process::UnhealthyAction;
use common::service::{ServiceHealthcheckConfig, ServiceReadinessCheck};
use vagga_run::planning::service_defaults;

use super::ports;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::record::{Decision, Origin};
use crate::known_programs::{command_line, data_stores, servers};
use crate::lithos::health_checks::readiness_check;

pub fn assign(service: &mut PlannedReleaseProcess, context: &DeploymentContext) {
    let config = &context.file.config;
    // The `healthcheck` of the service or its image, unless `ready` or `health` replaces it.
    let image = context.images.get(&service.info.container);
    let available = image.and_then(|image| {
        service_defaults::apply_startup(&service.info, &image.startup)
            .checks
            .healthcheck
    });
    let needs_check = service.info.checks.ready.is_none() && service.info.common.pass_tcp_socket.is_none();
    let mut readiness = match &service.info.checks.ready {
        Some(check) => Some(Origin::Declared("`ready`").of(check.clone())),
        None if !needs_check => None,
        None if service.is_from_compose() => compose_default(service, available.as_deref(), context),
        None => project_default(service),
    };
    let chosen = readiness.as_ref().map(|readiness| &readiness.value);
    let checks_port = chosen.is_some_and(|check| check.tcp.is_some());
    let uses_healthcheck =
        service.requests_healthcheck || chosen.is_some_and(|check| check.command.is_some());
    let healthcheck = if uses_healthcheck {
        available.as_deref()
    } else {
        None
    };
    if !checks_port {
        let mut port = None;
        if needs_check && ports::has_declared_port(service) {
            port = data_stores::find_port(&service.record.port_numbers()).or(service.record.main_port());
        }
        readiness = combine(service, healthcheck, port).or(readiness);
    }
    service.record.readiness = readiness;
    if let Some(check) = healthcheck {
        assign_liveness_check(service, check);
    }
    if service.info.checks.health.is_some() && config.restart_unhealthy == Some(false) {
        service.release.on_unhealthy = Some(UnhealthyAction::Report);
    }
    service.info.production.reports_health = service.release.on_unhealthy.is_some();
}

fn assign_liveness_check(service: &mut PlannedReleaseProcess, check: &ServiceHealthcheckConfig) {
    service.info.checks.health = Some(Box::new(check.liveness_check()));
    let has_data = service.is_known_database() || service.release.is_replicated;
    service.release.on_unhealthy = Some(if has_data {
        UnhealthyAction::Report
    } else {
        UnhealthyAction::Restart
    });
}

fn is_public(service: &PlannedReleaseProcess, context: &DeploymentContext) -> bool {
    service.release.is_web || context.is_named_as_public(&service.name)
}

/// Returns a check that requires the command of `healthcheck` and a listener on `port`, if either is given.
fn combine(
    service: &PlannedReleaseProcess,
    healthcheck: Option<&ServiceHealthcheckConfig>,
    port: Option<u16>,
) -> Option<Decision<Box<ServiceReadinessCheck>>> {
    let origin = match (healthcheck, port) {
        (Some(_), _) if declares_check_command(service) => Origin::Declared("`healthcheck`"),
        (Some(_), _) => Origin::Inferred("the image's HEALTHCHECK"),
        (None, Some(_)) => Origin::Inferred("the service's port"),
        (None, None) => return None,
    };
    Some(origin.of(readiness_check(healthcheck, port)))
}

fn declares_check_command(service: &PlannedReleaseProcess) -> bool {
    let check = service.info.checks.healthcheck.as_ref();
    check.is_some_and(|check| !check.disable && check.command.is_some())
}

/// Returns the default check of a service of `vagga.yaml`.
fn project_default(service: &PlannedReleaseProcess) -> Option<Decision<Box<ServiceReadinessCheck>>> {
    let needs_tcp_check = if declares_check_command(service) {
        service.is_known_database()
    } else {
        service.release.is_web || servers::default_port(&service.info.run).is_some()
    };
    if !needs_tcp_check {
        return None;
    }
    combine(service, None, service.record.main_port())
}

/// Combines the health check of the Compose file or the image with a TCP check. A check command alone also passes
/// for a server that listens only on loopback, such as the temporary server of a database's first start.
fn compose_default(
    service: &PlannedReleaseProcess,
    healthcheck: Option<&ServiceHealthcheckConfig>,
    context: &DeploymentContext,
) -> Option<Decision<Box<ServiceReadinessCheck>>> {
    let port = if is_public(service, context) || context.file.config.ports.contains_key(&service.name) {
        service.record.main_port()
    } else {
        ports::database_port(service)
    };
    // Any other service may be a worker that shares the image of a server, and never passes that image's check.
    if port.is_none() && !command_line::runs_image_command(&service.info) {
        return None;
    }
    combine(service, healthcheck, port)
}

/// Makes a proxy's PHP backend wait for its port, which also lets its new instance start first. The volumes must be
/// final, because php-fpm may listen on a Unix socket in a shared one.
pub fn assign_to_php_fpm(service: &mut PlannedReleaseProcess, context: &DeploymentContext) {
    let Some(image) = context.images.get(&service.info.container) else {
        return;
    };
    let is_eligible =
        service.is_from_compose() && service.record.readiness.is_none() && !service.record.writes_volume();
    if is_eligible && servers::is_php_fpm(&service.info, &image.startup) {
        if service.record.ports.is_empty() {
            service
                .record
                .ports
                .push(Origin::Inferred("the image's EXPOSE").of(servers::PHP_FPM_PORT));
        }
        service.record.readiness = combine(service, None, Some(servers::PHP_FPM_PORT));
    }
}

/// Names the services that count as ready as soon as they run.
pub fn report(processes: &[PlannedReleaseProcess], context: &DeploymentContext) {
    let file = &context.file.name;
    let mut workers = Vec::new();
    for service in processes
        .iter()
        .filter(|process| process.is_service() && process.record.readiness.is_none())
    {
        let name = &service.name;
        match service.record.main_port() {
            Some(port) if service.is_from_compose() => context.notes.info(format!(
                "no readiness check: {name}; if it listens on port {port}, add `ports: {{{name}: {port}}}` to {file}"
            )),
            _ => workers.push(name.as_str()),
        }
    }
    if !workers.is_empty() {
        context
            .notes
            .info(format!("no readiness check: {}", workers.join(", ")));
    }
}
