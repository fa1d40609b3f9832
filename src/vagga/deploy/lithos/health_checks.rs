//! Translates the readiness check (`ready`) and the liveness check (`health`) of a service. A
//! `healthcheck` becomes a readiness check.

use std::time::Duration;

use vagga_base::failure::VaggaError;
use vagga_base::yaml::GeneratedYamlValue;
use vagga_project::config::command::{
    ContainerCommandConfig, ServiceGroupConfig, ServiceHealthcheckConfig, ServiceReadinessCheck,
};
use vagga_project::storage::ContainerImage;
use vagga_run::planning::service_defaults;
use vagga_run::supervision::healthcheck::HealthcheckSchedule;

use super::processes::LithosExportableCommand;
use super::translate::{ExportedProcessKind, ProcessExportedToLithos, escape_variable_syntax, parse_address};

type LithosCheckKey = (&'static str, GeneratedYamlValue);

const MIN_READY_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_READY_TIMEOUT: Duration = Duration::from_secs(3600);
// lithos rejects larger values, which Compose allows.
const MAX_HEALTH_PERIOD: Duration = Duration::from_secs(86_400);
const MAX_HEALTH_FAILURES: u32 = 1000;

/// Returns the settings of `command` with the image's stop signal, and with `ready` instead of `healthcheck`.
pub fn with_service_defaults(
    command: &LithosExportableCommand,
    image: &ContainerImage,
) -> Result<ContainerCommandConfig, VaggaError> {
    let is_daemon = command.kind == ExportedProcessKind::Daemon;
    let Some(group) = command.group.filter(|group| group.keeps_running() && is_daemon) else {
        return Ok(command.info.clone());
    };
    let mut info = service_defaults::apply(command.info, image)?;
    let is_intended = is_healthcheck_requested(command.service.unwrap_or_default(), command.info, group);
    if let Some(check) = info.healthcheck.take().filter(|_| is_intended) {
        info.ready = Some(readiness_check(Some(&check), None));
    }
    Ok(info)
}

/// Returns whether the project itself declares or awaits the health check of `service`. A worker that shares the image
/// of a web server never passes the image's check. That is harmless in development, so it must not fail a rollout.
pub fn is_healthcheck_requested(
    service: &str,
    info: &ContainerCommandConfig,
    group: &ServiceGroupConfig,
) -> bool {
    let mut awaited = group.children.values().flat_map(|other| &other.info().after);
    group.keeps_running() && (info.healthcheck.is_some() || awaited.any(|name| name == service))
}

/// Returns a readiness check that requires both the command of `healthcheck` and a listener on `port`.
pub fn readiness_check(
    healthcheck: Option<&ServiceHealthcheckConfig>,
    port: Option<u16>,
) -> Box<ServiceReadinessCheck> {
    let startup_time = healthcheck.map(|check| HealthcheckSchedule::new(check).max_startup_time());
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

/// Returns the keys `ready` and `health` of the container file.
pub fn translate(process: &ProcessExportedToLithos, note: &mut impl FnMut(&str)) -> Vec<LithosCheckKey> {
    let info = process.info;
    let passed_port = port(&info.common.pass_tcp_socket);
    let mut keys = Vec::new();
    let mut add = |key,
                   tcp: &Option<String>,
                   condition: Option<LithosCheckKey>,
                   settings: Vec<LithosCheckKey>| {
        if passed_port.is_some() && port(tcp) == passed_port {
            note(&format!(
                "{key} is not exported, because lithos itself listens on the pass-tcp-socket port; use an \
                 `http` check instead"
            ));
        } else if let Some(condition) = condition {
            keys.push((key, GeneratedYamlValue::map([vec![condition], settings].concat())));
        } else {
            note("the `ready` command is not exported; use a `tcp` or `http` check, or deploy with --on");
        }
    };
    if let Some(ready) = &info.ready {
        let file = ready
            .file
            .as_ref()
            .map(|path| ("file", GeneratedYamlValue::text(path.to_string_lossy())));
        let mut settings =
            Vec::from_iter(condition(&None, &None, &process.ready_argv).filter(|_| ready.tcp.is_some()));
        settings.push(("timeout", seconds(ready.timeout)));
        let condition = file.or(condition(&ready.tcp, &ready.http, &process.ready_argv));
        add("ready", &ready.tcp, condition, settings);
    }
    if let Some(health) = &info.health {
        let mut settings = vec![
            ("interval", seconds(health.interval.min(MAX_HEALTH_PERIOD))),
            ("timeout", seconds(health.timeout.min(MAX_HEALTH_PERIOD))),
            (
                "failures",
                GeneratedYamlValue::number(health.failures.min(MAX_HEALTH_FAILURES).into()),
            ),
        ];
        if process.settings.is_some_and(|settings| settings.reports_health) {
            settings.push(("keep-running", GeneratedYamlValue::boolean(true)));
        }
        add(
            "health",
            &health.tcp,
            condition(&health.tcp, &health.http, &process.health_argv),
            settings,
        );
    }
    keys
}

fn port(address: &Option<String>) -> Option<u16> {
    Some(parse_address(address.as_deref()?)?.1)
}

pub fn seconds(duration: Duration) -> GeneratedYamlValue {
    GeneratedYamlValue::number(sys::time::millis(duration).div_ceil(1000))
}

fn condition(tcp: &Option<String>, http: &Option<String>, argv: &[String]) -> Option<LithosCheckKey> {
    if let Some(port) = port(tcp) {
        return Some(("tcp", GeneratedYamlValue::text(port.to_string())));
    }
    if let Some(target) = http {
        return Some((
            "http",
            GeneratedYamlValue::Text(escape_variable_syntax(target.trim_start_matches(':'))),
        ));
    }
    let argv = argv.iter().map(|word| escape_variable_syntax(word));
    (argv.len() > 0).then(|| ("command", GeneratedYamlValue::texts(argv)))
}
