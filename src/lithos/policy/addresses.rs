//! Ensures that each IP address on a bridge is assigned to only one container on the node, across all
//! sandboxes.

use std::collections::btree_map::{BTreeMap, Entry};
use std::net::IpAddr;

use serde_derive::{Deserialize, Serialize};

use super::SandboxPolicyViolation;
use crate::config::{ConfiguredProcessKind, SandboxConfig};
use crate::instance::ContainerInstanceConfig;

/// An IP address on a specific network bridge.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BridgeAddress {
    /// The name of the bridge interface on the host.
    pub bridge: String,
    pub ip: IpAddr,
}

impl BridgeAddress {
    /// Returns the address of `instance`, or `None` if it has no IP address or its sandbox has no bridged
    /// network.
    pub fn for_instance(
        sandbox: &SandboxConfig,
        instance: &ContainerInstanceConfig,
    ) -> Option<BridgeAddress> {
        Some(BridgeAddress {
            bridge: sandbox.bridged_network.as_ref()?.bridge.clone(),
            ip: instance.ip_address?,
        })
    }
}

/// A map from each IP address on a bridge to the container instance that uses it. Each instance is given by
/// its name and by whether it is a daemon or a command.
#[derive(Debug, Default)]
pub struct BridgeAddressRegistry(BTreeMap<BridgeAddress, (String, ConfiguredProcessKind)>);

impl BridgeAddressRegistry {
    /// Reserves each requested address for the named instance. Either all addresses are reserved or none.
    ///
    /// One-off commands may share an address with each other, since they need not run at the same time. The
    /// error reports the first address that belongs to another instance.
    pub fn reserve<'a>(
        &mut self,
        kind: ConfiguredProcessKind,
        requested: impl Iterator<Item = (&'a BridgeAddress, &'a str)>,
    ) -> Result<(), SandboxPolicyViolation> {
        let mut reserved = Vec::new();
        for (address, name) in requested {
            match self.0.entry(address.clone()) {
                Entry::Vacant(free) => {
                    free.insert((name.to_string(), kind));
                    reserved.push(address);
                }
                Entry::Occupied(existing) if existing.get().0 == name => {}
                Entry::Occupied(existing)
                    if kind == ConfiguredProcessKind::Command && existing.get().1 == kind => {}
                Entry::Occupied(existing) => {
                    let (BridgeAddress { bridge, ip }, (other, _)) = (address, existing.get());
                    let text = format!(
                        "{ip} is assigned to both {name} and {other} on bridge {bridge}; give each instance its own address"
                    );
                    reserved
                        .into_iter()
                        .for_each(|address| drop(self.0.remove(address)));
                    return Err(SandboxPolicyViolation::new("ip-addresses", text));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_address_reserved_by_another_daemon() {
        let address = |bridge: &str, end: u8| BridgeAddress {
            bridge: bridge.into(),
            ip: IpAddr::from([10, 0, 0, end]),
        };
        let (one, two, elsewhere) = (address("br0", 1), address("br0", 2), address("br1", 1));
        let mut registry = BridgeAddressRegistry::default();
        let mut reserve =
            |kind, requested: &[(&BridgeAddress, &str)]| registry.reserve(kind, requested.iter().copied());
        let daemon = ConfiguredProcessKind::Daemon;
        reserve(daemon, &[(&one, "app/web.0"), (&elsewhere, "app/web.1")]).unwrap();
        reserve(daemon, &[(&one, "app/web.0")]).unwrap();
        let error = reserve(daemon, &[(&two, "b/job.0"), (&one, "b/job.1")]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "ip-addresses: 10.0.0.1 is assigned to both b/job.1 and app/web.0 on bridge br0; \
             give each instance its own address"
        );
        let command = ConfiguredProcessKind::Command;
        reserve(command, &[(&two, "b/sh.0")]).expect("it was not taken by halves");
        reserve(command, &[(&two, "b/report.0")]).unwrap();
        reserve(command, &[(&one, "b/report.0")]).unwrap_err();
        reserve(daemon, &[(&two, "b/job.0")]).unwrap_err();
    }
}
