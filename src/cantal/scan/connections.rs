//! Lists the TCP connections of this node for `/all_sockets`. They are read on request.
//!
//! A socket is passive if a process listens on its local port. Otherwise it is active, which means that this
//! node opened the connection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde_derive::Serialize;

use super::machine::words;
use super::sockets::{each_line, hexadecimal, state};
use crate::sys::proc::{number, Proc};

/// Longer socket lists are serialized as `null`. Their statistics remain correct.
const MOST: usize = 1000;

/// One TCP socket from `/proc/net/tcp` or `/proc/net/tcp6`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Socket {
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
struct Stats {
    by_state: BTreeMap<String, u64>,
    rx_queue: u64,
    tx_queue: u64,
}

impl Stats {
    fn add(&mut self, socket: &Socket) {
        *self.by_state.entry(socket.state.clone()).or_default() += 1;
        self.rx_queue = self.rx_queue.saturating_add(socket.rx_queue);
        self.tx_queue = self.tx_queue.saturating_add(socket.tx_queue);
    }
}

#[derive(Debug, Default, PartialEq, Serialize)]
struct Passive {
    stats: Stats,
    listeners: Vec<Socket>,
    clients: Option<Vec<Socket>>,
}

#[derive(Debug, Default, PartialEq, Serialize)]
struct Active {
    stats: Stats,
    connections: Option<Vec<Socket>>,
}

/// Sockets grouped by UID and then by port: the local port for passive sockets, the remote port for active
/// ones.
type Ports<T> = BTreeMap<u32, BTreeMap<u16, T>>;

/// All TCP sockets of this node, grouped by user and port.
#[derive(Debug, Default, PartialEq, Serialize)]
pub struct Connections {
    global: Stats,
    by_user: BTreeMap<u32, Stats>,
    passive: Ports<Passive>,
    active: Ports<Active>,
}

impl Connections {
    /// Reads all TCP sockets. Returns `None` if `/proc/net/tcp` is not accessible.
    pub fn read(proc: &Proc) -> Option<Connections> {
        let mut sockets = Vec::new();
        each_line(proc.keep("net/tcp").ok()?.into(), |line| {
            sockets.extend(socket(line))
        });
        if let Ok(file) = proc.keep("net/tcp6") {
            each_line(file.into(), |line| sockets.extend(socket(line)));
        }
        Some(Connections::new(sockets))
    }

    fn new(sockets: Vec<Socket>) -> Connections {
        let mut all = Connections::default();
        let listens = |socket: &Socket| socket.state == "LISTEN";
        let served: BTreeSet<u16> = sockets
            .iter()
            .filter(|s| listens(s))
            .map(|s| s.local_address.port())
            .collect();
        for socket in sockets {
            all.global.add(&socket);
            all.by_user.entry(socket.uid).or_default().add(&socket);
            if served.contains(&socket.local_address.port()) {
                let port = all
                    .passive
                    .entry(socket.uid)
                    .or_default()
                    .entry(socket.local_address.port());
                let port = port.or_insert_with(|| Passive {
                    clients: Some(Vec::new()),
                    ..Passive::default()
                });
                if listens(&socket) {
                    port.listeners.push(socket);
                } else {
                    port.stats.add(&socket);
                    push(&mut port.clients, socket);
                }
            } else {
                let port = all
                    .active
                    .entry(socket.uid)
                    .or_default()
                    .entry(socket.remote_address.port());
                let port = port.or_insert_with(|| Active {
                    connections: Some(Vec::new()),
                    ..Active::default()
                });
                port.stats.add(&socket);
                push(&mut port.connections, socket);
            }
        }
        all
    }
}

fn push(list: &mut Option<Vec<Socket>>, socket: Socket) {
    match list {
        Some(known) if known.len() < MOST => known.push(socket),
        _ => *list = None,
    }
}

/// Parses a line of `/proc/net/tcp`: `0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000
/// 00000000 33 …`
pub fn socket(line: &[u8]) -> Option<Socket> {
    let words: Vec<&[u8]> = words(line).collect();
    let (tx, rx) = words.get(4)?.split_at_checked(8)?;
    Some(Socket {
        local_address: address(words.get(1)?)?,
        remote_address: address(words.get(2)?)?,
        state: state(words.get(3)?).unwrap_or("unknown").to_uppercase(),
        tx_queue: hexadecimal(tx)?,
        rx_queue: hexadecimal(rx.strip_prefix(b":")?)?,
        uid: number(words.get(7)?)?,
    })
}

/// Parses `ADDRESS:PORT` in hexadecimal. The address consists of 32-bit words in native byte order.
fn address(text: &[u8]) -> Option<SocketAddr> {
    let colon = text.iter().position(|b| *b == b':')?;
    let (host, port) = text.split_at_checked(colon)?;
    let mut bytes = Vec::new();
    for word in host.chunks(8) {
        bytes.extend(u32::try_from(hexadecimal(word)?).ok()?.to_ne_bytes());
    }
    let host = match bytes.len() {
        4 => IpAddr::from(Ipv4Addr::from(<[u8; 4]>::try_from(bytes).ok()?)),
        _ => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    let port = hexadecimal(port.strip_prefix(b":")?)?;
    Some(SocketAddr::new(host, u16::try_from(port).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    #[cfg(target_endian = "little")]
    fn servers_have_clients_and_clients_have_servers() {
        let line = |local: &str, remote: &str, state: &str| {
            socket(format!("0: {local} {remote} {state} 00000001:00000002 00:0 0 33 0").as_bytes())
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
        let all = Connections::new(all.into_iter().flatten().collect());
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
    fn sockets_that_cannot_be_seen_are_none() {
        let nothing = crate::sys::fs::tests::Temp::new();
        assert_eq!(Connections::read(&Proc::open(&nothing.0).unwrap()), None);
    }

    #[test]
    fn long_lists_are_counted_only() {
        let client = socket(b"0: 0:50 1:9 01 00000000:00000000 00:0 0 33 0").map(|s| vec![s; MOST + 1]);
        let mut all = client.unwrap_or_default();
        all.push(socket(b"0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:0 0 33 0").unwrap());
        all.iter_mut()
            .for_each(|socket| socket.local_address.set_port(80));
        let all = Connections::new(all);
        let port = &all.passive[&33][&80];
        assert_eq!(
            (port.clients.is_none(), port.stats.by_state["ESTABLISHED"]),
            (true, MOST as u64 + 1)
        );
    }
}
