//! Finds the socket on which a service listens.
//!
//! In a shared network, another program on the same port, such as the previous instance, must not pass a check in the
//! service's place. The service may also bind to a specific address of the host, or to `::1`, which Node.js uses for
//! `localhost`.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use sys::capability;
use sys::listeners::{self, ListeningSocket, SocketOwner};
use sys::proc::ProcfsReader;
use sys::process::{self, ChildWaitOptions, ForkParentOrChild, NamespaceFlags};

use super::{FailureKind, ProbeFailure};

/// Maximum time for which a search may block the caller. The inspecting child runs as the service's user, so the service
/// can suspend it.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(2);
const INSPECTION_TIMED_OUT: &str = "the check was skipped because the search for the process that listens on this port timed \
    out; the service itself may be healthy, so check for an overloaded host with `top`";
const PORT_IN_USE: &str =
    "a program outside the container listens on this port (find it with `ss -ltnp` on the host)";
const MAX_LISTED_PORTS: usize = 5;
/// The results that the inspecting child can report. It sends an index into this list.
const OWNER_BY_CODE: [SocketOwner; 3] = [SocketOwner::Unknown, SocketOwner::Candidate, SocketOwner::Other];

/// The port that a probe tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePort {
    pub address: SocketAddr,
    scope: PortScope,
    /// Inodes of the sockets that listened before the service started. They cannot pass a check if their owner is unknown.
    preexisting_sockets: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PortScope {
    OwnNetwork,
    AnyAddress { user: Option<(u32, u32)> },
    OneAddress,
}

pub enum Listener {
    /// A process of the container listens on this address.
    Verified(SocketAddr),
    Unverified(SocketAddr),
}

impl ServicePort {
    /// The container has its network namespace to itself, and the service must listen on `address`.
    pub fn in_own_network(address: SocketAddr) -> ServicePort {
        ServicePort::new(address, PortScope::OwnNetwork)
    }

    /// The service may listen on any address of a shared network. `user` has its user and group ID, if only that user may
    /// inspect its descriptors.
    pub fn on_any_address(port: u16, user: Option<(u32, u32)>) -> ServicePort {
        ServicePort::new((Ipv4Addr::LOCALHOST, port).into(), PortScope::AnyAddress { user })
    }

    /// `address` is in a shared network, or on another host.
    pub fn at(address: SocketAddr) -> ServicePort {
        ServicePort::new(address, PortScope::OneAddress)
    }

    /// Parses `PORT` or `ADDRESS:PORT`.
    pub fn parse(text: &str) -> Option<ServicePort> {
        let port = match text.parse() {
            Ok(number) => ServicePort::on_any_address(number, None),
            Err(_) => ServicePort::at(text.parse().ok()?),
        };
        Some(port).filter(|port| port.address.port() > 0)
    }

    fn new(address: SocketAddr, scope: PortScope) -> ServicePort {
        ServicePort {
            address,
            scope,
            preexisting_sockets: Vec::new(),
        }
    }

    /// Returns whether any program listens on this port, on any address.
    pub fn is_open(&self) -> bool {
        self.listeners().is_ok_and(|listeners| !listeners.is_empty())
    }

    pub(super) fn exclude_existing_listeners(&mut self) {
        if self.scope != PortScope::OwnNetwork {
            // This process may pass one of its own sockets to the service.
            let sockets = self
                .listeners()
                .into_iter()
                .flatten()
                .filter(|socket| !is_held_by_self(socket));
            self.preexisting_sockets = sockets.map(|socket| socket.inode).collect();
        }
    }

    fn listeners(&self) -> io::Result<Vec<ListeningSocket>> {
        let mut listeners = listeners::list()?;
        listeners.retain(|socket| socket.address.port() == self.address.port());
        Ok(listeners)
    }

    /// Returns the addresses at which the service may be listening, with their sockets. `self.address` comes first.
    fn candidates(&self) -> io::Result<Vec<(SocketAddr, Vec<u64>)>> {
        let listeners = self.listeners()?;
        let mut reachable = listeners.clone();
        let mut others = Vec::new();
        if let PortScope::AnyAddress { .. } = self.scope {
            reachable.retain(|socket| !socket.is_ipv6_only);
            others = listeners;
        }
        let receivers = listeners::receivers(&reachable, self.address);
        others.retain(|socket| !receivers.contains(&socket.inode));
        let mut candidates = vec![(self.address, receivers)];
        candidates.retain(|(_, sockets)| !sockets.is_empty());
        candidates.extend(others.iter().map(|socket| (socket.address, vec![socket.inode])));
        Ok(candidates)
    }

