//! Rules for readiness and liveness checks. A check must reflect the state of exactly one process and must
//! not block the supervisor.

use std::path::{Path, PathBuf};

use super::{effective_ids, state_dir_permissions, SandboxPolicyViolation};
use crate::lithos::config::{
    ContainerRunMode, LithosContainerConfig, LithosVolumeConfig, ProcessesFileEntry, SandboxConfig,
};
use crate::lithos::instance::SubstitutedContainerConfig;

/// Validates the `health` section of a container file, independently of the sandbox.
pub(super) fn check(container: &LithosContainerConfig) -> Option<SandboxPolicyViolation> {
    let health = container.health.as_ref()?;
    let kinds =
        usize::from(health.tcp.is_some()) + usize::from(health.file.is_some()) + usize::from(health.watchdog);
    if kinds != 1 {
        return Some(SandboxPolicyViolation::new(
            "health",
            "needs exactly one of tcp, file and watchdog",
        ));
    }
    if container.kind == ContainerRunMode::Command {
        return Some(SandboxPolicyViolation::new(
            "health",
            "applies only to daemons, because a command is never restarted; remove it",
        ));
    }
    let file = health.file.as_ref()?;
    if is_in_private_volume(container, file) {
        return None;
    }
    let text = format!("{} must be in a !Statedir or !Tmpfs volume", file.display());
    Some(SandboxPolicyViolation::new("health.file", text))
}

/// Returns whether `file` is in a `!Statedir` or `!Tmpfs` volume.
///
/// Other volumes are shared by all instances, and a hung disk would block the process that polls the file.
fn is_in_private_volume(container: &LithosContainerConfig, file: &Path) -> bool {
    let volume = containing_volume(container, file);
    matches!(
        volume,
        Some((_, LithosVolumeConfig::Statedir(_) | LithosVolumeConfig::Tmpfs(_)))
    )
}

/// Returns the innermost volume that contains `file`, with its mount point.
fn containing_volume<'a>(
    container: &'a LithosContainerConfig,
    file: &Path,
) -> Option<(&'a PathBuf, &'a LithosVolumeConfig)> {
    let ancestors = container
        .volumes
        .iter()
        .filter(|(point, _)| file.starts_with(point));
    ancestors.max_by_key(|(point, _)| point.components().count())
}

/// Returns a violation if any user on the host can create the file that a readiness or liveness check looks
/// for.
pub fn check_world_writable_health_file(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
) -> Option<SandboxPolicyViolation> {
    let process = effective_ids(sandbox, container)?;
    let ready = container.ready.as_ref().and_then(|ready| ready.file.as_ref());
    let health = container.health.as_ref().and_then(|health| health.file.as_ref());
    let files = [("ready.file", ready), ("health.file", health)];
    files.into_iter().find_map(|(key, file)| {
        let (point, LithosVolumeConfig::Statedir(volume)) = containing_volume(container, file?)? else {
            return None;
        };
        let mode = state_dir_permissions(sandbox, container, volume, process).mode;
        let text = || {
            format!(
                "any user on the host can create this file because volumes.{} has mode {mode:#o}; set `mode: 0o755`",
                point.display()
            )
        };
        (mode & 0o002 != 0).then(|| SandboxPolicyViolation::new(key, text()))
    })
}

/// Returns whether `port` is in `tcp-ports`. lithos keeps such a port open, so a TCP health check passes even
/// if the program is broken.
pub fn is_lithos_owned_port(effective: &SubstitutedContainerConfig, port: u16) -> bool {
    effective.listeners.iter().any(|listener| listener.port == port)
}

/// Returns a warning if the TCP readiness check always passes or may block a rolling update.
///
/// The check always passes if lithos itself listens on the port. It may block an update if the old and the
/// new instance need the same port. Neither is an error, because earlier releases accept such configurations
/// and a program can share its port with `SO_REUSEPORT` (see socket(7)).
pub fn readiness_warning(
    sandbox: &SandboxConfig,
    entry: &ProcessesFileEntry,
    effective: &SubstitutedContainerConfig,
) -> Option<SandboxPolicyViolation> {
    let port = effective.ready_port?;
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

/// Returns a warning if the container file uses a port from `tcp-ports` for its readiness check. Template
/// variables are not substituted.
pub fn declared_readiness_warning(container: &LithosContainerConfig) -> Option<SandboxPolicyViolation> {
    check_declared_port(container, "ready.tcp", container.ready.as_ref()?.tcp.as_deref()?)
}

/// Rejects a container file that uses a port from `tcp-ports` for its liveness check. Template variables are
/// not substituted.
pub(super) fn check_declared_liveness_port(
    container: &LithosContainerConfig,
) -> Option<SandboxPolicyViolation> {
    check_declared_port(
        container,
        "health.tcp",
        container.health.as_ref()?.tcp.as_deref()?,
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
    let (alternative, consequence) = match key.starts_with("ready") {
        true => ("notify", ", which is the same as having no readiness check"),
        false => ("watchdog", ""),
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
        .health_port
        .filter(|port| is_lithos_owned_port(effective, *port))?;
    Some(lithos_owned_port_violation("health.tcp", &port.to_string()))
}

/// Rejects a TCP liveness check if several instances share the port.
///
/// The check could reach the wrong instance, so one unhealthy instance could get the others killed.
pub(super) fn check_shared_port(
    sandbox: &SandboxConfig,
    entry: &ProcessesFileEntry,
    container: &LithosContainerConfig,
) -> Option<SandboxPolicyViolation> {
    container.health.as_ref()?.tcp.as_ref()?;
    (entry.instances > 1 && sandbox.bridged_network.is_none()).then(|| {
        let text = "several instances share this port on the host network, so the check may reach the wrong one; use \
         `file` or `watchdog` instead";
        SandboxPolicyViolation::new("health.tcp", text)
    })
}
