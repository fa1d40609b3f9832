//! Ensures that each IP address on a bridge is assigned to only one container on the node, across all
//! sandboxes.

use std::collections::btree_map::{BTreeMap, Entry};
use std::net::IpAddr;

use serde_derive::{Deserialize, Serialize};

use super::Violation;
use crate::lithos::config::{ProcessKind, Sandbox};
use crate::lithos::instance::Instance;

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
    pub fn of(sandbox: &Sandbox, instance: &Instance) -> Option<BridgeAddress> {
        Some(BridgeAddress {
            bridge: sandbox.bridged_network.as_ref()?.bridge.clone(),
            ip: instance.ip_address?,
        })
    }
}

/// A map from each bridge address to the name and kind of the instance that uses it.
#[derive(Debug, Default)]
pub struct Addresses(BTreeMap<BridgeAddress, (String, ProcessKind)>);

impl Addresses {
    /// Reserves each requested address for the named instance. Either all addresses are reserved or none.
    ///
    /// Commands may share an address, since they need not run at the same time. The error reports the first
    /// address that belongs to another instance.
    pub fn take<'a>(
        &mut self,
        kind: ProcessKind,
        wanted: impl Iterator<Item = (&'a BridgeAddress, &'a str)>,
    ) -> Result<(), Violation> {
        let mut taken = Vec::new();
        for (address, name) in wanted {
            match self.0.entry(address.clone()) {
                Entry::Vacant(free) => {
                    free.insert((name.to_string(), kind));
                    taken.push(address);
                }
                Entry::Occupied(is) if is.get().0 == name => {}
                Entry::Occupied(is) if kind == ProcessKind::Command && is.get().1 == kind => {}
                Entry::Occupied(is) => {
                    let (BridgeAddress { bridge, ip }, (other, _)) = (address, is.get());
                    let text = format!("{ip} is assigned to both {name} and {other} on bridge {bridge}; give each instance its own address");
                    taken.into_iter().for_each(|address| drop(self.0.remove(address)));
                    return Err(Violation::new("ip-addresses", text));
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
    fn an_address_belongs_to_one_daemon() {
        let address = |bridge: &str, end: u8| BridgeAddress {
            bridge: bridge.into(),
            ip: IpAddr::from([10, 0, 0, end]),
        };
        let (one, two, elsewhere) = (address("br0", 1), address("br0", 2), address("br1", 1));
        let mut all = Addresses::default();
        let mut take = |kind, wanted: &[(&BridgeAddress, &str)]| all.take(kind, wanted.iter().copied());
        let daemon = ProcessKind::Daemon;
        take(daemon, &[(&one, "app/web.0"), (&elsewhere, "app/web.1")]).unwrap();
        take(daemon, &[(&one, "app/web.0")]).unwrap();
        let wrong = take(daemon, &[(&two, "b/job.0"), (&one, "b/job.1")]).unwrap_err();
        assert_eq!(
            wrong.to_string(),
            "ip-addresses: 10.0.0.1 is assigned to both b/job.1 and app/web.0 on bridge br0; \
             give each instance its own address"
        );
        let command = ProcessKind::Command;
        take(command, &[(&two, "b/sh.0")]).expect("it was not taken by halves");
        take(command, &[(&two, "b/report.0")]).unwrap();
        take(command, &[(&one, "b/report.0")]).unwrap_err();
        take(daemon, &[(&two, "b/job.0")]).unwrap_err();
    }
}
