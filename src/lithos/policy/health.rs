//! Rules for readiness and liveness checks. A check must reflect the state of exactly one process and must
//! not block the supervisor.

use std::path::{Path, PathBuf};

use super::{effective_ids, state_access, Violation};
use crate::lithos::config::{Container, ProcessEntry, Role, Sandbox, Volume};
use crate::lithos::instance::Effective;

/// Validates the `health` section of a container file, independently of the sandbox.
pub(super) fn check(container: &Container) -> Option<Violation> {
    let health = container.health.as_ref()?;
    let kinds =
        usize::from(health.tcp.is_some()) + usize::from(health.file.is_some()) + usize::from(health.watchdog);
    if kinds != 1 {
        return Some(Violation::new(
            "health",
            "needs exactly one of tcp, file and watchdog",
        ));
    }
    if container.kind == Role::Command {
        return Some(Violation::new(
            "health",
            "applies only to daemons, because a command is never restarted; remove it",
        ));
    }
    let file = health.file.as_ref()?;
    if is_own(container, file) {
        return None;
    }
    let text = format!("{} must be in a !Statedir or !Tmpfs volume", file.display());
    Some(Violation::new("health.file", text))
}

/// Returns whether `file` is in a `!Statedir` or `!Tmpfs` volume.
///
/// Other volumes are shared by all instances, and a hung disk would block the process that polls the file.
fn is_own(container: &Container, file: &Path) -> bool {
    let nearest = nearest(container, file);
    matches!(nearest, Some((_, Volume::Statedir(_) | Volume::Tmpfs(_))))
}

/// Returns the innermost volume that contains `file`, with its mount point.
fn nearest<'a>(container: &'a Container, file: &Path) -> Option<(&'a PathBuf, &'a Volume)> {
    let above = container
        .volumes
        .iter()
        .filter(|(point, _)| file.starts_with(point));
    above.max_by_key(|(point, _)| point.components().count())
}

/// Reports a readiness or liveness file that any user on the host can create.
pub fn anybody_can_say(sandbox: &Sandbox, container: &Container) -> Option<Violation> {
    let process = effective_ids(sandbox, container)?;
    let ready = container.ready.as_ref().and_then(|ready| ready.file.as_ref());
    let health = container.health.as_ref().and_then(|health| health.file.as_ref());
    let files = [("ready.file", ready), ("health.file", health)];
    files.into_iter().find_map(|(key, file)| {
        let (point, Volume::Statedir(volume)) = nearest(container, file?)? else {
            return None;
        };
        let mode = state_access(sandbox, container, volume, process).mode;
        let text = || {
            format!(
                "any user on the host can create this file because volumes.{} has mode {mode:#o}; set `mode: 0o755`",
                point.display()
            )
        };
        (mode & 0o002 != 0).then(|| Violation::new(key, text()))
    })
}

/// Returns whether `port` is in `tcp-ports`. lithos keeps such a port open, so a TCP health check passes even
/// if the program is broken.
pub fn proves_nothing(effective: &Effective, port: u16) -> bool {
    effective.listeners.iter().any(|listener| listener.port == port)
}

/// Returns a warning if the TCP readiness check always passes or may block a rolling update.
///
/// This is not an error, because earlier releases accept such configurations and a program can share its port
/// with `SO_REUSEPORT` (see socket(7)).
pub fn advise(sandbox: &Sandbox, entry: &ProcessEntry, effective: &Effective) -> Option<Violation> {
    let port = effective.ready_port?;
    if proves_nothing(effective, port) {
        return Some(answers_itself("ready.tcp", &port.to_string()));
    }
    let surges = entry.max_surge > 0 && sandbox.bridged_network.is_none();
    let text = || {
        format!(
            "during a rolling update, the new instance cannot listen on port {port} while the old one does, \
             so it never becomes ready unless the program sets SO_REUSEPORT; let lithos open the port \
             (`tcp-ports`), or use max-unavailable"
        )
    };
    surges.then(|| Violation::new("max-surge", text()))
}

/// Returns a warning if the container file uses a port from `tcp-ports` for its readiness check. Template
/// variables are not substituted.
pub fn advise_declared(container: &Container) -> Option<Violation> {
    declared(container, "ready.tcp", container.ready.as_ref()?.tcp.as_deref()?)
}

/// Rejects a container file that uses a port from `tcp-ports` for its liveness check. Template variables are
/// not substituted.
pub(super) fn check_declared(container: &Container) -> Option<Violation> {
    declared(
        container,
        "health.tcp",
        container.health.as_ref()?.tcp.as_deref()?,
    )
}

fn declared(container: &Container, key: &str, port: &str) -> Option<Violation> {
    let is_given = container.tcp_ports.contains_key(port);
    is_given.then(|| answers_itself(key, port))
}

/// Builds the violation for a TCP health check on a port that lithos itself listens on.
fn answers_itself(key: &str, port: &str) -> Violation {
    let (other, so) = match key.starts_with("ready") {
        true => ("notify", ", which is the same as having no readiness check"),
        false => ("watchdog", ""),
    };
    let text = format!(
        "lithos itself listens on port {port}, so this check passes even if the program is broken{so}; use \
         `file` or `{other}` instead"
    );
    Violation::new(key, text)
}

/// Rejects a liveness check on a port from `tcp-ports`. That socket stays open without the process, so a
/// successful connection proves nothing.
pub(super) fn check_port(effective: &Effective) -> Option<Violation> {
    let port = effective
        .health_port
        .filter(|port| proves_nothing(effective, *port))?;
    Some(answers_itself("health.tcp", &port.to_string()))
}

/// Rejects a TCP liveness check if several instances share the port.
///
/// The check could reach the wrong instance, so one unhealthy instance could get the others killed.
pub(super) fn check_shared(
    sandbox: &Sandbox,
    entry: &ProcessEntry,
    container: &Container,
) -> Option<Violation> {
    container.health.as_ref()?.tcp.as_ref()?;
    (entry.instances > 1 && sandbox.bridged_network.is_none()).then(|| {
        let text = "several instances share this port on the host network, so the check may reach the wrong one; use \
         `file` or `watchdog` instead";
        Violation::new("health.tcp", text)
    })
}