    pub(super) fn find_listener(&self) -> Result<Listener, ProbeFailure> {
        let Ok(candidates) = self.candidates() else {
            return Ok(Listener::Unverified(self.address));
        };
        // Limit the whole search, because the service can add addresses and delay the inspection of each one.
        let deadline = Instant::now() + INSPECTION_TIMEOUT;
        for (address, sockets) in &candidates {
            let is_new = sockets
                .iter()
                .any(|socket| !self.preexisting_sockets.contains(socket));
            match self.owner(sockets, deadline) {
                Some(SocketOwner::Candidate) => return Ok(Listener::Verified(*address)),
                Some(SocketOwner::Unknown) if is_new => return Ok(Listener::Unverified(*address)),
                Some(_) => {}
                None => return Err(FailureKind::CannotRun.because(INSPECTION_TIMED_OUT)),
            }
        }
        if candidates.iter().any(|(address, _)| *address == self.address) {
            return Err(FailureKind::PortInUse.because(PORT_IN_USE));
        }
        if self.scope == PortScope::OneAddress && !self.address.ip().is_loopback() {
            return Ok(Listener::Unverified(self.address));
        }
        Err(self.explain_missing_listener())
    }

    /// Returns the address for an HTTP request. A shared port without a listener gets no request, because another program
    /// could open it in the meantime.
    pub(super) fn request_address(&self) -> Result<SocketAddr, ProbeFailure> {
        if self.scope == PortScope::OwnNetwork {
            return Ok(self.address);
        }
        let (Listener::Verified(address) | Listener::Unverified(address)) = self.find_listener()?;
        Ok(address)
    }

    /// Returns the address for a plain connection. The owners are inspected only if the usual address has no listener.
    pub(super) fn connection_address(&self) -> Result<SocketAddr, ProbeFailure> {
        let is_elsewhere = |candidates: Vec<(SocketAddr, _)>| {
            candidates
                .first()
                .is_some_and(|(address, _)| *address != self.address)
        };
        if self.scope == PortScope::OwnNetwork || !self.candidates().is_ok_and(is_elsewhere) {
            return Ok(self.address);
        }
        self.request_address()
    }

    /// Returns `None` if the inspection has not ended by `deadline`.
    fn owner(&self, sockets: &[u64], deadline: Instant) -> Option<SocketOwner> {
        let inspect = || owner_in_container(sockets).unwrap_or(SocketOwner::Unknown);
        let (uid, gid) = match self.scope {
            PortScope::OwnNetwork => return Some(SocketOwner::Candidate),
            PortScope::AnyAddress { user: Some(user) } => user,
            PortScope::AnyAddress { user: None } | PortScope::OneAddress => return Some(inspect()),
        };
        let inspect_as_user = || {
            // To inspect the descriptors of a process, the caller needs every capability that the process has, such as
            // `CAP_NET_BIND_SERVICE`. Switching the user clears the effective capabilities, so raise them again.
            let switched = process::set_ids(uid, gid, None).and_then(|()| capability::raise_permitted());
            switched.map_or(SocketOwner::Unknown, |()| inspect())
        };
        inspect_in_child(inspect_as_user, deadline.checked_duration_since(Instant::now())?)
    }

    /// Explains why the service does not accept connections on this port.
    pub(super) fn explain_missing_listener(&self) -> ProbeFailure {
        let port = self.address.port();
        let has_own_network = self.scope == PortScope::OwnNetwork;
        let (on_port, mut others): (Vec<_>, Vec<_>) = listeners::list()
            .into_iter()
            .flatten()
            .partition(|socket| socket.address.port() == port);
        let Some(bound) = on_port.first() else {
            // In a shared network, the other ports may belong to any program. This process may have a name server.
            others.retain(|socket| has_own_network && !is_held_by_self(socket));
            let mut ports = Vec::from_iter(others.iter().map(|socket| socket.address.port()));
            ports.sort_unstable();
            ports.dedup();
            return FailureKind::NoResponse.because(describe_other_ports(port, &ports));
        };
        // The sockets are listed again after the probe has failed.
        if has_own_network && !listeners::receivers(&on_port, self.address).is_empty() {
            return FailureKind::NoResponse
                .because(format!("the service has just begun to listen on port {port}"));
        }
        let is_loopback = |socket: &ListeningSocket| socket.address.ip().to_canonical().is_loopback();
        FailureKind::WrongAddress.because(if has_own_network && on_port.iter().all(is_loopback) {
            format!(
                "the service listens on {} only; make it listen on 0.0.0.0",
                bound.address
            )
        } else {
            format!("the service does not listen on {}", self.address)
        })
    }
}

