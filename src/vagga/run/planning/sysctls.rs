//! Applies the `sysctls` of a service by namespace, because different processes own the two namespaces.

use std::io;

use common::container::sysctl::{self, SysctlNamespace};
use common::service::ServicePrivileges;
use vagga_base::failure::{VaggaError, exit};

/// Fails if a parameter would change the host.
pub fn check(privileges: &ServicePrivileges, has_own_network: bool) -> Result<(), VaggaError> {
    for name in privileges.sysctls.keys() {
        let refuse =
            |reason: String| VaggaError::new(format!("sysctls: {name} {reason}")).with_exit(exit::SETUP);
        if SysctlNamespace::of(name).map_err(refuse)? == SysctlNamespace::Network && !has_own_network {
            return Err(refuse(
                "needs `network`, because the service shares the host's network".into(),
            ));
        }
    }
    Ok(())
}

/// Sets the parameters of `namespace`. This process must have entered the service's namespace of that kind.
pub fn apply(privileges: &ServicePrivileges, namespace: SysctlNamespace) -> io::Result<()> {
    let sysctls = privileges.sysctls.iter();
    let mut selected = sysctls.filter(|(name, _)| SysctlNamespace::of(name) == Ok(namespace));
    selected.try_for_each(|(name, value)| sysctl::set(name, value))
}
