//! The server side of a service group's control socket, through which other vagga commands use the group.
//!
//! Each dependent command keeps a connection open while it needs the services, so the kernel reports its exit
//! even if it is killed. The protocol is:
//!
//! | Sender | Message | Meaning |
//! |---|---|---|
//! | group | [`READY_MESSAGE`], with the namespace descriptors if the network is isolated | All services are ready. |
//! | client | write shutdown | The client no longer needs the services. |
//! | group | [`STILL_IN_USE_MESSAGE`] | Other clients need the services, so do not wait for them to exit. |
//! | both | [`NETWORK_MESSAGE`] | Requests the network for a one-off command. The response has its descriptors. |
//! | client | [`NETWORK_MESSAGE`] and a service's name | Requests the namespaces of that service instead. |
//! | group | connection closed | The group has exited. |
//!
//! A client that sends other data is making a [control request](super::control) and does not count as a dependent
//! command.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::rc::Rc;

use sys::fd_passing::FdPassingSocket;

use super::control::PendingControlRequest;
use crate::network::namespaces::JoinableNetworkNamespaces;
use crate::network::setup::ServiceNamespaces;
use crate::setup::registry::ServiceGroupRegistration;

/// Sent to each command that depends on the service group, once all services are ready.
pub const READY_MESSAGE: u8 = b'r';
/// Sent to a disconnecting command if the service group that it depended on keeps running for other clients.
pub const STILL_IN_USE_MESSAGE: u8 = b's';
/// The request for the namespaces in which a one-off command reaches the services, and its response.
pub const NETWORK_MESSAGE: u8 = b'n';

/// The control socket of a service group, with its client connections.
#[derive(Debug)]
pub struct ServiceGroupControlSocket {
    /// The service group's entry in the registry of running groups. This field is dropped first, so that a
    /// client whose connection closes no longer finds the group in the registry.
    pub registration: Option<ServiceGroupRegistration>,
    clients: Vec<DependentCommandConnection>,
    /// Control requests that have not been answered yet.
    pub pending_requests: Vec<PendingControlRequest>,
    /// The clients whose disconnect left the services unused. Their connections stay open until the service
    /// group exits, so that these clients can wait for the exit.
    waiting_for_exit: Vec<DependentCommandConnection>,
    /// Whether the service group keeps running when it has no clients.
    standalone: bool,
    /// The user and network namespaces of the services.
    network: Option<(OwnedFd, OwnedFd)>,
    /// The user and network namespaces of the bridge, if the services have their own networks.
    pub bridge: Option<(OwnedFd, OwnedFd)>,
    /// The namespaces of the services with which the group was started.
    pub service_namespaces: BTreeMap<String, Rc<ServiceNamespaces>>,
}

#[derive(Debug)]
struct DependentCommandConnection {
    connection: FdPassingSocket,
    notified_ready: bool,
}

impl ServiceGroupControlSocket {
    /// Creates the control socket of a service group or command that the user started directly.
    pub fn for_standalone(registration: ServiceGroupRegistration) -> ServiceGroupControlSocket {
        ServiceGroupControlSocket {
            registration: Some(registration),
            clients: Vec::new(),
            pending_requests: Vec::new(),
            waiting_for_exit: Vec::new(),
            standalone: true,
            network: None,
            bridge: None,
            service_namespaces: BTreeMap::new(),
        }
    }

    /// Creates the control socket of a service group that runs as a prerequisite, and that stops when its
    /// last client disconnects. Without a `registration` in the registry of running groups, only
    /// `first_client` is connected.
    pub fn for_prerequisite(
        first_client: FdPassingSocket,
        registration: Option<ServiceGroupRegistration>,
    ) -> ServiceGroupControlSocket {
        ServiceGroupControlSocket {
            registration,
            clients: vec![DependentCommandConnection {
                connection: first_client,
                notified_ready: false,
            }],
            pending_requests: Vec::new(),
            waiting_for_exit: Vec::new(),
            standalone: false,
            network: None,
            bridge: None,
            service_namespaces: BTreeMap::new(),
        }
    }

    /// Returns whether the service group runs only as a prerequisite of other commands.
    pub fn is_prerequisite(&self) -> bool {
        !self.standalone
    }

    /// Returns whether other vagga commands can connect.
    pub fn is_listening(&self) -> bool {
        self.registration
            .as_ref()
            .is_some_and(|entry| entry.listener.is_some())
    }

    /// Sets the network that commands must join if they depend on this service group.
    pub fn set_network(&mut self, namespaces: &JoinableNetworkNamespaces) -> io::Result<()> {
        if let Some(user) = &namespaces.user {
            self.network = Some((user.try_clone()?, namespaces.net.try_clone()?));
        }
        Ok(())
    }

