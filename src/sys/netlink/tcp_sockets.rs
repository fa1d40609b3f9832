//! Lists the incoming TCP connections of a network namespace. See sock_diag(7).

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use super::NetlinkSocket;
use super::message::{NetlinkMessageBuilder, attribute, read_u16, read_u32};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The attribute that holds a `struct tcp_info`.
const INET_DIAG_INFO: u16 = 2;
/// Size of `struct inet_diag_req_v2`.
const REQUEST_BYTES: usize = 56;
/// Size of `struct inet_diag_msg`.
const RESPONSE_BYTES: usize = 72;

const TCP_ESTABLISHED: u8 = 1;
const TCP_FIN_WAIT1: u8 = 4;
const TCP_CLOSE_WAIT: u8 = 8;
const TCP_LAST_ACK: u8 = 9;
const TCP_LISTEN: u8 = 10;

// Offsets in `struct tcp_info`.
const LAST_DATA_SENT: usize = 44;
const LAST_DATA_RECV: usize = 52;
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

struct TcpSocket {
    is_listener: bool,
    /// In network byte order.
    local_port: u16,
    has_local_peer: bool,
    activity: TcpActivity,
}

/// Returns the connections from other addresses to a listening port, if they can still deliver data to the peer.
pub fn incoming_connections() -> io::Result<Vec<TcpActivity>> {
    let mut netlink = NetlinkSocket::open(libc::NETLINK_SOCK_DIAG)?;
    let states = [
        TCP_ESTABLISHED,
        TCP_FIN_WAIT1,
        TCP_CLOSE_WAIT,
        TCP_LAST_ACK,
        TCP_LISTEN,
    ];
    let state_mask: u32 = states.iter().map(|state| 1 << state).sum();
    let mut sockets = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        let mut request = vec![
            family as u8,
            libc::IPPROTO_TCP as u8,
            1 << (INET_DIAG_INFO - 1),
            0,
        ];
        request.extend(state_mask.to_ne_bytes());
        request.resize(REQUEST_BYTES, 0);
        let flags = (libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16;
        let message = NetlinkMessageBuilder::new(SOCK_DIAG_BY_FAMILY, flags, &request);
        sockets.extend(netlink.query("list TCP sockets", message, parse_socket)?);
    }
    let listeners = sockets.iter().filter(|socket| socket.is_listener);
    let ports = BTreeSet::from_iter(listeners.map(|socket| socket.local_port));
    sockets
        .retain(|socket| !socket.is_listener && !socket.has_local_peer && ports.contains(&socket.local_port));
    Ok(sockets.iter().map(|socket| socket.activity).collect())
}

fn parse_socket(body: &[u8]) -> Option<TcpSocket> {
    let info = attribute(body.get(RESPONSE_BYTES..)?, INET_DIAG_INFO)?;
    let millis = |offset| Some(Duration::from_millis(read_u32(info, offset)?.into()));
    let (local_address, peer_address) = (body.get(8..24)?, body.get(24..40)?);
    Some(TcpSocket {
        is_listener: *body.get(1)? == TCP_LISTEN,
        local_port: read_u16(body, 4)?,
        has_local_peer: local_address == peer_address,
        activity: TcpActivity {
            since_received: millis(LAST_DATA_RECV)?,
            since_sent: millis(LAST_DATA_SENT)?,
            has_received: read_u32(info, DATA_SEGS_IN)? > 0,
            has_sent: read_u32(info, DATA_SEGS_OUT)? > 0,
            has_unsent_data: read_u32(info, NOTSENT_BYTES)? > 0,
        },
    })
}
