//! Enforces `networks` and `internal` with `unreachable` routes in the network namespace of each service.
//!
//! Unlike packet filter rules on the bridge, routes need no kernel module, and a connection fails at once.

use std::io;
use std::net::Ipv4Addr;

use common::application::process::are_separated;
use sys::netlink::{CidrAddress, NetlinkSocket};

use super::topology::NetworkedService;

/// These routes take precedence over the default route, but not over those to the bridge and the DNS server.
const ADDRESS_SPACE_HALVES: [Ipv4Addr; 2] = [Ipv4Addr::new(0, 0, 0, 0), Ipv4Addr::new(128, 0, 0, 0)];

/// Updates the routes of `service`. `inside` is a socket in its network namespace.
pub(super) fn apply(
    inside: &mut NetlinkSocket,
    service: &NetworkedService,
    peers: &[NetworkedService],
) -> io::Result<()> {
    for half in ADDRESS_SPACE_HALVES {
        inside.set_unreachable(CidrAddress::v4(half, 1), service.is_internal)?;
    }
    for peer in peers {
        inside.set_unreachable(
            CidrAddress::v4(peer.ip, 32),
            are_separated(&service.networks, &peer.networks),
        )?;
    }
    Ok(())
}
