//! Relays the datagrams of published UDP ports. Each client gets its own socket towards the service, so that the
//! responses reach the right client.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;

use sys::poll;

/// A further client replaces the one that has been silent for the longest time.
const MAX_CLIENTS: usize = 256;
const MAX_DATAGRAM_BYTES: usize = 65_535;

struct ClientFlow {
    /// The index of the published port.
    port: usize,
    client: SocketAddr,
    upstream: UdpSocket,
}

/// Relays the datagrams of each non-blocking socket to its address, and returns only after an error. A datagram that
/// cannot be delivered is dropped.
pub fn run(ports: &[(UdpSocket, SocketAddr)]) -> io::Result<()> {
    let mut flows = VecDeque::<ClientFlow>::new();
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let published = ports.iter().map(|(socket, _)| socket.as_fd());
        let sockets = Vec::from_iter(published.chain(flows.iter().map(|flow| flow.upstream.as_fd())));
        let ready = poll::wait(&sockets, None)?;
        let (has_request, has_response) = ready.split_at(ports.len());
        for (flow, _) in flows.iter().zip(has_response).filter(|(_, is_ready)| **is_ready) {
            if let Ok(length) = flow.upstream.recv(&mut buffer) {
                let _ = ports[flow.port].0.send_to(&buffer[..length], flow.client);
            }
        }
        for (port, (socket, service)) in ports.iter().enumerate().filter(|(port, _)| has_request[*port]) {
            let Ok((length, client)) = socket.recv_from(&mut buffer) else {
                continue;
            };
            let known = flows
                .iter()
                .position(|flow| (flow.port, flow.client) == (port, client));
            let known = known.and_then(|index| flows.remove(index));
            if let Ok(upstream) = known.map_or_else(|| connect(*service), |flow| Ok(flow.upstream)) {
                let _ = upstream.send(&buffer[..length]);
                flows.push_front(ClientFlow {
                    port,
                    client,
                    upstream,
                });
                flows.truncate(MAX_CLIENTS);
            }
        }
    }
}

fn connect(service: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_nonblocking(true)?;
    socket.connect(service)?;
    Ok(socket)
}
