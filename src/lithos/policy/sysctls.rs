//! Validation rules for the `sysctls` of the sandbox and the container file. Only kernel parameters that are
//! namespaced per container may be set.

use common::container::sysctl::SysctlNamespace;

use super::SandboxPolicyViolation;
use crate::config::{LithosContainerConfig, SandboxConfig};

pub(super) fn check(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
) -> Vec<SandboxPolicyViolation> {
    let violation = |name: &String| {
        let reason = match SysctlNamespace::of(name) {
            Ok(SysctlNamespace::Network) if sandbox.bridged_network.is_none() => {
                "needs `bridged-network`, because this sandbox shares the host's network".into()
            }
            Ok(_) => return None,
            Err(reason) => reason,
        };
        Some(SandboxPolicyViolation::new(
            format!("sysctls.{}", name.escape_debug()),
            reason,
        ))
    };
    let names = sandbox.sysctls.keys().chain(container.sysctls.keys());
    names.filter_map(violation).collect()
}
