//! Connects a one-off command to the bridge of a running group, with its own namespaces, address and names.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use sys::fd_passing::FdPassingSocket;
use sys::namespace;
use sys::netlink::{NetlinkSocket, NetworkDeviceKind};
use sys::process::{self, ForkParentOrChild, NamespaceFlags};
use vagga_base::failure::VaggaError;
use vagga_base::ids::{self, ContainerIdMaps};

use super::helper_process::NetworkHelperProcess;
use super::namespaces::JoinableNetworkNamespaces;
use super::setup::{
    CreatedServiceNamespaces, DONE, LINK_UP_TIMEOUT, ServiceNamespaces, configure_link,
    create_service_namespaces, current_maps, exit_helper, receive_from_helper, setup_failure, take_three_fds,
};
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
        let outer = ids::maximal_maps()?;
        let (ours, theirs) = FdPassingSocket::pair().map_err(setup_failure)?;
        let (ip_reader, ip_writer) = process::pipe().map_err(setup_failure)?;
        let ForkParentOrChild::Parent(helper) =
            process::fork(NamespaceFlags::empty()).map_err(setup_failure)?
        else {
            let result = self.set_up(bridge, outer, &theirs);
            exit_helper(
                &theirs,
                result.and_then(|ip| File::from(ip_writer).write_all(&ip.octets())),
            );
        };
        drop((theirs, ip_writer));
        let _helper = NetworkHelperProcess(helper);
        let (user, net, uts) = take_three_fds(&mut receive_from_helper(&ours)?.into_iter())?;
        let mut names = Vec::new();
        for _ in self.names {
            names.extend(receive_from_helper(&ours)?);
        }
        let mut ip = [0; 4];
        File::from(ip_reader).read_exact(&mut ip).map_err(setup_failure)?;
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

    /// Runs in a helper process. Sends the namespaces to `parent`, and then one socket for each name.
    fn set_up(
        &self,
        bridge: &JoinableNetworkNamespaces,
        outer: ContainerIdMaps,
        parent: &FdPassingSocket,
    ) -> io::Result<Ipv4Addr> {
        if let Some(user) = &bridge.user {
            namespace::setns(user.as_fd(), NamespaceFlags::USER)?;
        }
        let outer = current_maps(outer)?;
        namespace::setns(
            namespace::owner(bridge.net.as_fd())?.as_fd(),
            NamespaceFlags::USER,
        )?;
        namespace::setns(bridge.net.as_fd(), NamespaceFlags::NET)?;
        let mut netlink = NetlinkSocket::route()?;
        let CreatedServiceNamespaces(ServiceNamespaces { user, net, uts }, mut inside) =
            create_service_namespaces(&self.command.hostname, &self.maps, &outer)?;
        let (port, ip) = self.claim_address(&mut netlink, net.as_fd())?;
        // The services' ARP caches may still have an earlier command with this address.
        inside.set_hardware_address(SERVICE_DEVICE, &[&[2, 0], &ip.octets()[..]].concat())?;
        configure_link(&mut netlink, &port, &mut inside, ip, self.has_dns_server)?;
        isolation::apply(&mut inside, self.command, &self.services)?;
        netlink.wait_running(&port, LINK_UP_TIMEOUT)?;
        parent.send(DONE, &[user.as_fd(), net.as_fd(), uts.as_fd()])?;
        for name in self.names {
            parent.send(DONE, &[one_off_names::register(ip, name)?.as_fd()])?;
        }
        Ok(ip)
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
