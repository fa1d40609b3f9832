//! Connects a one-off command to the bridge of a running group, with its own namespaces, address and names.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use sys::namespace;
use sys::netlink::{NetlinkSocket, NetworkDeviceKind};
use sys::process::{HelperChannel, HelperProcess, NamespaceFlags};
use vagga_base::failure::VaggaError;
use vagga_base::ids::ContainerIdMaps;

use super::namespaces::JoinableNetworkNamespaces;
use super::setup::{EnteredBridge, LINK_UP_TIMEOUT, ServiceNamespaces, configure_link, setup_failure};
use super::topology::{BRIDGE_ADDRESS, NetworkedService, SERVICE_DEVICE};
use super::{isolation, one_off_names};

pub struct OneOffLinkRequest<'a> {
    /// The command's hostname and networks.
    pub command: &'a NetworkedService,
    /// The names under which the services find the command.
    pub names: &'a BTreeSet<String>,
    pub services: Vec<NetworkedService>,
    pub maps: ContainerIdMaps,
    pub has_dns_server: bool,
}

/// The kernel removes the link once this value is dropped and the command has exited.
pub struct OneOffLink {
    pub namespaces: JoinableNetworkNamespaces,
    pub ip: Ipv4Addr,
    /// Each socket keeps one name registered.
    pub name_sockets: Vec<OwnedFd>,
}

impl OneOffLinkRequest<'_> {
    pub fn connect(&self, bridge: &JoinableNetworkNamespaces) -> Result<OneOffLink, VaggaError> {
        HelperProcess::start(NamespaceFlags::empty(), |parent| self.set_up(bridge, parent))
            .and_then(|helper| self.receive_link(helper))
            .map_err(setup_failure)
    }

    fn receive_link(&self, mut helper: HelperProcess) -> io::Result<OneOffLink> {
        let ServiceNamespaces { user, net, uts } = ServiceNamespaces::receive(&mut helper)?;
        let mut names = Vec::new();
        for _ in self.names {
            names.extend(helper.receive::<1>()?);
        }
        let (ip, _) = helper.receive_value()?;
        let ip = <[u8; 4]>::try_from(ip.as_slice()).map_err(io::Error::other)?;
        Ok(OneOffLink {
            namespaces: JoinableNetworkNamespaces {
                user: Some(user),
                net,
                uts: Some(uts),
                outer_id_maps: None,
            },
            ip: ip.into(),
            name_sockets: names,
        })
    }

    /// Runs in a helper process. Sends the namespaces to `parent`, then one socket for each name, and then the address.
    fn set_up(&self, bridge: &JoinableNetworkNamespaces, parent: &HelperChannel) -> io::Result<()> {
        if let Some(user) = &bridge.user {
            namespace::setns(user.as_fd(), NamespaceFlags::USER)?;
        }
        let bridge = EnteredBridge::enter(bridge.net.as_fd())?;
        let (namespaces, mut inside) = bridge.create_namespaces(&self.command.hostname, &self.maps)?;
        let mut netlink = bridge.netlink;
        let (port, ip) = self.claim_address(&mut netlink, namespaces.net.as_fd())?;
        // The services' ARP caches may still have an earlier command with this address.
        inside.set_hardware_address(SERVICE_DEVICE, &[&[2, 0], &ip.octets()[..]].concat())?;
        configure_link(&mut netlink, &port, &mut inside, ip, self.has_dns_server)?;
        isolation::apply(&mut inside, self.command, &self.services)?;
        netlink.wait_running(&port, LINK_UP_TIMEOUT)?;
        namespaces.send(parent)?;
        for name in self.names {
            parent.send(&[one_off_names::register(ip, name)?.as_fd()])?;
        }
        parent.send_value(&ip.octets(), &[])
    }

    /// Creates the veth pair, whose name reserves the address. New services take the lowest free address, so commands
    /// take the highest.
    fn claim_address(
        &self,
        netlink: &mut NetlinkSocket,
        net: BorrowedFd<'_>,
    ) -> io::Result<(String, Ipv4Addr)> {
        let [a, b, c, bridge_host] = BRIDGE_ADDRESS.octets();
        for host in (1..bridge_host).rev() {
            let ip = Ipv4Addr::new(a, b, c, host);
            if self.services.iter().any(|service| service.ip == ip) {
                continue;
            }
            let port = format!("run{host}");
            match netlink.add_link(
                &port,
                NetworkDeviceKind::Veth {
                    peer: SERVICE_DEVICE,
                    netns: Some(net),
                },
            ) {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                result => return result.map(|()| (port, ip)),
            }
        }
        Err(io::Error::other(
            "all addresses are in use; wait until another one-off command exits",
        ))
    }
}
