//! Finds the address on which a service listens on its port. In the host network, the service may bind to one
//! specific host address, or to `::1`, which Node.js uses for `localhost`.

use std::net::SocketAddr;

use crate::daemon::ready;
use crate::sys::capability;
use crate::sys::listeners::Holder;
use crate::sys::process::{self, WaitOptions};

/// Determines who owns the socket at `address`. The check runs as the container's user, because only that
/// user may inspect the service's descriptors.
pub fn holder(address: SocketAddr, (uid, gid): (u32, u32)) -> Holder {
    let look = || {
        // Reading a process's descriptors requires all of its capabilities, such as `CAP_NET_BIND_SERVICE`.
        let switched = process::set_ids(uid, gid, None).and_then(|()| capability::raise_permitted());
        switched.map_or(Holder::Unknown, |()| ready::holder(&address))
    };
    let holder = process::vfork(look).and_then(|(child, holder)| {
        process::wait(Some(child.pid), WaitOptions::default())?;
        Ok(holder)
    });
    holder.ok().flatten().unwrap_or(Holder::Unknown)
}

/// Returns the address to probe. This is `default_address`, unless nothing listens there and `is_service`
/// accepts another address with the same port.
pub fn find(usual: SocketAddr, is_it: impl Fn(SocketAddr) -> bool) -> SocketAddr {
    // A container with its own IP address must be reachable at that address.
    if !usual.ip().is_loopback() || !ready::sockets(&usual).is_empty() {
        return usual;
    }
    let mut others = ready::places(usual.port()).into_iter();
    others.find(|other| is_it(*other)).unwrap_or(usual)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_process_is_found_at_one_address_of_the_machine() {
        let listener = TcpListener::bind("127.0.0.7:0").unwrap();
        let own = listener.local_addr().unwrap();
        let usual = SocketAddr::new([127, 0, 0, 1].into(), own.port());
        assert_eq!(find(usual, |place| place == own), own);
        assert_eq!(find(usual, |_| false), usual, "a stranger");
        let outside = SocketAddr::new([192, 0, 2, 1].into(), own.port());
        assert_eq!(find(outside, |_| true), outside);
    }
}
