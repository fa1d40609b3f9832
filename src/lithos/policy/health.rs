//! Validation rules for readiness and liveness checks. A check must reflect the state of exactly one process,
//! and must not be able to block the process that runs the check.

use std::path::Path;

use common::daemon::http_check::HttpCheckTarget;

use super::SandboxPolicyViolation;
use crate::config::container::ProbeConfig;
use crate::config::{ConfiguredProcess, DaemonOrCommandMode, LithosContainerConfig, SandboxConfig};
use crate::instance::SubstitutedContainerConfig;

/// Validates the liveness check (`health` section) of a container's configuration file. Applies only the
/// rules that do not depend on the sandbox file.
pub(super) fn check(container: &LithosContainerConfig) -> Option<SandboxPolicyViolation> {
    let health = container.health.as_ref()?;
    let kinds = [
        health.probe.tcp.is_some(),
        health.probe.http.is_some(),
        health.probe.command.is_some(),
        health.file.is_some(),
        health.watchdog,
    ];
    if kinds.iter().filter(|is_set| **is_set).count() != 1 {
        return Some(SandboxPolicyViolation::new(
            "health",
            "needs exactly one of tcp, http, command, file and watchdog",
        ));
    }
    if let Some(violation) = check_probe("health", &health.probe) {
        return Some(violation);
    }
    if container.kind == DaemonOrCommandMode::Command {
        return Some(SandboxPolicyViolation::new(
            "health",
            "applies only to daemons, because a command is never restarted; remove it",
        ));
    }
    let file = health.file.as_ref()?;
    if is_in_private_volume(container, file) {
        return None;
    }
    let text = format!(
        "{} must be in a !Statedir, !Tmpfs or !Scratch volume",
        file.display()
    );
    Some(SandboxPolicyViolation::new("health.file", text))
}

/// Validates the `http` and `command` keys of `section`. A target with template variables is validated after
/// their substitution.
pub(super) fn check_probe(section: &str, probe: &ProbeConfig) -> Option<SandboxPolicyViolation> {
    if let Some(target) = probe.http.as_ref().filter(|target| !target.contains("@{")) {
        let reason = target.parse::<HttpCheckTarget>().err()?;
        return Some(SandboxPolicyViolation::new(format!("{section}.http"), reason));
    }
    probe
        .command
        .as_ref()?
        .first()
        .is_none_or(String::is_empty)
        .then(|| {
            let text = "needs a program and its arguments, such as [pg_isready, -q]";
            SandboxPolicyViolation::new(format!("{section}.command"), text)
        })
}

/// Rejects HTTP checks of a socket that is outside the container's network namespace.
pub(super) fn check_http_ports(
    sandbox: &SandboxConfig,
    effective: &SubstitutedContainerConfig,
) -> Option<SandboxPolicyViolation> {
    sandbox.bridged_network.as_ref()?;
    let probes = [
        ("ready.http", &effective.ready),
        ("health.http", &effective.health),
    ];
    probes.into_iter().find_map(|(key, probe)| {
        let port = probe.http_port()?;
        let mut listeners = effective.listeners.iter();
        listeners.any(|listener| listener.port == port && listener.socket.external).then(|| {
            let text = format!("port {port} is `external`, so the check cannot reach it; use another port or another kind of check");
            SandboxPolicyViolation::new(key, text)
        })
    })
}

/// Returns whether `file` is in a volume that is private to one container: `!Statedir`, `!Tmpfs` or `!Scratch`.
///
/// Only those volumes are suitable for a file that a health check polls. Other volumes are shared by all
/// instances, and may be on a disk that hangs and blocks the polling process.
pub fn is_in_private_volume(container: &LithosContainerConfig, file: &Path) -> bool {
    let ancestors = container
        .volumes
        .iter()
        .filter(|(point, _)| file.starts_with(point));
    let innermost = ancestors.max_by_key(|(point, _)| point.components().count());
    innermost.is_some_and(|(_, volume)| volume.is_temporary_dir())
}

/// Returns whether `port` is listed in the `tcp-ports` setting. lithos itself listens on such a port and
/// passes the socket to the service, so a TCP health check on it passes even if the service is broken.
pub fn is_lithos_owned_port(effective: &SubstitutedContainerConfig, port: u16) -> bool {
    effective.listeners.iter().any(|listener| listener.port == port)
}

