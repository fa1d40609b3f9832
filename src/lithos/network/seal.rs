//! Seals the containers of a sandbox with `copy-of`, or of a sealed rebuild, so that they reach only each other.
//!
//! The rules are in the container's own network namespace, and are loaded before its process starts. They therefore
//! hold whatever happens to the host's firewall. The container cannot remove or bypass them, because it has neither
//! `CAP_NET_ADMIN` nor `CAP_NET_RAW`.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, BorrowedFd};

use common::application::seal::refused_packet_mac;
use sys::host_program;
use sys::netlink::{CidrAddress, NetlinkSocket, NetworkDeviceKind, NetworkRoute};

use super::BridgeAttachmentSettings;
use super::connect::{CURRENT_NETNS_PATH, delete_link_if_exists, with_netns};

/// Searched after `PATH`, which an init system may leave unset.
const NFT_SEARCH_PATH: &str = "/usr/local/sbin:/usr/sbin:/sbin:/usr/bin";
/// verwalter gives each application a network of this size, and assigns its addresses.
const APPLICATION_PREFIX: u8 = 16;
/// The container's end of the veth pair that carries the duplicates of refused packets.
const REFUSED_DEVICE: &str = "refused";

impl BridgeAttachmentSettings {
    /// Loads the rules into `netns`, which must already be connected to the bridge.
    pub fn seal(&self, netns: BorrowedFd<'_>) -> io::Result<()> {
        let (IpAddr::V4(address), APPLICATION_PREFIX) = (self.address.ip, self.address.prefix) else {
            return Err(io::Error::other("a copy needs an IPv4 /16 network"));
        };
        let nft = host_program::find("nft")
            .or_else(|| host_program::find_in("nft", NFT_SEARCH_PATH.as_ref()))
            .ok_or_else(|| io::Error::other("cannot find nft; install the package nftables"))?;
        let [first, second, ..] = address.octets();
        let sink = Ipv4Addr::new(first, second, 255, 0);
        self.add_refused_device(netns, sink)?;
        let rules = ruleset(Ipv4Addr::new(first, second, 0, 0), sink);
        let output = with_netns(netns, || host_program::command(nft).arg(rules).output())?;
        match output.status.success() {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "nft failed: {}",
                String::from_utf8_lossy(&output.stderr)
                    .lines()
                    .next()
                    .unwrap_or_default()
            ))),
        }
    }

    /// The host discards frames for a foreign hardware address. On a bridge, `br_netfilter` could still translate and
    /// route them, so the duplicates have their own link.
    fn add_refused_device(&self, netns: BorrowedFd<'_>, sink: Ipv4Addr) -> io::Result<()> {
        let (host_netns, host_end) = (File::open(CURRENT_NETNS_PATH)?, self.host_interface() + "r");
        let (mut host, mut container) = (NetlinkSocket::route()?, with_netns(netns, NetlinkSocket::route)?);
        delete_link_if_exists(&mut host, &host_end)?;
        let veth = NetworkDeviceKind::Veth {
            peer: &host_end,
            netns: Some(host_netns.as_fd()),
        };
        container.add_link(REFUSED_DEVICE, veth)?;
        host.set_up(&host_end, true)?;
        container.set_up(REFUSED_DEVICE, true)?;
        container.add_route(&NetworkRoute {
            destination: Some(CidrAddress {
                ip: sink.into(),
                prefix: 32,
            }),
            via: None,
            device: Some(REFUSED_DEVICE.into()),
        })?;
        container.add_neighbor(REFUSED_DEVICE, sink.into(), &refused_packet_mac(sink))
    }
}

/// Addresses that end in 1 belong to the nodes, which get only replies. Addresses that end in 0 or 255 are
/// broadcast addresses. The duplicate of a refused packet passes the chain again.
fn ruleset(network: Ipv4Addr, sink: Ipv4Addr) -> String {
    let inside = format!("ip daddr {network}/{APPLICATION_PREFIX}");
    let chain = "chain output { type filter hook output priority 0; policy drop; oif lo accept;";
    format!(
        "table ip6 seal {{ {chain} }}; }}
         table ip seal {{ {chain}
             oif {REFUSED_DEVICE} rt ip nexthop {sink} accept
             oif {REFUSED_DEVICE} drop
             {inside} ct direction reply accept
             {inside} ip daddr & 0.0.0.255 != {{ 0.0.0.0, 0.0.0.1, 0.0.0.255 }} accept
             dup to {sink} device {REFUSED_DEVICE}
             meta l4proto tcp reject with tcp reset
             reject
         }}; }}"
    )
}
