//! Rules for `sysctls`. A sandbox may set only kernel parameters that are namespaced per container.

use super::Violation;
use crate::lithos::config::Sandbox;

/// The prefixes of the sysctls that belong to the IPC namespace. See ipc_namespaces(7).
const IPC: [&str; 4] = ["kernel.msg", "kernel.sem", "kernel.shm", "fs.mqueue."];

pub(super) fn check(sandbox: &Sandbox) -> Vec<Violation> {
    let names = sandbox.sysctls.keys();
    let wrong = names.filter_map(|name| Some((name, fault(name, sandbox.bridged_network.is_some())?)));
    wrong
        .map(|(name, why)| Violation::new(format!("sysctls.{}", name.escape_debug()), why))
        .collect()
}

fn fault(name: &str, own_network: bool) -> Option<String> {
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
    };
    if !name.split('.').all(is_part) {
        return Some("is not a valid sysctl name, such as net.core.somaxconn".into());
    }
    match (name.starts_with("net."), own_network) {
        (true, true) => None,
        (true, false) => {
            Some("needs `bridged-network`, because this sandbox shares the host's network".into())
        }
        _ if IPC.iter().any(|start| name.starts_with(start)) => None,
        _ => Some(format!(
            "would affect the whole host; the allowed prefixes are net., {}",
            IPC.join(", ")
        )),
    }
}
