//! Where a process listens on its port. In the network of the host that may be one address of the machine, or
//! `::1`, which is `localhost` for Node.

use std::net::SocketAddr;

use crate::daemon::ready;
use crate::sys::capability;
use crate::sys::listeners::Holder;
use crate::sys::process::{self, WaitOptions};

/// Whose the socket at an address is, seen by a user of the container: only the user of a process may look into
/// it.
pub fn holder(address: SocketAddr, (uid, gid): (u32, u32)) -> Holder {
    let look = || {
        // The descriptors of a process are readable only with all of its capabilities, such as `net_bind_service`.
        let switched = process::set_ids(uid, gid, None).and_then(|()| capability::raise_permitted());
        switched.map_or(Holder::Unknown, |()| ready::holder(&address))
    };
    let holder = process::vfork(look).and_then(|(child, holder)| {
        process::wait(Some(child.pid), WaitOptions::default())?;
        Ok(holder)
    });
    holder.ok().flatten().unwrap_or(Holder::Unknown)
}

/// The address to ask: the usual one, unless no process listens there, and ours, as far as `is_it` can tell,
/// listens elsewhere.
pub fn find(usual: SocketAddr, is_it: impl Fn(SocketAddr) -> bool) -> SocketAddr {
    // With an address of its own it has to be reached there.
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