/// Returns a warning if a TCP or HTTP readiness check always passes or may block a rolling update.
///
/// A TCP check always passes if lithos itself listens on the port. A check may block an update if the old and the
/// new instance need the same port. Neither is an error, because a program can share its port with `SO_REUSEPORT` (see socket(7)).
pub fn readiness_warning(
    sandbox: &SandboxConfig,
    entry: &ConfiguredProcess,
    effective: &SubstitutedContainerConfig,
) -> Option<SandboxPolicyViolation> {
    let http_port = effective
        .ready
        .http_port()
        .filter(|port| !is_lithos_owned_port(effective, *port));
    let port = effective.ready.tcp.or(http_port)?;
    if is_lithos_owned_port(effective, port) {
        return Some(lithos_owned_port_violation("ready.tcp", &port.to_string()));
    }
    let surges = entry.max_surge > 0 && sandbox.bridged_network.is_none();
    let text = || {
        format!(
            "during a rolling update, the new instance cannot listen on port {port} while the old one does, \
             so it never becomes ready unless the program sets SO_REUSEPORT; let lithos open the port \
             (`tcp-ports`), or use max-unavailable"
        )
    };
    surges.then(|| SandboxPolicyViolation::new("max-surge", text()))
}

/// Returns a warning if the readiness check uses a port from the `tcp-ports` setting. lithos itself listens
/// on such a port, so the check always passes. Ports are compared as written, without substituting template
/// variables.
pub fn declared_readiness_warning(container: &LithosContainerConfig) -> Option<SandboxPolicyViolation> {
    check_declared_port(
        container,
        "ready.tcp",
        container.ready.as_ref()?.probe.tcp.as_deref()?,
    )
}

/// Returns a violation if the liveness check uses a port from the `tcp-ports` setting. lithos itself listens
/// on such a port, so the check always passes. Ports are compared as written, without substituting template
/// variables.
pub(super) fn check_declared_liveness_port(
    container: &LithosContainerConfig,
) -> Option<SandboxPolicyViolation> {
    check_declared_port(
        container,
        "health.tcp",
        container.health.as_ref()?.probe.tcp.as_deref()?,
    )
}

fn check_declared_port(
    container: &LithosContainerConfig,
    key: &str,
    port: &str,
) -> Option<SandboxPolicyViolation> {
    let is_declared = container.tcp_ports.contains_key(port);
    is_declared.then(|| lithos_owned_port_violation(key, port))
}

/// Builds the violation for a TCP health check on a port that lithos itself listens on.
fn lithos_owned_port_violation(key: &str, port: &str) -> SandboxPolicyViolation {
    let (alternative, consequence) = if key.starts_with("ready") {
        ("notify", ", which is the same as having no readiness check")
    } else {
        ("watchdog", "")
    };
    let text = format!(
        "lithos itself listens on port {port}, so this check passes even if the program is broken{consequence}; use \
         `file` or `{alternative}` instead"
    );
    SandboxPolicyViolation::new(key, text)
}

/// Rejects a liveness check on a port from `tcp-ports`. lithos keeps that port open even if the process is
/// not running, so a successful connection proves nothing.
pub(super) fn check_port(effective: &SubstitutedContainerConfig) -> Option<SandboxPolicyViolation> {
    let port = effective
        .health
        .tcp
        .filter(|port| is_lithos_owned_port(effective, *port))?;
    Some(lithos_owned_port_violation("health.tcp", &port.to_string()))
}

/// Rejects a TCP or HTTP liveness check if several instances share the port.
///
/// The check could reach the wrong instance, so one unhealthy instance could get the others killed.
pub(super) fn check_shared_port(
    sandbox: &SandboxConfig,
    entry: &ConfiguredProcess,
    container: &LithosContainerConfig,
) -> Option<SandboxPolicyViolation> {
    let health = &container.health.as_ref()?.probe;
    let key = health
        .tcp
        .as_ref()
        .map(|_| "health.tcp")
        .or(health.http.as_ref().map(|_| "health.http"))?;
    (entry.instances > 1 && sandbox.bridged_network.is_none()).then(|| {
        let text = "several instances share this port on the host network, so the check may reach the wrong one; use \
         `command`, `file` or `watchdog` instead";
        SandboxPolicyViolation::new(key, text)
    })
}
