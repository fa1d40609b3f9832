//! Lists the TCP connections of this node for `/v2/sockets`. They are read on request.
//!
//! A socket is called *passive* (inbound) if a process listens on its local port. Otherwise the socket is
//! called *active* (outbound), which means that this node opened the connection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde_derive::Serialize;
use sys::proc::{ProcfsReader, parse_number};

use super::sockets::{each_line, parse_hex, tcp_state_name};
use crate::scan::parse::words;

/// Maximum number of sockets in one list of the `/v2/sockets` response. A longer list is serialized as
/// `null`, but the aggregate statistics still include all of its sockets.
const MAX_LISTED_SOCKETS: usize = 1000;

/// One TCP socket from `/proc/net/tcp` or `/proc/net/tcp6`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ParsedTcpSocketLine {
    pub local_address: SocketAddr,
    pub remote_address: SocketAddr,
    pub state: String,
    /// Bytes in the send queue.
    pub tx_queue: u64,
    /// Bytes in the receive queue.
    pub rx_queue: u64,
    pub uid: u32,
}

#[derive(Debug, Default, PartialEq, Serialize)]
struct TcpSocketStats {
    by_state: BTreeMap<String, u64>,
    rx_queue: u64,
    tx_queue: u64,
}

impl TcpSocketStats {
    fn add(&mut self, socket: &ParsedTcpSocketLine) {
        *self.by_state.entry(socket.state.clone()).or_default() += 1;
        self.rx_queue = self.rx_queue.saturating_add(socket.rx_queue);
        self.tx_queue = self.tx_queue.saturating_add(socket.tx_queue);
    }
}

#[derive(Debug, Default, PartialEq, Serialize)]
struct InboundPortSockets {
    stats: TcpSocketStats,
    listeners: Vec<ParsedTcpSocketLine>,
    clients: Option<Vec<ParsedTcpSocketLine>>,
}

#[derive(Debug, Default, PartialEq, Serialize)]
struct OutboundPortSockets {
    stats: TcpSocketStats,
    connections: Option<Vec<ParsedTcpSocketLine>>,
}

/// Sockets grouped by UID and then by port. The port is the local port for inbound connections, and the
/// remote port for outbound connections.
type SocketsByUserAndPort<T> = BTreeMap<u32, BTreeMap<u16, T>>;

/// All TCP sockets of this node, grouped by user and port.
#[derive(Debug, Default, PartialEq, Serialize)]
pub struct TcpConnectionReport {
    global: TcpSocketStats,
    by_user: BTreeMap<u32, TcpSocketStats>,
    passive: SocketsByUserAndPort<InboundPortSockets>,
    active: SocketsByUserAndPort<OutboundPortSockets>,
}

impl TcpConnectionReport {
    /// Reads all TCP sockets. Returns `None` if `/proc/net/tcp` is not accessible.
    pub fn read(proc: &ProcfsReader) -> Option<TcpConnectionReport> {
        let mut sockets = Vec::new();
        each_line(proc.open_file("net/tcp").ok()?.into(), |line| {
            sockets.extend(parse_socket(line))
        });
        if let Ok(file) = proc.open_file("net/tcp6") {
            each_line(file.into(), |line| sockets.extend(parse_socket(line)));
        }
        Some(TcpConnectionReport::new(sockets))
    }

    fn new(sockets: Vec<ParsedTcpSocketLine>) -> TcpConnectionReport {
        let mut report = TcpConnectionReport::default();
        let is_listener = |socket: &ParsedTcpSocketLine| socket.state == "LISTEN";
        let listening_ports: BTreeSet<u16> = sockets
            .iter()
            .filter(|s| is_listener(s))
            .map(|s| s.local_address.port())
            .collect();
        for socket in sockets {
            report.global.add(&socket);
            report.by_user.entry(socket.uid).or_default().add(&socket);
            if listening_ports.contains(&socket.local_address.port()) {
                let port = report
                    .passive
                    .entry(socket.uid)
                    .or_default()
                    .entry(socket.local_address.port());
                let port = port.or_insert_with(|| InboundPortSockets {
                    clients: Some(Vec::new()),
                    ..InboundPortSockets::default()
                });
                if is_listener(&socket) {
                    port.listeners.push(socket);
                } else {
                    port.stats.add(&socket);
                    push_limited(&mut port.clients, socket);
                }
            } else {
                let port = report
                    .active
                    .entry(socket.uid)
                    .or_default()
                    .entry(socket.remote_address.port());
                let port = port.or_insert_with(|| OutboundPortSockets {
                    connections: Some(Vec::new()),
                    ..OutboundPortSockets::default()
                });
                port.stats.add(&socket);
                push_limited(&mut port.connections, socket);
            }
        }
        report
    }
}

