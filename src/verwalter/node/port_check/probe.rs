//! One node's half of a port check. It never blocks, so the daemon can run it in a request handler.
//!
//! WireGuard does not reply to unknown packets, so a reply cannot prove that a UDP port is open. The receiver
//! watches a raw socket instead. That socket gets a copy of each packet that has passed the firewall, whichever
//! program has the port. The probes come from a new source port, so connection tracking does not mistake them
//! for replies.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};

use cluster::PORT_CHECK_PAYLOAD;
use serde_derive::{Deserialize, Serialize};
use sys::{connect, listeners, udp_capture};

use super::{NodePort, TransportProtocol};
use crate::proxy::listener::CaddyListener;

const UDP_HEADER_BYTES: usize = 8;
/// Maximum number of captured packets to read at a time, so that heavy traffic cannot stall the daemon.
const MAX_PACKETS_PER_POLL: usize = 1000;

/// The observations of one node so far.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PortProbeReport {
    /// The TCP ports of the peer that accepted a connection.
    pub connected: BTreeSet<u16>,
    /// The TCP ports of the peer that refused a connection.
    pub refused: BTreeSet<u16>,
    /// The TCP ports on which this node listens.
    listening: BTreeSet<u16>,
    /// The UDP ports of this node on which a probe arrived.
    received: BTreeSet<u16>,
}

impl PortProbeReport {
    /// Returns the ports of `receiver` that the node of this report has not reached yet.
    pub fn blocked_ports(&self, receiver: &PortProbeReport) -> BTreeSet<NodePort> {
        let is_blocked = |port: &NodePort| match port.protocol {
            TransportProtocol::Udp => !receiver.received.contains(&port.number),
            TransportProtocol::Tcp if self.connected.contains(&port.number) => false,
            TransportProtocol::Tcp if receiver.listening.contains(&port.number) => true,
            // Without a listener, a refusal shows that the packet arrived. Not every node is a web server.
            TransportProtocol::Tcp => !self.refused.contains(&port.number) && !port.is_public(),
        };
        NodePort::all().filter(is_blocked).collect()
    }
}

/// Sends probes to the ports of one peer, and records the peer's probes.
pub struct PortProbe {
    peer: IpAddr,
    sender: UdpSocket,
    capture: UdpSocket,
    /// The TCP connection attempts that are in progress, by port.
    connecting: BTreeMap<u16, io::Result<TcpStream>>,
    report: PortProbeReport,
}

impl PortProbe {
    /// Starts probing `peer` from this node's address `local`. The error is a message for the user.
    pub fn start(local: IpAddr, peer: IpAddr) -> Result<PortProbe, String> {
        PortProbe::open(local, peer).map_err(|e| match e.kind() {
            ErrorKind::PermissionDenied => {
                format!("cannot open a raw socket: {e}; the port check needs root with CAP_NET_RAW")
            }
            _ => format!("cannot open the sockets of the port check: {e}"),
        })
    }

    fn open(local: IpAddr, peer: IpAddr) -> io::Result<PortProbe> {
        let mut probe = PortProbe {
            peer,
            sender: UdpSocket::bind((local, 0))?,
            capture: udp_capture::open(peer)?,
            connecting: BTreeMap::new(),
            report: PortProbeReport::default(),
        };
        probe.sender.set_nonblocking(true)?;
        let sockets = listeners::list()?;
        let is_behind_proxy = CaddyListener::load().is_ok_and(CaddyListener::is_behind_proxy);
        let needed = NodePort::all().filter(|port| !(is_behind_proxy && port.is_public()));
        for NodePort { number, .. } in needed.filter(|port| port.protocol == TransportProtocol::Tcp) {
            if !listeners::receivers(&sockets, SocketAddr::new(local, number)).is_empty() {
                probe.report.listening.insert(number);
            }
            probe
                .connecting
                .insert(number, connect::begin(SocketAddr::new(peer, number)));
        }
        Ok(probe)
    }

    /// Without a retry, a server that starts during the check would look like one behind a firewall.
    fn retry_refused_ports(&mut self) {
        for port in self.report.refused.difference(&self.report.connected) {
            let retry = || connect::begin(SocketAddr::new(self.peer, *port));
            self.connecting.entry(*port).or_insert_with(retry);
        }
    }

    /// Sends one packet to each UDP port of the peer, and retries the TCP ports that refused a connection.
    pub fn send_probes(&mut self) {
        self.retry_refused_ports();
        for port in NodePort::all().filter(|port| port.protocol == TransportProtocol::Udp) {
            // A local firewall makes the call fail. The peer then reports the probe as missing.
            let _ = self.sender.send_to(PORT_CHECK_PAYLOAD, (self.peer, port.number));
        }
    }

    /// Returns everything that was observed so far.
    pub fn poll(&mut self) -> &PortProbeReport {
        self.receive_probes();
        self.connecting.retain(|port, attempt| {
            let attempt = attempt.as_ref().map_err(io::Error::kind);
            match attempt.and_then(|stream| connect::is_connected(stream).map_err(|e| e.kind())) {
                Ok(false) => return true,
                Ok(true) => self.report.connected.insert(*port),
                Err(ErrorKind::ConnectionRefused) => self.report.refused.insert(*port),
                Err(_) => return false,
            };
            false
        });
        &self.report
    }

    fn receive_probes(&mut self) {
        let mut buffer = [0; 128];
        for _ in 0..MAX_PACKETS_PER_POLL {
            match self.capture.recv(&mut buffer) {
                Ok(size) => self
                    .report
                    .received
                    .extend(buffer.get(..size).and_then(probed_port)),
                Err(e) if e.kind() == ErrorKind::WouldBlock => break,
                // The socket also reports the ICMP errors for the probes that this node has sent.
                Err(_) => {}
            }
        }
    }
}

/// Returns the destination port of a captured packet if it is a probe. The packet is parsed from its end,
/// because only IPv4 packets include the IP header.
fn probed_port(packet: &[u8]) -> Option<u16> {
    let [_, _, high, low, ..] = *packet
        .strip_suffix(PORT_CHECK_PAYLOAD)?
        .last_chunk::<UDP_HEADER_BYTES>()?;
    Some(u16::from_be_bytes([high, low]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_that_starts_after_a_refusal_is_reached() {
        let peer = IpAddr::from([127, 0, 0, 1]);
        let server = std::net::TcpListener::bind((peer, 0)).unwrap();
        let port = server.local_addr().unwrap().port();
        let unused_socket = || {
            let socket = UdpSocket::bind((peer, 0)).unwrap();
            socket.set_nonblocking(true).unwrap();
            socket
        };
        let mut probe = PortProbe {
            peer,
            sender: unused_socket(),
            capture: unused_socket(),
            connecting: BTreeMap::new(),
            report: PortProbeReport {
                refused: [port].into(),
                ..PortProbeReport::default()
            },
        };
        probe.retry_refused_ports();
        assert!(probe.connecting.contains_key(&port));
        let _connection = server.accept().unwrap();
        assert!(probe.poll().connected.contains(&port));
    }

    #[test]
    fn refused_port_is_blocked_only_if_the_receiver_listens() {
        let sender = PortProbeReport {
            connected: [8379].into(),
            refused: [8380, 22682].into(),
            ..PortProbeReport::default()
        };
        let receiver = PortProbeReport {
            listening: [80, 8379, 22682].into(),
            received: [8379, 22682].into(),
            ..PortProbeReport::default()
        };
        let blocked = sender.blocked_ports(&receiver);
        assert_eq!(
            Vec::from_iter(blocked.iter().map(|port| port.number)),
            [80, 22682, 51820]
        );
    }
}
