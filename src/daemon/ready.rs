//! Readiness checks for services. Each function checks once, and the caller decides how often to poll.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use crate::sys::listeners::{self, Holder};
use crate::sys::path::Root;
use crate::sys::proc::Proc;

/// Returns whether any of `addresses` accepts a TCP connection. `timeout` applies to each address.
pub fn accepts(addresses: &[SocketAddr], patience: Duration) -> bool {
    let mut addresses = addresses.iter();
    addresses.any(|address| TcpStream::connect_timeout(address, patience).is_ok())
}

/// Determines the owner of the socket that listens on `address`. All visible processes are assumed to belong
/// to the container.
pub fn holder(address: &SocketAddr) -> Holder {
    let look = || -> io::Result<Holder> {
        let mut proc = Proc::open(Path::new("/proc"))?;
        // A container that cannot mount its own procfs also sees processes outside the container.
        let own = std::fs::read_link("/proc/self")? == Path::new(&std::process::id().to_string());
        let ours = proc.pids()?;
        if own {
            listeners::holder(&mut proc, address, &ours)
        } else {
            Ok(Holder::Unknown)
        }
    };
    look().unwrap_or(Holder::Unknown)
}

/// Returns the inodes of the sockets of any process that listen on `address`. The list is empty if they
/// cannot be read.
pub fn sockets(address: &SocketAddr) -> Vec<u64> {
    let sockets = Proc::open(Path::new("/proc")).and_then(|proc| listeners::sockets(&proc, address));
    sockets.unwrap_or_default()
}

/// Returns the addresses on which any process listens on `port`. The list is empty if they cannot be read.
pub fn places(port: u16) -> Vec<SocketAddr> {
    let places = Proc::open(Path::new("/proc")).and_then(|proc| listeners::places(&proc, port));
    places.unwrap_or_default()
}

/// Returns the inodes of the sockets that listen on `address`, except for sockets that this process has open
/// and may pass to the service.
pub fn strangers(address: &SocketAddr) -> Vec<u64> {
    let mut sockets = sockets(address);
    let proc = Proc::open(Path::new("/proc"));
    let own = |socket: &u64| {
        let proc = proc.as_ref().ok()?;
        listeners::holds(proc, std::process::id(), &[*socket]).ok()
    };
    sockets.retain(|socket| own(socket) != Some(true));
    sockets
}

/// Returns whether `path` exists. Symlinks cannot escape the root of this process.
pub fn exists(path: &Path) -> bool {
    Root::open("/").and_then(|root| root.stat(path)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_and_files_are_seen() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addresses = ["[::1]:1".parse().unwrap(), listener.local_addr().unwrap()];
        assert!(accepts(&addresses, Duration::from_secs(1)));
        assert_eq!(places(addresses[1].port()), addresses[1..]);
        assert!(sockets(&addresses[1]).len() == 1 && strangers(&addresses[1]).is_empty());
        drop(listener);
        assert!(!accepts(&addresses, Duration::from_secs(1)));
        assert!(exists(Path::new("/proc/self/status")) && !exists(Path::new("/no/such/file")));
    }
}