    /// Returns the file descriptors to poll for new connections and client messages.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let listener = self.registration.as_ref().and_then(|e| e.listener.as_ref());
        let clients = self.clients.iter().map(|u| u.connection.as_fd());
        let pending_requests = self.pending_requests.iter().map(PendingControlRequest::fd);
        listener
            .map(AsFd::as_fd)
            .into_iter()
            .chain(clients)
            .chain(pending_requests)
    }

    /// Accepts new connections and processes client messages. `ready` indicates whether all services are
    /// ready.
    ///
    /// Returns `true` if the service group runs only as a prerequisite and has no clients left.
    pub fn process_clients(&mut self, ready: bool) -> bool {
        while let Some(stream) = self.accept() {
            // Ignore errors, because a client that has already disconnected needs no response.
            let connection = FdPassingSocket::inherited(stream.into());
            self.clients
                .extend(connection.ok().map(|connection| DependentCommandConnection {
                    connection,
                    notified_ready: false,
                }));
        }
        if ready {
            self.notify_ready();
        }
        self.pending_requests.retain(|request| !request.is_disconnected());
        let mut disconnected = Vec::new();
        for client in std::mem::take(&mut self.clients) {
            match client.connection.receive() {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => self.clients.push(client),
                Ok(Some((text, _))) if text == [NETWORK_MESSAGE] => {
                    let fds = namespace_fds(self.bridge.as_ref().or(self.network.as_ref()));
                    // An error means that the client has disconnected.
                    let _ = client.connection.send(&text, &fds);
                }
                Ok(Some((text, _))) if text.starts_with(&[NETWORK_MESSAGE]) => {
                    let name = String::from_utf8_lossy(text.get(1..).unwrap_or_default());
                    if let Some(service) = self.service_namespaces.get(&*name) {
                        let fds = [service.user.as_fd(), service.net.as_fd(), service.uts.as_fd()];
                        let _ = client.connection.send(&[NETWORK_MESSAGE], &fds);
                    }
                }
                Ok(Some((text, mut files))) => self.pending_requests.push(PendingControlRequest::new(
                    client.connection,
                    &text,
                    files.pop(),
                )),
                _ => disconnected.push(client),
            }
        }
        let is_unused = !self.standalone && self.clients.is_empty();
        if is_unused {
            self.waiting_for_exit.extend(disconnected);
        } else {
            disconnected
                .iter()
                .for_each(|user| drop(user.connection.send(&[STILL_IN_USE_MESSAGE], &[])));
        }
        is_unused
    }

    fn accept(&self) -> Option<UnixStream> {
        let listener = self.registration.as_ref()?.listener.as_ref()?;
        listener.accept().ok().map(|(stream, _)| stream)
    }

    fn notify_ready(&mut self) {
        let fds = namespace_fds(self.network.as_ref());
        for user in self.clients.iter_mut().filter(|user| !user.notified_ready) {
            // An error means that the client has disconnected.
            let _ = user.connection.send(&[READY_MESSAGE], &fds);
            user.notified_ready = true;
        }
    }
}

fn namespace_fds(network: Option<&(OwnedFd, OwnedFd)>) -> Vec<BorrowedFd<'_>> {
    network.map_or_else(Vec::new, |(user, net)| vec![user.as_fd(), net.as_fd()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client_connection() -> (FdPassingSocket, FdPassingSocket) {
        let (ours, theirs) = FdPassingSocket::pair().unwrap();
        (ours, theirs.into_nonblocking().unwrap())
    }

    fn disconnect(connection: &FdPassingSocket) {
        use nix::sys::socket::{Shutdown, shutdown};
        shutdown(
            std::os::fd::AsRawFd::as_raw_fd(&connection.as_fd()),
            Shutdown::Write,
        )
        .unwrap();
    }

    #[test]
    fn group_stops_only_after_last_client_disconnects() {
        let (first, theirs) = client_connection();
        let mut socket = ServiceGroupControlSocket::for_prerequisite(theirs, None);
        assert!(!socket.process_clients(false));
        assert!(!socket.process_clients(true) && !socket.process_clients(true));
        assert_eq!(first.receive().unwrap().unwrap().0, [READY_MESSAGE]);
        let (second, theirs) = client_connection();
        socket.clients.push(DependentCommandConnection {
            connection: theirs,
            notified_ready: true,
        });
        disconnect(&first);
        assert!(!socket.process_clients(true));
        assert_eq!(first.receive().unwrap().unwrap().0, [STILL_IN_USE_MESSAGE]);
        assert!(first.receive().unwrap().is_none());
        // Simulate `kill -9`.
        drop(second);
        assert!(socket.process_clients(true));
    }

    #[test]
    fn last_client_receives_nothing_until_group_exits() {
        let (first, theirs) = client_connection();
        let mut socket = ServiceGroupControlSocket::for_prerequisite(theirs, None);
        disconnect(&first);
        assert!(socket.process_clients(false) && socket.process_clients(false));
        let first = first.into_nonblocking().unwrap();
        assert_eq!(first.receive().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(socket);
        assert!(first.receive().unwrap().is_none());
    }
}
