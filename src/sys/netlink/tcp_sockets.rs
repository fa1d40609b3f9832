//! Lists the TCP connections and listeners of a network namespace. See sock_diag(7).

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::NetlinkSocket;
use super::message::{NetlinkMessageBuilder, attribute, read_u16, read_u32};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The attribute that holds a `struct tcp_info`.
const INET_DIAG_INFO: u16 = 2;
/// The attribute that holds `IPV6_V6ONLY`.
const INET_DIAG_SKV6ONLY: u16 = 11;
/// Size of `struct inet_diag_req_v2`.
const REQUEST_BYTES: usize = 56;
/// Size of `struct inet_diag_msg`.
const RESPONSE_BYTES: usize = 72;
/// Offset in `struct inet_diag_msg`.
const INODE: usize = 68;

const TCP_ESTABLISHED: u8 = 1;
const TCP_SYN_SENT: u8 = 2;
const TCP_FIN_WAIT1: u8 = 4;
const TCP_CLOSE_WAIT: u8 = 8;
const TCP_LAST_ACK: u8 = 9;
const TCP_LISTEN: u8 = 10;

// Offsets in `struct tcp_info`.
const RETRANSMITS: usize = 2;
const LAST_DATA_SENT: usize = 44;
const LAST_DATA_RECV: usize = 52;
const LAST_ACK_RECV: usize = 56;
const RTT: usize = 68;
const BYTES_RECEIVED: usize = 128;
const NOTSENT_BYTES: usize = 144;
const DATA_SEGS_IN: usize = 152;
const DATA_SEGS_OUT: usize = 156;

/// The payload traffic of a connection. Both times count from the handshake until the first payload.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpActivity {
    pub since_received: Duration,
    pub since_sent: Duration,
    pub has_received: bool,
    pub has_sent: bool,
    /// Whether data is queued because the peer or the network is slow.
    pub has_unsent_data: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TcpDirection {
    /// The local port has a listener.
    Incoming,
    Outgoing,
}

#[derive(Debug, Clone, Copy)]
pub struct TcpConnection {
    pub direction: TcpDirection,
    pub local_port: u16,
    pub peer: SocketAddr,
    /// Whether the handshake is complete, and neither side has closed the connection.
    pub is_open: bool,
    pub activity: TcpActivity,
    pub since_ack: Duration,
    pub round_trip: Duration,
    /// The number of timeouts of the oldest unacknowledged segment.
    pub retransmissions: u8,
    /// Only segments with a payload count.
    pub sent_segments: u32,
    pub received_segments: u32,
    pub received_bytes: u64,
}

