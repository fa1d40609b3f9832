//! Announces a new container's IP address to its neighbors, and probes for address conflicts.
//!
//! The container starts even if there is a conflict, because the other user of the address may be the
//! container's previous instance on another node, which is about to exit. The container does not wait for the
//! conflict probe. `lithos_knot` lets the container continue first, and only then waits for a response.
//!
//! A container's MAC address depends only on its bridge and IP address, so the ARP caches of its neighbors
//! stay valid. When a container moves between nodes, however, network switches must learn its new switch
//! port. They learn it from the announcement frame.
//!
//! A previous instance on the same node causes no conflict, because the bridge forgets that instance when its
//! veth pair is removed. An extra (surge) instance in a rolling update has its own IP address.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use sys::netlink::NetlinkSocket;
use sys::packet::RawPacketSocket;
use sys::poll;

use super::BridgeAttachmentSettings;
use super::frames::{MacAddress, address_probe, announcement, ether_type, parse_probe_reply};

/// Maximum time to wait for a response. On a local network, it arrives in under a millisecond.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(50);
/// Size of the receive buffer. Only this prefix of a frame is inspected.
const FRAME_PREFIX_BYTES: usize = 128;

/// The pending announcement of a newly connected container's IP address.
#[derive(Debug)]
pub struct PendingIpAnnouncement {
    pub(super) attachment: BridgeAttachmentSettings,
    pub(super) host: NetlinkSocket,
    pub(super) container: NetlinkSocket,
    /// A packet socket in the container's network namespace.
    pub(super) packet_socket: io::Result<RawPacketSocket>,
}

impl PendingIpAnnouncement {
    /// Returns the IP address to announce.
    pub fn ip(&self) -> IpAddr {
        self.attachment.address.ip
    }

    /// Announces the address. Returns the MAC address of another host that uses it too, if any. Returns early
    /// when `cancel` becomes readable.
    ///
    /// Fails with `NotFound` or `NetworkDown` if the container has exited, and with `PermissionDenied`
    /// without `CAP_NET_RAW`.
    pub fn announce(mut self, cancel: Option<BorrowedFd<'_>>) -> io::Result<Option<MacAddress>> {
        let (ip, mac) = (self.ip(), self.attachment.hardware_address());
        let packet_socket = self.packet_socket?;
        // The bridge drops frames from a port until the kernel has marked its link as running.
        self.host
            .wait_running(&self.attachment.host_interface(), RESPONSE_TIMEOUT)?;
        // A bridge gets its carrier from its first port. Until it is running too, it drops this host's response.
        self.host
            .wait_running(&self.attachment.bridge, RESPONSE_TIMEOUT)?;
        packet_socket.bind(
            self.container.link(&self.attachment.container_interface())?.index,
            ether_type(ip),
        )?;
        packet_socket.send(&address_probe(ip, probe_source_mac(mac)))?;
        packet_socket.send(&announcement(ip, mac))?;
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let fds: Vec<BorrowedFd<'_>> = [packet_socket.as_fd()].into_iter().chain(cancel).collect();
        let mut buffer = [0; FRAME_PREFIX_BYTES];
        loop {
            let ready = poll::wait(&fds, Some(deadline))?;
            if ready.first() != Some(&true) || Instant::now() > deadline {
                // With br_netfilter, a connection that NAT sends back to its own container needs hairpin mode.
                // The mode is enabled last, because the container would otherwise answer its own probe.
                if ip.is_ipv4() {
                    self.host.enable_hairpin(&self.attachment.host_interface())?;
                }
                return Ok(None);
            }
            let other = parse_probe_reply(packet_socket.receive(&mut buffer)?, ip, probe_source_mac(mac));
            if other.is_some() {
                // Announce the address again. The other host's response to the probe may have made the
                // network switches send this container's traffic to that host.
                packet_socket.send(&announcement(ip, mac))?;
                return Ok(other);
            }
        }
    }
}

/// Derives the source MAC address for address conflict probes from the container's MAC address.
///
/// The two addresses must differ. An identically configured container on another node has the same MAC
/// address as this container. If the probe used that address, switches would not deliver the other
/// container's response to this node.
fn probe_source_mac([_, b, c, d, e, f]: MacAddress) -> MacAddress {
    [0x06, b, c, d, e, f]
}
