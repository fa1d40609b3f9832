//! Translates the readiness check (`ready`) and the liveness check (`health`) of a service. A
//! `healthcheck` becomes a readiness check.

use std::time::Duration;

use common::lithos_config::ConfiguredProcessKind;
use common::lithos_config::container::{LivenessCheckConfig, ProbeConfig, ReadinessCheckConfig};
use common::service::{ServiceHealthcheckConfig, ServiceLivenessCheck, ServiceReadinessCheck, ServiceSpec};
use vagga_base::failure::VaggaError;
use vagga_project::config::command::ServiceGroupConfig;
use vagga_project::storage::ContainerImage;
use vagga_run::planning::service_defaults;

use super::processes::LithosExportableCommand;
use super::translate::{ResolvedProcess, escape_variable_syntax, parse_address};

const MIN_READY_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_READY_TIMEOUT: Duration = Duration::from_secs(3600);
// lithos rejects larger values, which Compose allows.
const MAX_HEALTH_PERIOD: Duration = Duration::from_secs(86_400);
const MAX_HEALTH_FAILURES: u32 = 1000;

/// Returns the settings of `command` with the image's stop signal, and with `ready` instead of `healthcheck`.
pub fn with_service_defaults(
    command: &LithosExportableCommand,
    image: &ContainerImage,
) -> Result<ServiceSpec, VaggaError> {
    let is_daemon = command.kind == ConfiguredProcessKind::Daemon;
    let Some(group) = command.group.filter(|group| group.keeps_running() && is_daemon) else {
        return Ok(command.info.clone());
    };
    let mut info = service_defaults::apply(command.info, image)?;
    let is_intended = is_healthcheck_requested(command.service.unwrap_or_default(), command.info, group);
    if let Some(check) = info.checks.healthcheck.take().filter(|_| is_intended) {
        info.checks.ready = Some(readiness_check(Some(&check), None));
    }
    Ok(info)
}

/// Returns whether the project itself declares or awaits the health check of `service`. A worker that shares the image
/// of a web server never passes the image's check. That is harmless in development, so it must not fail a rollout.
pub fn is_healthcheck_requested(service: &str, info: &ServiceSpec, group: &ServiceGroupConfig) -> bool {
    let mut awaited = group
        .children
        .values()
        .flat_map(|other| &other.info().dependencies.after);
    group.keeps_running() && (info.checks.healthcheck.is_some() || awaited.any(|name| name == service))
}

/// Returns a readiness check that requires both the command of `healthcheck` and a listener on `port`.
pub fn readiness_check(
    healthcheck: Option<&ServiceHealthcheckConfig>,
    port: Option<u16>,
) -> Box<ServiceReadinessCheck> {
    let startup_time = healthcheck.map(ServiceHealthcheckConfig::max_startup_time);
    Box::new(ServiceReadinessCheck {
        timeout: startup_time
            .unwrap_or_default()
            .clamp(MIN_READY_TIMEOUT, MAX_READY_TIMEOUT),
        command: healthcheck.and_then(|check| check.command.clone()),
        tcp: port.map(|port| port.to_string()),
        http: None,
        file: None,
        interval: Duration::ZERO,
    })
}

/// Returns the key `ready` of the container file.
pub fn ready(
    ready: &ServiceReadinessCheck,
    process: &ResolvedProcess,
    note: &mut impl FnMut(&str),
) -> Option<ReadinessCheckConfig> {
    let check = ReadinessCheckConfig {
        probe: probe(&ready.tcp, &ready.http, &process.ready_argv),
        file: ready.file.clone(),
        notify: false,
        timeout: whole_seconds(ready.timeout) * 1000,
    };
    if check.probe == ProbeConfig::default() && check.file.is_none() {
        note("the `ready` command is not exported; use a `tcp` or `http` check, or deploy with --on");
        return None;
    }
    Some(check).filter(|check| is_conclusive("ready", &check.probe.tcp, process, note))
}

/// Returns the key `health` of the container file.
pub fn health(
    health: &ServiceLivenessCheck,
    process: &ResolvedProcess,
    note: &mut impl FnMut(&str),
) -> Option<LivenessCheckConfig> {
    let check = LivenessCheckConfig {
        probe: probe(&health.tcp, &health.http, &process.health_argv),
        interval: whole_seconds(health.interval.min(MAX_HEALTH_PERIOD)) as u32,
        timeout: whole_seconds(health.timeout.min(MAX_HEALTH_PERIOD)) as u32,
        failures: health.failures.min(MAX_HEALTH_FAILURES),
        keep_running: process.info.production.reports_health,
        ..LivenessCheckConfig::default()
    };
    // A process that is not a daemon has no `health_argv`.
    let has_probe = check.probe != ProbeConfig::default();
    Some(check).filter(|check| has_probe && is_conclusive("health", &check.probe.tcp, process, note))
}

/// Returns whether a connection to the port `tcp` depends on the process.
fn is_conclusive(
    key: &str,
    tcp: &Option<String>,
    process: &ResolvedProcess,
    note: &mut impl FnMut(&str),
) -> bool {
    let is_passed_port = tcp.is_some() && *tcp == tcp_port(process.info.common.pass_tcp_socket.as_deref());
    if is_passed_port {
        note(&format!(
            "{key} is not exported, because lithos itself listens on the pass-tcp-socket port; use an \
             `http` check instead"
        ));
    }
    !is_passed_port
}

/// Rounds `duration` up.
pub fn whole_seconds(duration: Duration) -> u64 {
    sys::time::millis(duration).div_ceil(1000)
}

fn tcp_port(address: Option<&str>) -> Option<String> {
    Some(parse_address(address?)?.1.to_string())
}

fn probe(tcp: &Option<String>, http: &Option<String>, argv: &[String]) -> ProbeConfig {
    let command = Vec::from_iter(argv.iter().map(|word| escape_variable_syntax(word)));
    ProbeConfig {
        tcp: tcp_port(tcp.as_deref()),
        http: http
            .as_ref()
            .map(|target| escape_variable_syntax(target.trim_start_matches(':'))),
        command: Some(command).filter(|command| !command.is_empty()),
    }
}