fn describe_other_ports(port: u16, others: &[u16]) -> String {
    let listed = Vec::from_iter(others.iter().take(MAX_LISTED_PORTS).map(u16::to_string));
    match &listed[..] {
        [] => format!("nothing listens on port {port}"),
        [other] => format!("nothing listens on port {port}, but the service listens on port {other}"),
        _ => format!(
            "nothing listens on port {port}, but the service listens on ports {}",
            listed.join(", ")
        ),
    }
}

fn is_held_by_self(socket: &ListeningSocket) -> bool {
    ProcfsReader::open(Path::new("/proc"))
        .and_then(|proc| listeners::has_socket_open(&proc, std::process::id(), &[socket.inode]))
        .unwrap_or(false)
}

/// Determines whether one of `sockets` belongs to a process in the container's `/proc`.
fn owner_in_container(sockets: &[u64]) -> io::Result<SocketOwner> {
    // A container that could not mount its own procfs also sees outside processes.
    if std::fs::read_link("/proc/self")? != Path::new(&std::process::id().to_string()) {
        return Ok(SocketOwner::Unknown);
    }
    let mut proc = ProcfsReader::open(Path::new("/proc"))?;
    let pids = proc.pids()?;
    Ok(listeners::owner(&mut proc, sockets, &pids))
}

/// Runs `inspect` in a child process. Returns `None` if the child does not report within `timeout`.
fn inspect_in_child(inspect: impl FnOnce() -> SocketOwner, timeout: Duration) -> Option<SocketOwner> {
    let run = || -> io::Result<usize> {
        let (mut parent_end, mut child_end) = UnixStream::pair()?;
        parent_end.set_read_timeout(Some(timeout))?;
        // Hide the error kind, because fork(2) fails with `EAGAIN` at the PID limit, as a timed-out read does.
        let forked = process::fork(NamespaceFlags::empty()).map_err(io::Error::other)?;
        let ForkParentOrChild::Parent(child) = forked else {
            let owner = inspect();
            let code = OWNER_BY_CODE.iter().position(|known| *known == owner);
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
            let reported = result.ok().and_then(|code| OWNER_BY_CODE.get(code));
            Some(reported.copied().unwrap_or(SocketOwner::Unknown))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn inspection_reports_its_result_or_times_out() {
        let other = || SocketOwner::Other;
        assert_eq!(inspect_in_child(other, Duration::from_secs(60)), Some(other()));
        let suspended = || {
            let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGSTOP);
            other()
        };
        assert_eq!(inspect_in_child(suspended, Duration::from_millis(50)), None);
    }

    #[test]
    fn a_port_that_has_opened_since_the_probe_is_no_wrong_address() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let failure = ServicePort::in_own_network(listener.local_addr().unwrap()).explain_missing_listener();
        assert_eq!(failure.kind, FailureKind::NoResponse);
        assert!(describe_other_ports(80, &[81]).ends_with("but the service listens on port 81"));
    }

    #[test]
    fn a_socket_of_this_process_is_not_excluded() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut port = ServicePort::at(listener.local_addr().unwrap());
        port.exclude_existing_listeners();
        assert!(port.is_open() && port.preexisting_sockets.is_empty());
    }

    #[test]
    fn parses_ports_and_addresses() {
        assert_eq!(
            ServicePort::parse("80"),
            Some(ServicePort::on_any_address(80, None))
        );
        assert_eq!(
            ServicePort::parse("10.0.0.1:1"),
            Some(ServicePort::at(([10, 0, 0, 1], 1).into()))
        );
        for bad in ["0", "x", "1.2.3.4", "1.2.3.4:0", "65536", "", "a:1"] {
            assert_eq!(ServicePort::parse(bad), None, "{bad}");
        }
    }
}
