//! Bridged networking for containers: a veth(4) pair connects a host bridge to an interface with one address
//! in the container.
//!
//! `BridgeAttachmentSettings` describes the connection, and its `connect` method sets it up over netlink, without
//! external programs. The operator manages the bridge. This module does not create bridges, NAT rules or
//! packet filters on the host.

mod announcement;
mod connect;
pub mod dns;
mod frames;
mod hook;
mod seal;

use std::fmt;
use std::net::IpAddr;

use blake2::{Blake2b512, Digest};
use sys::netlink::CidrAddress;

pub use announcement::PendingIpAnnouncement;
pub use hook::{expand_arguments, run as run_hook};

/// The settings that attach one container to a host bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeAttachmentSettings {
    /// Name of an existing bridge on the host.
    pub bridge: String,
    /// The container's IP address and prefix length.
    pub address: CidrAddress,
    /// The default gateway.
    pub gateway: Option<IpAddr>,
}

impl BridgeAttachmentSettings {
    /// Returns the name of the host end of the veth pair. The name depends only on the bridge and IP address,
    /// so an interface left by a crash can be found.
    pub fn host_interface(&self) -> String {
        self.interface_name('_')
    }

    /// Returns the name of the container end of the veth pair.
    pub fn container_interface(&self) -> String {
        self.interface_name('-')
    }

    fn interface_name(&self, separator: char) -> String {
        let digest = self.digest();
        let octets = match self.address.ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let hex = |bytes: &[u8]| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
        let tail = octets.get(octets.len().saturating_sub(2)..).unwrap_or_default();
        format!("li{separator}{}{separator}{}", hex(&digest[..3]), hex(tail))
    }

    /// Returns the MAC address of the container's interface: a locally administered unicast address (IEEE
    /// 802, section 8).
    ///
    /// It depends only on the bridge and IP address, so neighbor caches stay valid across restarts.
    pub fn hardware_address(&self) -> [u8; 6] {
        let d = self.digest();
        [0x02, d[3], d[4], d[5], d[6], d[7]]
    }

    fn digest(&self) -> [u8; 64] {
        let quoted = |text: &str| serde_json::Value::String(text.to_string()).to_string();
        let ip = self.address.ip.to_string();
        let json = format!("{{\"bridge\":{},\"ip\":{}}}", quoted(&self.bridge), quoted(&ip));
        Blake2b512::digest(json.as_bytes()).into()
    }
}

impl fmt::Display for BridgeAttachmentSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} on bridge {} as {}",
            self.address,
            self.bridge,
            self.host_interface()
        )?;
        match self.gateway {
            Some(gateway) => write!(f, ", default route via {gateway}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attachment(bridge: &str, ip: &str) -> BridgeAttachmentSettings {
        BridgeAttachmentSettings {
            bridge: bridge.into(),
            address: CidrAddress {
                ip: ip.parse().unwrap(),
                prefix: 16,
            },
            gateway: None,
        }
    }

    #[test]
    fn interface_names_are_stable() {
        let first = attachment("br0", "10.64.0.10");
        assert_eq!(
            (
                first.host_interface().as_str(),
                first.container_interface().as_str()
            ),
            ("li_72f0a3_000a", "li-72f0a3-000a")
        );
        assert_eq!(attachment("br0", "10.0.0.5").host_interface(), "li_a0a567_0005");
        assert_eq!(attachment("br0", "fd00::a:b").host_interface().len(), 14);
    }

    #[test]
    fn hardware_addresses_are_local_and_differ() {
        let one = attachment("br0", "10.0.0.5").hardware_address();
        let two = attachment("br0", "10.0.0.6").hardware_address();
        assert!(one != two && one[0] & 3 == 2);
    }

    #[test]
    fn attachments_are_printed() {
        let mut a = attachment("br0", "10.64.0.10");
        a.gateway = Some("10.64.0.1".parse().unwrap());
        assert_eq!(
            a.to_string(),
            "10.64.0.10/16 on bridge br0 as li_72f0a3_000a, default route via 10.64.0.1"
        );
    }
}
