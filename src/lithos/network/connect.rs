//! Creates and configures the veth pair that attaches a container to a bridge, as described by
//! `BridgeAttachmentSettings`. The calling process must be in the host's network namespace and have
//! `CAP_NET_ADMIN` in both the host's and the container's namespace.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use sys::namespace::setns;
use sys::netlink::{NetlinkSocket, NetworkDeviceKind, NetworkRoute};
use sys::packet::RawPacketSocket;
use sys::process::NamespaceFlags;

use super::frames::MacAddress;
use super::{BridgeAttachmentSettings, PendingIpAnnouncement};

/// The network namespace of the current process.
pub const CURRENT_NETNS_PATH: &str = "/proc/self/ns/net";
/// The MAC address of the host end of every veth pair.
///
/// A bridge without its own MAC address uses the lowest address among its ports. If each port had a different
/// address, starting or stopping a container could change the bridge's address. The other containers would
/// then lose their gateway until they resolve its address again.
const HOST_END_MAC: MacAddress = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff];

impl BridgeAttachmentSettings {
    /// Attaches the container's network namespace `netns` to the bridge with a veth pair. An existing host
    /// interface with the same name is deleted first. Returns the announcement of the container's IP address,
    /// which the caller sends once the container's init process has resumed.
    ///
    /// The veth pair is created in the container's namespace. If setup fails or the container dies, the pair
    /// disappears with that namespace and leaves nothing on the host. Errors describe the failed operation.
    pub fn connect(&self, netns: BorrowedFd<'_>) -> io::Result<PendingIpAnnouncement> {
        let original_netns = File::open(CURRENT_NETNS_PATH)?;
        let (container_end, host_end) = (self.container_interface(), self.host_interface());
        let mut host = NetlinkSocket::route()?;
        // Check that the bridge exists before creating anything.
        host.link(&self.bridge)?;
        delete_link_if_exists(&mut host, &host_end)?;
        let (mut container, packet_socket) =
            with_netns(netns, || Ok((NetlinkSocket::route()?, RawPacketSocket::open())))?;
        let veth = NetworkDeviceKind::Veth {
            peer: &host_end,
            netns: Some(original_netns.as_fd()),
        };
        container.add_link(&container_end, veth)?;
        host.set_hardware_address(&host_end, &HOST_END_MAC)?;
        host.set_master(&host_end, Some(&self.bridge))?;
        host.set_up(&host_end, true)?;
        container.set_hardware_address(&container_end, &self.hardware_address())?;
        container.set_up("lo", true)?;
        container.add_address(&container_end, self.address)?;
        container.set_up(&container_end, true)?;
        if let Some(gateway) = self.gateway {
            // Specify the device, because IPv6 gateways often have link-local addresses.
            let device = Some(container_end);
            container.add_route(&NetworkRoute {
                device,
                ..NetworkRoute::default_via(gateway)
            })?;
        }
        Ok(PendingIpAnnouncement {
            attachment: self.clone(),
            host,
            container,
            packet_socket,
        })
    }
}

