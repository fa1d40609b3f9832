//! Rules for listening sockets and container IP addresses.

use std::collections::BTreeSet;

use super::{DEFAULT_SOFT_FILENO_LIMIT, SandboxPolicyViolation};
use crate::config::{ConfiguredProcessKind, LithosContainerConfig, SandboxConfig, is_within};
use crate::instance::{
    ContainerInstanceConfig, ContainerInstanceName, SubstitutedContainerConfig, TcpListenerSpec,
};

/// Checks that each of the container's listening sockets has a usable, unique file descriptor number, and
/// that the sandbox file allows each port that is opened on the host.
pub(super) fn check(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
    effective: &SubstitutedContainerConfig,
) -> Vec<SandboxPolicyViolation> {
    let mut violations = Vec::new();
    let mut used_fds = BTreeSet::new();
    for TcpListenerSpec { port, socket } in &effective.listeners {
        let object = format!("tcp-ports.{port}");
        match socket.fd {
            1 | 2 => violations.push(SandboxPolicyViolation::new(
                &object,
                format!(
                    "file descriptor {} is reserved for stdout or stderr; use 0, or 3 and above",
                    socket.fd
                ),
            )),
            fd if u64::from(fd) >= container.fileno_limit.unwrap_or(DEFAULT_SOFT_FILENO_LIMIT) => {
                violations.push(SandboxPolicyViolation::new(
                    &object,
                    format!(
                        "file descriptor {fd} must be less than fileno-limit; lower `fd` or raise the \
                         limit"
                    ),
                ));
            }
            fd if !used_fds.insert(fd) => {
                violations.push(SandboxPolicyViolation::new(
                    &object,
                    format!("file descriptor {fd} is used twice"),
                ));
            }
            _ => {}
        }
        let on_host = sandbox.bridged_network.is_none() || socket.external;
        if on_host && !is_within(&sandbox.allow_tcp_ports, u32::from(*port)) {
            let text = format!(
                "port {port} is not in `allow-tcp-ports` of the sandbox; use an allowed port, or add this \
                 one in the sandbox file"
            );
            violations.push(SandboxPolicyViolation::new(object, text));
        }
    }
    violations
}

/// Checks that an instance in a bridged sandbox has a usable host address in the bridge's network. Only
/// commands may run without an address.
pub(super) fn check_address(
    sandbox: &SandboxConfig,
    instance: &ContainerInstanceConfig,
    name: &ContainerInstanceName,
) -> Vec<SandboxPolicyViolation> {
    let Some(bridged) = &sandbox.bridged_network else {
        return Vec::new();
    };
    let text = match instance.ip_address {
        None if instance.kind != ConfiguredProcessKind::Command => {
            format!("no address for {name}; list one address per instance in the processes file")
        }
        Some(ip) if !bridged.network.contains(ip) => {
            format!(
                "{ip} (for {name}) is not in the network {}; choose an address from the sandbox's \
                 bridged-network",
                bridged.network
            )
        }
        Some(ip) if bridged.default_gateway == Some(ip) => {
            format!("{ip} (for {name}) is the address of the default-gateway; choose another address")
        }
        Some(ip) if bridged.network.is_reserved(ip) => {
            format!(
                "{ip} (for {name}) is reserved as the first or last address of the network {}; choose another address",
                bridged.network
            )
        }
        _ => return Vec::new(),
    };
    vec![SandboxPolicyViolation::new("ip-addresses", text)]
}