impl TcpConnection {
    pub fn server_port(&self) -> u16 {
        match self.direction {
            TcpDirection::Incoming => self.local_port,
            TcpDirection::Outgoing => self.peer.port(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListeningSocket {
    pub address: SocketAddr,
    pub inode: u64,
    pub is_ipv6_only: bool,
}

struct TcpSocket {
    is_listener: bool,
    has_local_peer: bool,
    connection: TcpConnection,
}

/// Returns the connections from other addresses to a listening port, if they can still deliver data to the peer.
pub fn incoming_connections() -> io::Result<Vec<TcpActivity>> {
    let mut sockets = connected_sockets()?;
    sockets.retain(|socket| !socket.has_local_peer && socket.connection.direction == TcpDirection::Incoming);
    Ok(sockets.iter().map(|socket| socket.connection.activity).collect())
}

/// Returns the connections in both directions, if they can still deliver data to the peer.
pub fn connections() -> io::Result<Vec<TcpConnection>> {
    Ok(connected_sockets()?
        .iter()
        .map(|socket| socket.connection)
        .collect())
}

/// Returns the listening sockets. The kernel does not visit its table of connections for this request.
pub(crate) fn listeners() -> io::Result<Vec<ListeningSocket>> {
    query_sockets(&[TCP_LISTEN], 0, |body| {
        let ipv6_only = attribute(body.get(RESPONSE_BYTES..)?, INET_DIAG_SKV6ONLY);
        Some(ListeningSocket {
            address: SocketAddr::new(
                parse_ip(body, body.get(8..24)?)?,
                u16::from_be(read_u16(body, 4)?),
            ),
            inode: read_u32(body, INODE)?.into(),
            is_ipv6_only: ipv6_only == Some(&[1]),
        })
    })
}

/// Lists the sockets that have one of `states`. `extensions` is a mask of the optional attributes.
fn query_sockets<T>(states: &[u8], extensions: u8, parse: fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
    let mut netlink = NetlinkSocket::open(libc::NETLINK_SOCK_DIAG)?;
    let state_mask: u32 = states.iter().map(|state| 1 << state).sum();
    let mut sockets = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        let mut request = vec![family as u8, libc::IPPROTO_TCP as u8, extensions, 0];
        request.extend(state_mask.to_ne_bytes());
        request.resize(REQUEST_BYTES, 0);
        let flags = (libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16;
        let message = NetlinkMessageBuilder::new(SOCK_DIAG_BY_FAMILY, flags, &request);
        sockets.extend(netlink.query("list TCP sockets", message, parse)?);
    }
    Ok(sockets)
}

/// Parses an address field of the response `body`, whose first byte is the address family.
fn parse_ip(body: &[u8], field: &[u8]) -> Option<IpAddr> {
    Some(match i32::from(*body.first()?) {
        libc::AF_INET => IpAddr::from(*field.first_chunk::<4>()?),
        _ => IpAddr::from(*field.first_chunk::<16>()?).to_canonical(),
    })
}

fn connected_sockets() -> io::Result<Vec<TcpSocket>> {
    let states = [
        TCP_ESTABLISHED,
        TCP_SYN_SENT,
        TCP_FIN_WAIT1,
        TCP_CLOSE_WAIT,
        TCP_LAST_ACK,
        TCP_LISTEN,
    ];
    let mut sockets = query_sockets(&states, 1 << (INET_DIAG_INFO - 1), parse_socket)?;
    let listeners = sockets.iter().filter(|socket| socket.is_listener);
    let ports = BTreeSet::from_iter(listeners.map(|socket| socket.connection.local_port));
    sockets.retain(|socket| !socket.is_listener);
    for TcpSocket { connection, .. } in &mut sockets {
        if ports.contains(&connection.local_port) {
            connection.direction = TcpDirection::Incoming;
        }
    }
    Ok(sockets)
}

fn parse_socket(body: &[u8]) -> Option<TcpSocket> {
    let info = attribute(body.get(RESPONSE_BYTES..)?, INET_DIAG_INFO)?;
    let millis = |offset| Some(Duration::from_millis(read_u32(info, offset)?.into()));
    let port = |offset| read_u16(body, offset).map(u16::from_be);
    let (local_address, peer_address) = (body.get(8..24)?, body.get(24..40)?);
    let state = *body.get(1)?;
    let (sent_segments, received_segments) = (read_u32(info, DATA_SEGS_OUT)?, read_u32(info, DATA_SEGS_IN)?);
    Some(TcpSocket {
        is_listener: state == TCP_LISTEN,
        has_local_peer: local_address == peer_address,
        connection: TcpConnection {
            direction: TcpDirection::Outgoing,
            local_port: port(4)?,
            peer: SocketAddr::new(parse_ip(body, peer_address)?, port(6)?),
            is_open: state == TCP_ESTABLISHED,
            activity: TcpActivity {
                since_received: millis(LAST_DATA_RECV)?,
                since_sent: millis(LAST_DATA_SENT)?,
                has_received: received_segments > 0,
                has_sent: sent_segments > 0,
                has_unsent_data: read_u32(info, NOTSENT_BYTES)? > 0,
            },
            since_ack: millis(LAST_ACK_RECV)?,
            round_trip: Duration::from_micros(read_u32(info, RTT)?.into()),
            retransmissions: *info.get(RETRANSMITS)?,
            sent_segments,
            received_segments,
            received_bytes: u64::from_ne_bytes(*info.get(BYTES_RECEIVED..)?.first_chunk()?),
        },
    })
}
