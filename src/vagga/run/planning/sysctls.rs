//! Sorts the `sysctls` of a service by namespace, because different processes own the two namespaces.

use std::io;

use common::container::sysctl::{self, SysctlNamespace};
use vagga_base::failure::{VaggaError, exit};
use vagga_project::config::ContainerCommandConfig;

#[derive(Debug, Default)]
pub struct ServiceSysctls(Vec<(SysctlNamespace, String, String)>);

impl ServiceSysctls {
    /// Fails if a parameter would change the host.
    pub fn of(info: &ContainerCommandConfig) -> Result<ServiceSysctls, VaggaError> {
        let mut all = Vec::new();
        for (name, value) in &info.sysctls {
            let refuse =
                |reason: String| VaggaError::new(format!("sysctls: {name} {reason}")).with_exit(exit::SETUP);
            let namespace = SysctlNamespace::of(name).map_err(refuse)?;
            if namespace == SysctlNamespace::Network && info.network.is_none() {
                return Err(refuse(
                    "needs `network`, because the service shares the host's network".into(),
                ));
            }
            all.push((namespace, name.clone(), value.clone()));
        }
        Ok(ServiceSysctls(all))
    }

    /// Sets the parameters of `namespace`. This process must have entered the service's namespace of that kind.
    pub fn apply(&self, namespace: SysctlNamespace) -> io::Result<()> {
        let mut selected = self.0.iter().filter(|(other, ..)| *other == namespace);
        selected.try_for_each(|(_, name, value)| sysctl::set(name, value))
    }
}
