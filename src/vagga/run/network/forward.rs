//! Publishes service ports on the host. A helper process listens there and relays the bytes to the
//! services' network. This needs no privileges, except for ports below 1024.
//!
//! A socket belongs to the network namespace in which it was created. The listening sockets are therefore
//! created before the process enters the namespace of the services' bridge device. The connections to
//! services are created afterwards. The process sleeps while idle and is killed when vagga exits.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::{io, thread};

use common::port_relay;
use sys::process::{self, ForkParentOrChild, NamespaceFlags, ScopedChild};
use sys::{descriptors, listen, namespace};

use super::namespaces::JoinableNetworkNamespaces;
use super::topology::{NetworkedService, ServiceNetworkTopology, listen_address};
use super::udp_relay;

/// Maximum number of concurrent connections. Further connections wait in the kernel's backlog.
const MAX_CONNECTIONS: usize = 500;
const LISTEN_OPTIONS: listen::TcpListenOptions = listen::TcpListenOptions {
    reuse_addr: true,
    reuse_port: false,
    non_block: true,
    dual_stack: false,
    backlog: 128,
};

/// Listening sockets on the host, each with the service address that it forwards to.
#[derive(Debug, Default)]
pub struct PublishedPorts {
    listeners: Vec<(TcpListener, SocketAddr)>,
    udp_sockets: Vec<(UdpSocket, SocketAddr)>,
    /// The configured host ports that were replaced, each with its replacement.
    pub moved: BTreeMap<u16, u16>,
}

impl PublishedPorts {
    /// Listens on the published ports of all services in a service group. A port that cannot be bound is
    /// logged and skipped, because the other ports are still useful.
    pub fn open(topology: &ServiceNetworkTopology) -> PublishedPorts {
        let mut ports = PublishedPorts::default();
        for service in &topology.nodes {
            for (host_port, service_port) in &service.ports {
                if let Err(message) = ports.listen(service, *host_port, *service_port, None) {
                    log::warn!("{message}");
                }
            }
            if let Err(message) = ports.bind_udp(service) {
                log::warn!("{message}");
            }
        }
        ports
    }

    /// Listens on the published ports of one service. `movable` has the host ports for which any free port will do,
    /// each with the number to try first. Fails if another port cannot be bound.
    pub fn for_service(
        service: &NetworkedService,
        movable: &BTreeMap<u16, u16>,
    ) -> Result<PublishedPorts, String> {
        let mut ports = PublishedPorts::default();
        for (host_port, service_port) in &service.ports {
            ports.listen(
                service,
                *host_port,
                *service_port,
                movable.get(host_port).copied(),
            )?;
        }
        ports.bind_udp(service)?;
        Ok(ports)
    }

    fn bind_udp(&mut self, service: &NetworkedService) -> Result<(), String> {
        for &(address, port) in &service.udp_ports {
            let socket =
                UdpSocket::bind(address).and_then(|socket| socket.set_nonblocking(true).map(|()| socket));
            let socket = socket
                .map_err(|e| format!("UDP: {}", bind_error_message(&service.name, address, port, &e)))?;
            self.udp_sockets.push((socket, (service.ip, port).into()));
        }
        Ok(())
    }

    fn listen(
        &mut self,
        service: &NetworkedService,
        host_port: u16,
        service_port: u16,
        preferred: Option<u16>,
    ) -> Result<(), String> {
        let mut address = listen_address(&service.public_ports, host_port);
        let bind =
            |port| listen::tcp(SocketAddr::new(address.ip(), port), &LISTEN_OPTIONS).map(TcpListener::from);
        let listener = match bind(preferred.unwrap_or(host_port)) {
            Err(e) if e.kind() == io::ErrorKind::AddrInUse && preferred.is_some() => bind(0),
            result => result,
        };
        let listener = listener.map_err(|e| bind_error_message(&service.name, address, service_port, &e))?;
        address = listener.local_addr().unwrap_or(address);
        if address.port() != host_port {
            self.moved.insert(host_port, address.port());
            report_moved_port(&service.name, service_port, address);
        }
        self.listeners
            .push((listener, SocketAddr::from((service.ip, service_port))));
        Ok(())
    }

    /// Starts the forwarding process. Returns `None` if no ports are published.
    pub fn forward(self, bridge: &JoinableNetworkNamespaces) -> io::Result<Option<ScopedChild>> {
        if self.listeners.is_empty() && self.udp_sockets.is_empty() {
            return Ok(None);
        }
        match process::fork(NamespaceFlags::empty())? {
            ForkParentOrChild::Parent(child) => Ok(Some(ScopedChild(child))),
            ForkParentOrChild::Child => {
                let listeners = self.listeners.iter().map(|(listener, _)| listener.as_fd());
                let keep = Vec::from_iter(
                    listeners.chain(self.udp_sockets.iter().map(|(socket, _)| socket.as_fd())),
                );
                exit_forwarder(enter_bridge(bridge, &keep).and_then(|()| self.relay()))
            }
        }
    }

    fn relay(self) -> io::Result<()> {
        let udp_sockets = self.udp_sockets;
        if !udp_sockets.is_empty() {
            thread::Builder::new().spawn(move || exit_forwarder(udp_relay::run(&udp_sockets)))?;
        }
        port_relay::run(self.listeners, MAX_CONNECTIONS)
    }
}

fn exit_forwarder(result: io::Result<()>) -> ! {
    if let Err(e) = result {
        common::report!(
            "vagga: port forwarding to the services has stopped: {e}; restart the service group to make its published \
             ports reachable again"
        );
    }
    process::exit_now(1)
}

pub fn report_moved_port(service: &str, service_port: u16, address: SocketAddr) {
    common::report!("vagga: {service}: port {service_port} is published on {address}");
}

fn bind_error_message(service: &str, address: SocketAddr, service_port: u16, e: &io::Error) -> String {
    let advice = match e.kind() {
        io::ErrorKind::PermissionDenied => format!(
            "ports below 1024 require root; use a higher host port, such as `ports: {{ {}: {service_port} }}`",
            8000 + u32::from(address.port())
        ),
        io::ErrorKind::AddrInUse => {
            "the port is already in use; stop the program that uses it, or choose another host port".into()
        }
        _ => e.to_string(),
    };
    format!("cannot publish port {service_port} of service {service:?} on {address}: {advice}")
}

/// Enters the namespaces of the services' network bridge. Closes the file descriptors inherited from the
/// parent vagga process, except `keep`.
pub(super) fn enter_bridge(bridge: &JoinableNetworkNamespaces, keep: &[BorrowedFd<'_>]) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    process::set_process_group(0, 0)?;
    if let Some(user) = &bridge.user {
        namespace::setns(user.as_fd(), NamespaceFlags::USER)?;
    }
    namespace::setns(bridge.net.as_fd(), NamespaceFlags::NET)?;
    // Entering a user namespace clears the parent death signal.
    process::set_parent_death_signal(libc::SIGKILL)?;
    descriptors::close_all_but(3, keep)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn bind_errors_suggest_a_fix() {
        let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let message = |port, kind: io::ErrorKind| bind_error_message("web", at(port), 80, &kind.into());
        let text = message(80, io::ErrorKind::PermissionDenied);
        assert!(text.ends_with("`ports: { 8080: 80 }`"), "{text}");
        let text = message(8080, io::ErrorKind::AddrInUse);
        assert!(
            text.contains("127.0.0.1:8080: the port is already in use"),
            "{text}"
        );
    }
}
