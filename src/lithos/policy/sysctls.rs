//! Validation rules for the `sysctls` setting. Only kernel parameters that are namespaced per container may
//! be set.

use super::SandboxPolicyViolation;
use crate::config::SandboxConfig;

/// The prefixes of the sysctls that belong to the IPC namespace. See ipc_namespaces(7).
const IPC_SYSCTL_PREFIXES: [&str; 4] = ["kernel.msg", "kernel.sem", "kernel.shm", "fs.mqueue."];

pub(super) fn check(sandbox: &SandboxConfig) -> Vec<SandboxPolicyViolation> {
    let names = sandbox.sysctls.keys();
    let invalid =
        names.filter_map(|name| Some((name, rejection_reason(name, sandbox.bridged_network.is_some())?)));
    invalid
        .map(|(name, reason)| SandboxPolicyViolation::new(format!("sysctls.{}", name.escape_debug()), reason))
        .collect()
}

fn rejection_reason(name: &str, has_network_namespace: bool) -> Option<String> {
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
    };
    if !name.split('.').all(is_part) {
        return Some("is not a valid sysctl name, such as net.core.somaxconn".into());
    }
    match (name.starts_with("net."), has_network_namespace) {
        (true, true) => None,
        (true, false) => {
            Some("needs `bridged-network`, because this sandbox shares the host's network".into())
        }
        _ if IPC_SYSCTL_PREFIXES.iter().any(|start| name.starts_with(start)) => None,
        _ => Some(format!(
            "would affect the whole host; the allowed prefixes are net., {}",
            IPC_SYSCTL_PREFIXES.join(", ")
        )),
    }
}