fn push_limited(list: &mut Option<Vec<ParsedTcpSocketLine>>, socket: ParsedTcpSocketLine) {
    match list {
        Some(sockets) if sockets.len() < MAX_LISTED_SOCKETS => sockets.push(socket),
        _ => *list = None,
    }
}

/// Parses a line of `/proc/net/tcp`: `0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000
/// 00000000 33 …`
pub fn parse_socket(line: &[u8]) -> Option<ParsedTcpSocketLine> {
    let words: Vec<&[u8]> = words(line).collect();
    let (tx, rx) = words.get(4)?.split_at_checked(8)?;
    Some(ParsedTcpSocketLine {
        local_address: parse_address(words.get(1)?)?,
        remote_address: parse_address(words.get(2)?)?,
        state: tcp_state_name(words.get(3)?).unwrap_or("unknown").to_uppercase(),
        tx_queue: parse_hex(tx)?,
        rx_queue: parse_hex(rx.strip_prefix(b":")?)?,
        uid: parse_number(words.get(7)?)?,
    })
}

/// Parses `ADDRESS:PORT` in hexadecimal. The address consists of 32-bit words in native byte order.
fn parse_address(text: &[u8]) -> Option<SocketAddr> {
    let colon = text.iter().position(|b| *b == b':')?;
    let (host, port) = text.split_at_checked(colon)?;
    let mut bytes = Vec::new();
    for word in host.chunks(8) {
        bytes.extend(u32::try_from(parse_hex(word)?).ok()?.to_ne_bytes());
    }
    let host = match bytes.len() {
        4 => IpAddr::from(Ipv4Addr::from(<[u8; 4]>::try_from(bytes).ok()?)),
        _ => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    let port = parse_hex(port.strip_prefix(b":")?)?;
    Some(SocketAddr::new(host, u16::try_from(port).ok()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn groups_sockets_into_passive_and_active() {
        let line = |local: &str, remote: &str, state: &str| {
            parse_socket(format!("0: {local} {remote} {state} 00000001:00000002 00:0 0 33 0").as_bytes())
        };
        let all = [
            line("00000000:0050", "00000000:0000", "0A"),
            // An IPv4 client of an IPv6 socket, which the kernel shows as an IPv4-mapped address.
            line(
                "0000000000000000FFFF00000100000A:0050",
                "0000000000000000FFFF00000900000A:9CA8",
                "01",
            ),
            line("0100000A:C738", "0300000A:1538", "01"),
            line("0100000A:C738", "nonsense", "01"),
        ];
        let all = TcpConnectionReport::new(all.into_iter().flatten().collect());
        let json = serde_json::to_value(&all).unwrap();
        assert_eq!(
            json["global"],
            json!({"by_state": {"LISTEN": 1, "ESTABLISHED": 2}, "rx_queue": 6, "tx_queue": 3})
        );
        let server = &json["passive"]["33"]["80"];
        assert_eq!(server["listeners"][0]["local_address"], "0.0.0.0:80");
        assert_eq!(server["clients"][0]["remote_address"], "10.0.0.9:40104");
        assert_eq!(server["stats"]["by_state"], json!({"ESTABLISHED": 1}));
        assert_eq!(
            json["active"]["33"]["5432"]["connections"][0]["local_address"],
            "10.0.0.1:51000"
        );
    }

    #[test]
    fn returns_none_if_sockets_are_inaccessible() {
        let empty_dir = sys::testing::TestTempDir::new();
        assert_eq!(
            TcpConnectionReport::read(&ProcfsReader::open(&empty_dir.0).unwrap()),
            None
        );
    }

    #[test]
    fn long_socket_lists_are_only_counted() {
        let client = parse_socket(b"0: 0:50 1:9 01 00000000:00000000 00:0 0 33 0")
            .map(|s| vec![s; MAX_LISTED_SOCKETS + 1]);
        let mut all = client.unwrap_or_default();
        all.push(parse_socket(b"0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:0 0 33 0").unwrap());
        all.iter_mut()
            .for_each(|socket| socket.local_address.set_port(80));
        let all = TcpConnectionReport::new(all);
        let port = &all.passive[&33][&80];
        assert_eq!(
            (port.clients.is_none(), port.stats.by_state["ESTABLISHED"]),
            (true, MAX_LISTED_SOCKETS as u64 + 1)
        );
    }
}
