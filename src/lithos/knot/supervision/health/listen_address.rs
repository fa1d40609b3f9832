//! Finds the IP address at which a service can be reached on its port, for health checks. A service that
//! shares the host's network may bind to one specific address of the host instead of 127.0.0.1. It may also
//! bind to `::1`, which Node.js uses for `localhost`.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use common::daemon::ready_notification;
use sys::capability;
use sys::listeners::ListenerOwnerCheckResult;
use sys::process::{self, ChildWaitOptions, ForkParentOrChild, NamespaceFlags};

/// Maximum time that an inspection may block the init process. The inspecting child runs as the service's
/// user, so the service can suspend it.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_LISTED_PORTS: usize = 5;

/// The results that the inspecting child can report. It sends an index into this list.
const OWNERSHIP_BY_CODE: [ListenerOwnerCheckResult; 4] = [
    ListenerOwnerCheckResult::Unknown,
    ListenerOwnerCheckResult::NoListener,
    ListenerOwnerCheckResult::Candidate,
    ListenerOwnerCheckResult::Other,
];

/// Determines whether the socket that listens on `address` belongs to the container. The check runs as the
/// container's user, because only that user may inspect the service's descriptors.
///
/// Returns `None` if the inspection timed out.
pub fn socket_owner(address: SocketAddr, (uid, gid): (u32, u32)) -> Option<ListenerOwnerCheckResult> {
    let inspect = || {
        // To inspect the descriptors of a process, the caller needs every capability that the process has,
        // such as `CAP_NET_BIND_SERVICE`. Switching the user clears the effective capabilities, so raise them
        // again.
        let switched = process::set_ids(uid, gid, None).and_then(|()| capability::raise_permitted());
        switched.map_or(ListenerOwnerCheckResult::Unknown, |()| {
            ready_notification::listener_owner(&address)
        })
    };
    inspect_in_child(inspect, INSPECTION_TIMEOUT)
}

/// Runs `inspect` in a child process. Returns `None` if the child does not report within `timeout`.
fn inspect_in_child(
    inspect: impl FnOnce() -> ListenerOwnerCheckResult,
    timeout: Duration,
) -> Option<ListenerOwnerCheckResult> {
    let run = || -> io::Result<usize> {
        let (mut parent_end, mut child_end) = UnixStream::pair()?;
        parent_end.set_read_timeout(Some(timeout))?;
        // Hide the error kind, because fork(2) fails with `EAGAIN` at the PID limit, as a timed-out read does.
        let forked = process::fork(NamespaceFlags::empty()).map_err(io::Error::other)?;
        let ForkParentOrChild::Parent(child) = forked else {
            let ownership = inspect();
            let code = OWNERSHIP_BY_CODE.iter().position(|known| *known == ownership);
            let _ = child_end.write_all(&[code.unwrap_or(0) as u8]);
            process::exit_now(0)
        };
        drop(child_end);
        let mut code = [0];
        let received = parent_end.read_exact(&mut code);
        // Kill the child even if it has reported, because the service could still suspend it before it exits.
        let _ = child.signal(libc::SIGKILL);
        let _ = process::wait(Some(child.pid), ChildWaitOptions::default());
        received.map(|()| code[0].into())
    };
    match run() {
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => None,
        result => {
            let reported = result.ok().and_then(|code| OWNERSHIP_BY_CODE.get(code));
            Some(reported.copied().unwrap_or(ListenerOwnerCheckResult::Unknown))
        }
    }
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
    // Limit the whole search, because the service can add addresses and delay the inspection of each one.
    let deadline = Instant::now() + INSPECTION_TIMEOUT;
    let addresses = ready_notification::listening_addresses(default_address.port());
    let mut others = addresses.into_iter().take_while(|_| Instant::now() < deadline);
    others.find(|other| is_service(*other)).unwrap_or(default_address)
}

/// Explains why the service does not accept connections on `address`.
pub fn describe_missing_listener(address: SocketAddr) -> String {
    let port = address.port();
    let listeners = ready_notification::listening_addresses(port);
    match listeners.first() {
        // On the host's network, the other ports may belong to any program.
        None if address.ip().is_loopback() => format!("nothing listens on port {port}"),
        None => {
            let mut ports = ready_notification::listening_ports();
            ports.retain(|other| *other != crate::network::dns::LISTEN_PORT);
            describe_other_ports(port, &ports)
        }
        Some(bound)
            if !address.ip().is_loopback()
                && listeners
                    .iter()
                    .all(|other| other.ip().to_canonical().is_loopback()) =>
        {
            format!("the service listens on {bound} only; make it listen on 0.0.0.0")
        }
        Some(_) => format!("the service does not listen on {address}"),
    }
}

fn describe_other_ports(port: u16, others: &[u16]) -> String {
    let listed = Vec::from_iter(others.iter().take(MAX_LISTED_PORTS).map(u16::to_string));
    match &listed[..] {
        [] => format!("nothing listens on port {port}"),
        // The ports are read after the check has failed.
        _ if others.contains(&port) => format!("the service has just begun to listen on port {port}"),
        [other] => format!("nothing listens on port {port}, but the service listens on port {other}"),
        _ => format!(
            "nothing listens on port {port}, but the service listens on ports {}",
            listed.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn inspection_reports_its_result_or_times_out() {
        let other = || ListenerOwnerCheckResult::Other;
        assert_eq!(inspect_in_child(other, Duration::from_secs(60)), Some(other()));
        let suspended = || {
            let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGSTOP);
            other()
        };
        assert_eq!(inspect_in_child(suspended, Duration::from_millis(50)), None);
    }

    #[test]
    fn a_port_that_has_opened_since_the_check_is_no_other_port() {
        assert!(describe_other_ports(80, &[81]).ends_with("but the service listens on port 81"));
        assert_eq!(
            describe_other_ports(80, &[80, 81]),
            "the service has just begun to listen on port 80"
        );
    }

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
