//! Readiness checks for services. Each function checks once, and the caller decides how often to poll.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use sys::listeners::{self, ListenerOwnerCheckResult};
use sys::path::ConfinedRootDir;
use sys::proc::ProcfsReader;

/// Returns whether any of `addresses` accepts a TCP connection. `timeout` applies to each address.
pub fn accepts_connection(addresses: &[SocketAddr], timeout: Duration) -> bool {
    let mut addresses = addresses.iter();
    addresses.any(|address| TcpStream::connect_timeout(address, timeout).is_ok())
}

/// Determines whether the socket that listens on `address` belongs to a process in the caller's container.
/// Every process that is visible in the container's `/proc` is assumed to belong to the container.
pub fn listener_owner(address: &SocketAddr) -> ListenerOwnerCheckResult {
    let find_owner = || -> io::Result<ListenerOwnerCheckResult> {
        let mut proc = ProcfsReader::open(Path::new("/proc"))?;
        // A container that could not mount its own procfs also sees outside processes. In that case the owner
        // of the socket cannot be determined.
        let has_own_procfs = std::fs::read_link("/proc/self")? == Path::new(&std::process::id().to_string());
        let container_pids = proc.pids()?;
        if has_own_procfs {
            listeners::listener_owner(&mut proc, address, &container_pids)
        } else {
            Ok(ListenerOwnerCheckResult::Unknown)
        }
    };
    find_owner().unwrap_or(ListenerOwnerCheckResult::Unknown)
}

/// Returns the inodes of all sockets that listen on `address`, whichever process owns them. The list is empty
/// if the socket tables cannot be read.
pub fn listening_sockets(address: &SocketAddr) -> Vec<u64> {
    let sockets =
        ProcfsReader::open(Path::new("/proc")).and_then(|proc| listeners::listener_inodes(&proc, address));
    sockets.unwrap_or_default()
}

/// Returns all addresses on which a socket listens on `port`, whichever process owns it. The list is empty if
/// the socket tables cannot be read.
pub fn listening_addresses(port: u16) -> Vec<SocketAddr> {
    let addresses =
        ProcfsReader::open(Path::new("/proc")).and_then(|proc| listeners::addresses_on_port(&proc, port));
    addresses.unwrap_or_default()
}

/// Returns the ports on which any process listens, in ascending order.
pub fn listening_ports() -> Vec<u16> {
    let addresses = ProcfsReader::open(Path::new("/proc")).and_then(|proc| listeners::addresses(&proc));
    let mut ports = Vec::from_iter(addresses.iter().flatten().map(SocketAddr::port));
    ports.sort_unstable();
    ports.dedup();
    ports
}

/// Returns the inodes of the sockets that other processes use to listen on `address`. Sockets that this
/// process has open are excluded, because this process may pass them to the service that it checks (socket
/// activation).
pub fn foreign_sockets(address: &SocketAddr) -> Vec<u64> {
    let mut sockets = listening_sockets(address);
    let proc = ProcfsReader::open(Path::new("/proc"));
    let is_held_by_self = |socket: &u64| {
        let proc = proc.as_ref().ok()?;
        listeners::has_socket_open(proc, std::process::id(), &[*socket]).ok()
    };
    sockets.retain(|socket| is_held_by_self(socket) != Some(true));
    sockets
}

/// Returns whether `path` exists. Symlinks cannot escape the root of this process.
pub fn exists(path: &Path) -> bool {
    ConfinedRootDir::open("/")
        .and_then(|root| root.stat(path))
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_listening_ports_and_existing_files() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addresses = ["[::1]:1".parse().unwrap(), listener.local_addr().unwrap()];
        assert!(accepts_connection(&addresses, Duration::from_secs(1)));
        assert_eq!(listening_addresses(addresses[1].port()), addresses[1..]);
        assert!(listening_sockets(&addresses[1]).len() == 1 && foreign_sockets(&addresses[1]).is_empty());
        drop(listener);
        assert!(!accepts_connection(&addresses, Duration::from_secs(1)));
        assert!(exists(Path::new("/proc/self/status")) && !exists(Path::new("/no/such/file")));
    }
}