pub fn delete_link_if_exists(host: &mut NetlinkSocket, name: &str) -> io::Result<()> {
    match host.delete_link(name) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Calls `run` in the network namespace `netns`, then switches back. If switching back fails, the error is
/// returned and the process must not continue.
pub fn with_netns<T>(netns: BorrowedFd<'_>, run: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let original_netns = File::open(CURRENT_NETNS_PATH)?;
    setns(netns, NamespaceFlags::NET)?;
    let result = run();
    setns(original_netns.as_fd(), NamespaceFlags::NET)?;
    result
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use sys::namespace::unshare;
    use sys::netlink::CidrAddress;
    use sys::process::{ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, exit_now, fork, wait};

    use super::*;
    use crate::network::frames;

    const ROUTER: &str = "10.88.0.1";

    /// Runs `test` in a private network namespace that simulates the host. Its bridge `br0` has the gateway's
    /// address.
    fn with_simulated_host(test: impl FnOnce(&mut NetlinkSocket) -> io::Result<()>) {
        let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::USER | NamespaceFlags::NET).unwrap()
        else {
            let result = NetlinkSocket::route().and_then(|mut host| {
                host.add_link("br0", NetworkDeviceKind::Bridge)?;
                host.add_address("br0", address(ROUTER, 24))?;
                host.set_up("br0", true)?;
                test(&mut host)
            });
            if let Err(e) = &result {
                eprintln!("{e}");
            }
            exit_now(if result.is_ok() { 0 } else { 1 });
        };
        let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
            .unwrap()
            .unwrap();
        assert_eq!(status, ChildWaitStatus::Exited(0));
    }

    fn address(ip: &str, prefix: u8) -> CidrAddress {
        CidrAddress {
            ip: ip.parse().unwrap(),
            prefix,
        }
    }

    fn attachment(bridge: &str) -> BridgeAttachmentSettings {
        BridgeAttachmentSettings {
            bridge: bridge.into(),
            address: address("10.88.0.10", 24),
            gateway: Some(ROUTER.parse().unwrap()),
        }
    }

    /// Creates a network namespace for a container.
    fn new_netns() -> io::Result<File> {
        let original_netns = File::open(CURRENT_NETNS_PATH)?;
        unshare(NamespaceFlags::NET)?;
        let fresh = File::open(CURRENT_NETNS_PATH);
        setns(original_netns.as_fd(), NamespaceFlags::NET)?;
        fresh
    }

    fn ensure(condition: bool, message: &str) -> io::Result<()> {
        if condition {
            Ok(())
        } else {
            Err(io::Error::other(message.to_string()))
        }
    }

    #[test]
    fn container_and_host_reach_each_other_over_bridge() {
        with_simulated_host(|host| {
            let netns = new_netns()?;
            let bridge_attachment = attachment("br0");
            bridge_attachment.connect(netns.as_fd())?;
            let listener = with_netns(netns.as_fd(), || TcpListener::bind(("10.88.0.10", 80)))?;
            ensure(TcpStream::connect(("10.88.0.10", 80)).is_ok(), "from the host")?;
            let router = TcpListener::bind((ROUTER, 0))?;
            let port = router.local_addr()?.port();
            with_netns(netns.as_fd(), || TcpStream::connect((ROUTER, port)))?;
            let host_end = host.link(&bridge_attachment.host_interface())?;
            ensure(
                host_end.up && host_end.master == Some(host.link("br0")?.index),
                "a port of the bridge",
            )?;
            let mut inside = with_netns(netns.as_fd(), NetlinkSocket::route)?;
            let routes = with_netns(netns.as_fd(), || {
                std::fs::read_to_string("/proc/thread-self/net/route")
            })?;
            ensure(
                routes.contains(&format!(
                    "{}\t00000000\t",
                    bridge_attachment.container_interface()
                )),
                "default route",
            )?;
            ensure(
                inside.link(&bridge_attachment.container_interface())?.address
                    == bridge_attachment.hardware_address(),
                "fixed address",
            )?;
            drop(listener);
            Ok(())
        });
    }

    #[test]
    fn successor_replaces_previous_veth_pair() {
        with_simulated_host(|host| {
            let bridge_attachment = attachment("br0");
            let first = new_netns()?;
            bridge_attachment.connect(first.as_fd())?;
            let second = new_netns()?;
            bridge_attachment.connect(second.as_fd())?;
            let mut old = with_netns(first.as_fd(), NetlinkSocket::route)?;
            ensure(
                old.link(&bridge_attachment.container_interface()).is_err(),
                "the first has lost its cable",
            )?;
            ensure(
                host.link(&bridge_attachment.host_interface()).is_ok(),
                "the second has one",
            )
        });
    }

    #[test]
    fn announces_address_and_detects_conflict() {
        with_simulated_host(|host| {
            let sniffer = RawPacketSocket::open()?;
            sniffer.bind(
                host.link("br0")?.index,
                frames::ether_type([10, 88, 0, 10].into()),
            )?;
            let bridge = |host: &mut NetlinkSocket| host.link("br0").map(|link| link.address);
            for ip in ["10.88.0.10", "fd00:88::10"] {
                let bridge_attachment = BridgeAttachmentSettings {
                    address: address(ip, 24),
                    gateway: None,
                    ..attachment("br0")
                };
                let (mac, first) = (bridge_attachment.hardware_address(), new_netns()?);
                ensure(
                    bridge_attachment
                        .connect(first.as_fd())?
                        .announce(None)?
                        .is_none(),
                    "nobody else",
                )?;
                ensure(
                    bridge(host)? == HOST_END_MAC,
                    "the bridge has the address of all cables",
                )?;
                // Simulate an identically configured container on another node.
                let twin = new_netns()?;
                let mut inside = with_netns(twin.as_fd(), NetlinkSocket::route)?;
                let netns = Some(twin.as_fd());
                host.add_link("twin", NetworkDeviceKind::Veth { peer: "eth0", netns })?;
                host.set_hardware_address("twin", &HOST_END_MAC)?;
                host.set_master("twin", Some("br0"))?;
                host.set_up("twin", true)?;
                inside.set_hardware_address("eth0", &mac)?;
                inside.add_address("eth0", bridge_attachment.address)?;
                inside.set_up("eth0", true)?;
                host.wait_running("twin", Duration::from_secs(5))?;
                let second = new_netns()?;
                ensure(
                    bridge_attachment.connect(second.as_fd())?.announce(None)? == Some(mac),
                    ip,
                )?;
                ensure(bridge(host)? == HOST_END_MAC, "and keeps it")?;
                host.delete_link("twin")?;
            }
            let (ip, bridge_attachment) = ([10, 88, 0, 10].into(), attachment("br0"));
            let expected = frames::announcement(ip, bridge_attachment.hardware_address());
            let mut buffer = [0; 128];
            while sniffer.receive(&mut buffer)? != expected {}
            Ok(())
        });
    }

    #[test]
    fn missing_bridge_fails_without_creating_interfaces() {
        with_simulated_host(|host| {
            let netns = new_netns()?;
            let error = attachment("br7").connect(netns.as_fd()).unwrap_err();
            ensure(error.to_string().contains("br7"), &error.to_string())?;
            ensure(
                host.link(&attachment("br7").host_interface()).is_err(),
                "no cable",
            )
        });
    }

    #[test]
    fn ipv6_address_is_usable_immediately() {
        with_simulated_host(|host| {
            host.add_address("br0", address("fd00:88::1", 64))?;
            let netns = new_netns()?;
            let bridge_attachment = BridgeAttachmentSettings {
                address: address("fd00:88::10", 64),
                gateway: Some("fd00:88::1".parse().unwrap()),
                ..attachment("br0")
            };
            bridge_attachment.connect(netns.as_fd())?;
            let _listener = with_netns(netns.as_fd(), || TcpListener::bind(("fd00:88::10", 80)))?;
            ensure(TcpStream::connect(("fd00:88::10", 80)).is_ok(), "reached")
        });
    }
}
