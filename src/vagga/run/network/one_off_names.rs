//! The host names of one-off commands.
//!
//! A command registers a name by binding the abstract socket `vagga-run/IP/NAME` in the bridge's network namespace.
//! The kernel therefore removes the name even if vagga is killed.

use std::net::Ipv4Addr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::{fs, io};

const PREFIX: &str = "vagga-run/";

/// Registers `name` in the current network namespace until the socket is closed.
pub fn register(ip: Ipv4Addr, name: &str) -> io::Result<UnixDatagram> {
    let address = SocketAddr::from_abstract_name(format!("{PREFIX}{ip}/{name}")).map_err(|_| {
        io::Error::other(format!(
            "the host name {name:?} is too long; choose a shorter one"
        ))
    })?;
    UnixDatagram::bind_addr(&address)
}

/// Returns the names in the current network namespace as a hosts file.
pub fn hosts() -> String {
    let sockets = fs::read("/proc/self/net/unix").unwrap_or_default();
    let entry = |line: &str| {
        let (_, address) = line.split_once(" @")?;
        let (ip, name) = address.strip_prefix(PREFIX)?.split_once('/')?;
        Some(format!("{ip}\t{name}\n"))
    };
    String::from_utf8_lossy(&sockets)
        .lines()
        .filter_map(entry)
        .collect()
}
