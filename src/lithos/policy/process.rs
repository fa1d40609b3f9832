//! Rules for the container's main process: its name, kind, executable, stop signal and readiness check.

use sys::capability::CapabilitySet;
use sys::process::signal_by_name;

use super::SandboxPolicyViolation;
use crate::config::{ConfiguredProcessKind, DaemonOrCommandMode, LithosContainerConfig};
use crate::instance::{ContainerInstanceConfig, ContainerInstanceName};

/// The maximum length of the name of a processes file entry. The name becomes part of file names, together
/// with the sandbox name, the instance number and an extension.
const MAX_PROCESS_NAME_BYTES: usize = 100;

pub(super) fn check(
    container: &LithosContainerConfig,
    instance: &ContainerInstanceConfig,
) -> Vec<SandboxPolicyViolation> {
    let mut violations = Vec::new();
    let mut add = |object: &str, text: String| violations.push(SandboxPolicyViolation::new(object, text));
    match (container.kind, instance.kind) {
        (DaemonOrCommandMode::Daemon, ConfiguredProcessKind::Command) => {
            add(
                "kind",
                "the container file has `kind: Daemon`, but the processes file has `kind: Command`".into(),
            );
        }
        (DaemonOrCommandMode::Command, ConfiguredProcessKind::Daemon) => {
            add(
                "kind",
                "the container file has `kind: Command`, but the processes file has `kind: Daemon`".into(),
            );
        }
        _ => {}
    }
    if !container.executable.starts_with('/') {
        add(
            "executable",
            format!("{:?} must be an absolute path", container.executable),
        );
    }
    if let Some(Err(reason)) = container.capabilities.as_ref().map(CapabilitySet::from_names) {
        add("capabilities", reason);
    }
    let uses_stdin = container.tty || container.stdin_open;
    if uses_stdin && container.tcp_ports.values().any(|port| port.fd == 0) {
        add(
            "tcp-ports",
            "cannot use `fd: 0` with `tty` or `stdin-open`".into(),
        );
    }
    if !container.workdir.is_absolute() {
        add(
            "workdir",
            format!("{:?} must be an absolute path", container.workdir),
        );
    }
    if signal_by_name(container.stop_signal()).is_none() {
        add(
            "stop-signal",
            format!("{:?} is not a signal name or number", container.stop_signal()),
        );
    }
    if container.timezone.is_some() && container.environ.contains_key("TZ") {
        add(
            "timezone",
            "has no effect when `TZ` is set in environ; remove one of them".into(),
        );
    }
    violations.extend(check_ready(container));
    violations
}

/// Checks that `name` consists of valid hostname labels (RFC 1123, section 2.1) and fits the kernel's length
/// limit (`__NEW_UTS_LEN`).
pub(super) fn check_host_name(name: &str) -> Option<SandboxPolicyViolation> {
    let is_label_char = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.chars().all(is_label_char)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    let text = "must be a valid hostname: dot-separated labels of letters, digits and dashes, at most 64 bytes in total";
    (name.len() > 64 || !name.split('.').all(is_label))
        .then(|| SandboxPolicyViolation::new("host-name", format!("{name:?} {text}")))
}

/// Checks that the name of the processes file entry can be used in file, directory and cgroup names. Also
/// checks that the full container name (`SANDBOX/PROCESS.N`) can be parsed back from a command line.
pub(super) fn check_name(name: &ContainerInstanceName) -> Option<SandboxPolicyViolation> {
    let process = &name.process;
    let round_trips = ContainerInstanceName::parse(&name.to_string()).as_ref() == Some(name);
    let fits = process.len() <= MAX_PROCESS_NAME_BYTES && !process.contains(char::is_control);
    (!round_trips || !fits).then(|| {
        let text = format!(
            "{process:?} is invalid: use at most {MAX_PROCESS_NAME_BYTES} bytes, no `/` or control characters, and do \
             not start with `cmd.`"
        );
        SandboxPolicyViolation::new("process name", text)
    })
}

pub(super) fn check_ready(container: &LithosContainerConfig) -> Option<SandboxPolicyViolation> {
    let ready = container.ready.as_ref()?;
    let kinds = [
        ready.probe.tcp.is_some() || ready.probe.command.is_some(),
        ready.probe.http.is_some(),
        ready.file.is_some(),
        ready.notify,
    ];
    if kinds.iter().filter(|is_set| **is_set).count() != 1 {
        return Some(SandboxPolicyViolation::new(
            "ready",
            "needs exactly one of tcp, http, command, file and notify; only tcp and command can be combined",
        ));
    }
    super::health::check_probe("ready", &ready.probe)
}

/// The environment variables that socket activation sets. A container file that uses socket activation must
/// not set them.
const SOCKET_ACTIVATION_ENV_VARS: [&str; 3] = ["LISTEN_FDS", "LISTEN_FDNAMES", "LISTEN_PID"];

/// Checks that socket activation does not conflict with manually configured environment variables or file
/// descriptors.
pub(super) fn check_activation(container: &LithosContainerConfig) -> Vec<SandboxPolicyViolation> {
    let activated = crate::instance::socket_activation_fds(&container.variables);
    if activated.is_empty() {
        return Vec::new();
    }
    let is_set = |name: &&&str| {
        container.environ.contains_key(**name) || container.secret_environ.contains_key(**name)
    };
    let names = SOCKET_ACTIVATION_ENV_VARS.iter().filter(is_set).map(|name| {
        SandboxPolicyViolation::new(
            format!("environ.{name}"),
            "is set by socket activation; remove it from environ",
        )
    });
    let ports = container.tcp_ports.iter().filter_map(|(port, socket)| {
        let (name, fd) = activated.iter().find(|(_, fd)| *fd == socket.fd)?;
        let text =
            format!("file descriptor {fd} is already used for socket activation by the variable {name}");
        Some(SandboxPolicyViolation::new(format!("tcp-ports.{port}"), text))
    });
    names.chain(ports).collect()
}
