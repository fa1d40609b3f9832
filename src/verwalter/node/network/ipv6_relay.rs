//! Relays IPv6 connections to an application's own proxy, which has only an IPv4 address.
//!
//! nftables cannot translate between the two families. As under Docker, a process does that for each TCP port. The
//! daemon starts it with the listening socket as its standard input.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::time::Duration;

use common::application::process::PROXY_PORTS;
use common::port_relay;
use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
use nix::sys::socket::{setsockopt, sockopt};
use sys::listen::{self, TcpListenOptions};
use sys::time::MonotonicTime;
use sys::{deadline, process};
use verwalter_model::application::published_ports::PortProtocol;

use super::topology::NetworkTopology;

pub const PROCESS_NAME: &str = "verwalter_ipv6";
/// The node's address at both ends of a relayed connection: the dummy address of RFC 7600. A private address would
/// pass the proxy's rules for internal clients.
pub(super) const RELAY_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
const NOBODY: u32 = 65534;
const MAX_CONNECTIONS: u64 = 4000;
/// Keepalive probes start after this time, and free the connections of visitors who have disappeared.
const KEEPALIVE_IDLE_SECS: u32 = 60;
const RESTART_INTERVAL: Duration = Duration::from_secs(10);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Ipv6Relays {
    by_port: BTreeMap<u16, Child>,
    next_start_at: BTreeMap<u16, MonotonicTime>,
}

impl Ipv6Relays {
    pub(super) fn is_running(&self) -> bool {
        !self.by_port.is_empty()
    }

    /// Starts and stops processes, so that each port of an own proxy has one.
    pub(super) fn update(&mut self, topology: Option<&NetworkTopology>, now: MonotonicTime) {
        let wanted = topology.map(proxy_ports).unwrap_or_default();
        self.next_start_at.retain(|port, _| wanted.contains(port));
        self.by_port.retain(|port, child| {
            if !wanted.contains(port) {
                let _ = child.kill();
            }
            matches!(child.try_wait(), Ok(None))
        });
        for port in wanted {
            if self.by_port.contains_key(&port) || self.next_start_at.get(&port).is_some_and(|at| now < *at) {
                continue;
            }
            self.next_start_at.insert(port, now + RESTART_INTERVAL);
            match start(port) {
                Ok(child) => drop(self.by_port.insert(port, child)),
                // The kernel has no IPv6.
                Err(e) if e.raw_os_error() == Some(libc::EAFNOSUPPORT) => {}
                Err(e) => log::warn!("cannot publish port {port} on IPv6: {e}; it will be retried"),
            }
        }
    }
}

fn proxy_ports(topology: &NetworkTopology) -> Vec<u16> {
    let published = topology.networks().flat_map(|(_, _, network)| &network.ports);
    let relayed = published
        .filter(|port| port.protocol == PortProtocol::Tcp && PROXY_PORTS.contains(&port.name().as_str()));
    relayed.map(|port| port.port).collect()
}

fn listen_on(port: u16) -> io::Result<OwnedFd> {
    let options = TcpListenOptions {
        reuse_addr: true,
        reuse_port: false,
        non_block: true,
        dual_stack: false,
        backlog: libc::SOMAXCONN,
    };
    listen::tcp((Ipv6Addr::UNSPECIFIED, port).into(), &options)
}

fn start(port: u16) -> io::Result<Child> {
    let listener = listen_on(port)?;
    setsockopt(&listener, sockopt::KeepAlive, &true)?;
    setsockopt(&listener, sockopt::TcpKeepIdle, &KEEPALIVE_IDLE_SECS)?;
    Command::new("/proc/self/exe")
        .arg0(PROCESS_NAME)
        .env_clear()
        .uid(NOBODY)
        .gid(NOBODY)
        .stdin(listener)
        .spawn()
}

/// Waits until the daemon has stopped the relays of `previous`, whose ports Caddy needs. Caddy reports a port that
/// stays in use.
pub(crate) fn wait_until_released(previous: &NetworkTopology) {
    let is_free = |port: &u16| !listen_on(*port).is_err_and(|e| e.kind() == ErrorKind::AddrInUse);
    let ports = proxy_ports(previous);
    let _ = deadline::try_wait_until(RELEASE_TIMEOUT, RELEASE_POLL_INTERVAL, || {
        io::Result::Ok(ports.iter().all(is_free))
    });
}

/// The entry point of the child process. Returns its exit code.
pub fn main() -> i32 {
    if let Err(e) = relay() {
        common::report!("{PROCESS_NAME}: {e}");
    }
    1
}

fn relay() -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    let (_, max_files) = getrlimit(RLIMIT_NOFILE)?;
    setrlimit(RLIMIT_NOFILE, max_files, max_files)?;
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let published = SocketAddr::from((RELAY_ADDRESS, listener.local_addr()?.port()));
    // A connection has two sockets, and the process needs a few more files.
    port_relay::run(
        vec![(listener, published)],
        MAX_CONNECTIONS.min(max_files / 3) as usize,
    )
}
