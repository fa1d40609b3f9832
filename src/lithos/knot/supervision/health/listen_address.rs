//! Finds the IP address at which a service can be reached on its port, for health checks. A service that
//! shares the host's network may bind to one specific address of the host instead of 127.0.0.1. It may also
//! bind to `::1`, which Node.js uses for `localhost`.

use std::net::SocketAddr;

use crate::daemon::ready_notification;
use crate::sys::capability;
use crate::sys::listeners::ListenerOwnerCheckResult;
use crate::sys::process::{self, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags};

/// The results that the inspecting child can report. Its exit code is an index into this list.
const OWNERSHIP_BY_EXIT_CODE: [ListenerOwnerCheckResult; 4] = [
    ListenerOwnerCheckResult::Unknown,
    ListenerOwnerCheckResult::NoListener,
    ListenerOwnerCheckResult::Candidate,
    ListenerOwnerCheckResult::Other,
];

/// Determines whether the socket that listens on `address` belongs to the container. The check runs as the
/// container's user, because only that user may inspect the service's descriptors.
pub fn socket_owner(address: SocketAddr, (uid, gid): (u32, u32)) -> ListenerOwnerCheckResult {
    let inspect = || {
        // To inspect the descriptors of a process, the caller needs every capability that the process has,
        // such as `CAP_NET_BIND_SERVICE`. Switching the user clears the effective capabilities, so raise them
        // again.
        let switched = process::set_ids(uid, gid, None).and_then(|()| capability::raise_permitted());
        switched.map_or(ListenerOwnerCheckResult::Unknown, |()| {
            ready_notification::listener_owner(&address)
        })
    };
    let status = match process::fork(NamespaceFlags::empty()) {
        Ok(ForkParentOrChild::Child) => {
            let ownership = inspect();
            let code = OWNERSHIP_BY_EXIT_CODE
                .iter()
                .position(|known| *known == ownership);
            process::exit_now(code.unwrap_or(0) as i32)
        }
        Ok(ForkParentOrChild::Parent(child)) => process::wait(Some(child.pid), ChildWaitOptions::default()),
        Err(e) => Err(e),
    };
    let reported = match status {
        Ok(Some((_, ChildWaitStatus::Exited(code)))) => OWNERSHIP_BY_EXIT_CODE.get(code as usize),
        _ => None,
    };
    reported.copied().unwrap_or(ListenerOwnerCheckResult::Unknown)
}

/// Returns the address at which a health check should connect to the service. This is normally
/// `default_address`. If that is a loopback address on which nothing listens, other listening addresses with
/// the same port are considered. One for which `is_service` returns true is returned instead.
pub fn find(default_address: SocketAddr, is_service: impl Fn(SocketAddr) -> bool) -> SocketAddr {
    // A container with its own IP address must be reachable at that address.
    if !default_address.ip().is_loopback()
        || !ready_notification::listening_sockets(&default_address).is_empty()
    {
        return default_address;
    }
    let mut others = ready_notification::listening_addresses(default_address.port()).into_iter();
    others.find(|other| is_service(*other)).unwrap_or(default_address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn finds_service_on_specific_host_address() {
        let listener = TcpListener::bind("127.0.0.7:0").unwrap();
        let bound = listener.local_addr().unwrap();
        let default_address = SocketAddr::new([127, 0, 0, 1].into(), bound.port());
        assert_eq!(find(default_address, |address| address == bound), bound);
        assert_eq!(find(default_address, |_| false), default_address, "a stranger");
        let outside = SocketAddr::new([192, 0, 2, 1].into(), bound.port());
        assert_eq!(find(outside, |_| true), outside);
    }
}
