//! Reads the sockets, titles and host names of containers. A child process does that, because it enters their
//! namespaces, and because a stuck process can block the readers of its title.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

use sys::namespace::{owner, setns};
use sys::netlink::tcp_sockets::{self, TcpConnection, TcpDirection};
use sys::path::ConfinedRootDir;
use sys::process::NamespaceFlags;

use super::connections::{self, ConnectionWait, MIN_WAIT};
use super::{ObservedWait, WaitKind, titles};
use crate::daemon::worker::{ForkedWorkerProcess, write_json_line};

const SCAN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_HOSTS_BYTES: u64 = 1 << 20;
const MAX_HOST_NAME_BYTES: usize = 100;
/// A crawler can wait for thousands of hosts. The oldest waits are kept.
const MAX_WAITS_PER_INSTANCE: usize = 6;

pub type WaitsByInstance = BTreeMap<String, Vec<ObservedWait>>;

/// Returns the waits of the containers that have any. `find_containers` returns the processes of each.
///
/// Without root, all containers of one call must be in the same user namespace.
pub fn scan(find_containers: impl FnOnce() -> BTreeMap<String, Vec<u32>>) -> Result<WaitsByInstance, String> {
    let deadline = Instant::now() + SCAN_TIMEOUT;
    let worker = ForkedWorkerProcess::start(c"socket_scan", |output| {
        write_json_line(output, &scan_all(find_containers()).map_err(|e| e.to_string()))
    });
    let mut worker = worker.map_err(|e| format!("cannot start a process: {e}"))?;
    while !worker.read_output() && Instant::now() < deadline {
        let _ = sys::poll::wait(&[worker.fd()], Some(deadline));
    }
    let result = serde_json::from_slice(&worker.received);
    worker.kill();
    result.unwrap_or_else(|_| Err("the scan of the sockets has timed out".into()))
}

fn scan_all(containers: BTreeMap<String, Vec<u32>>) -> io::Result<WaitsByInstance> {
    let host_network = fs::read_link("/proc/self/ns/net")?;
    let mut all = WaitsByInstance::new();
    for (name, pids) in containers {
        let connections = container_connections(&pids, &host_network)?;
        let waits = summarize(&pids, &connections);
        all.extend((!waits.is_empty()).then_some((name, waits)));
    }
    Ok(all)
}

/// The sockets of the host's network belong to other programs too, so they are left out.
fn container_connections(pids: &[u32], host_network: &Path) -> io::Result<Vec<TcpConnection>> {
    // The supervisor may be outside the container's namespace, and any process may have exited.
    let mut namespaces = pids.iter().map(|pid| format!("/proc/{pid}/ns/net"));
    let is_own_network = |path: &String| fs::read_link(path).is_ok_and(|link| link != host_network);
    let Some(network) = namespaces.find_map(|path| File::open(&path).ok().filter(|_| is_own_network(&path)))
    else {
        return Ok(Vec::new());
    };
    if setns(network.as_fd(), NamespaceFlags::empty()).is_err() {
        setns(owner(network.as_fd())?.as_fd(), NamespaceFlags::empty())?;
        setns(network.as_fd(), NamespaceFlags::empty())?;
    }
    tcp_sockets::connections()
}

fn summarize(pids: &[u32], connections: &[TcpConnection]) -> Vec<ObservedWait> {
    let hosts = std::cell::LazyCell::new(|| {
        pids.iter()
            .rev()
            .find_map(|pid| read_hosts(*pid))
            .unwrap_or_default()
    });
    let peer = |address: SocketAddr| match host_name(&hosts, address.ip()) {
        Some(name) => format!("{name}:{}", address.port()),
        None => address.to_string(),
    };
    let mut found = session_waits(pids, connections);
    // A session's title explains its unanswered request.
    let has_lock_waits = found.iter().any(|(kind, _)| *kind == WaitKind::Lock);
    found.extend(connections::classify(connections).filter_map(|wait| match wait {
        ConnectionWait::Response(address, age) => {
            Some((WaitKind::Response { peer: peer(address) }, Some(age)))
        }
        ConnectionWait::Network(address) => Some((WaitKind::Network { peer: peer(address) }, None)),
        ConnectionWait::UnansweredRequest(age) => {
            (!has_lock_waits).then_some((WaitKind::UnansweredRequest, Some(age)))
        }
    }));
    let mut waits = group_by_kind(found);
    // A single slow request without a wait is probably computing.
    if let [
        ObservedWait {
            kind: WaitKind::UnansweredRequest,
            count: 2..,
            ..
        },
    ] = waits[..]
    {
        let pools = connections::unused_pools(connections).into_iter();
        waits.extend(pools.map(|(address, (count, idle))| ObservedWait {
            kind: WaitKind::UnusedConnections { peer: peer(address) },
            count,
            age_seconds: Some(idle.as_secs()),
        }));
    }
    if waits.len() > MAX_WAITS_PER_INSTANCE {
        let count = waits.drain(MAX_WAITS_PER_INSTANCE..).map(|wait| wait.count).sum();
        waits.push(ObservedWait {
            kind: WaitKind::Omitted,
            count,
            age_seconds: None,
        });
    }
    waits
}

/// The state of one connection or session, with its age.
type SingleWait = (WaitKind, Option<Duration>);

fn session_waits(pids: &[u32], connections: &[TcpConnection]) -> Vec<SingleWait> {
    let sessions = pids.iter().filter_map(|pid| {
        let (kind, port) = titles::session_state(&sys::proc::command_line(*pid as i32)?)?;
        let is_client = |socket: &&TcpConnection| {
            socket.direction == TcpDirection::Incoming && Some(socket.peer.port()) == port
        };
        let activity = connections.iter().find(is_client).map(|socket| socket.activity);
        let age = activity.map(|activity| activity.since_received.min(activity.since_sent));
        age.is_none_or(|age| age >= MIN_WAIT).then_some((kind, age))
    });
    sessions.collect()
}

fn group_by_kind(mut found: Vec<SingleWait>) -> Vec<ObservedWait> {
    found.sort();
    let groups = found.chunk_by(|a, b| a.0 == b.0).filter_map(|group| {
        let (kind, age) = group.last()?;
        Some(ObservedWait {
            kind: kind.clone(),
            count: group.len() as u32,
            age_seconds: age.map(|age| age.as_secs()),
        })
    });
    let mut waits = Vec::from_iter(groups);
    // Causes precede their effects.
    waits.sort_by_key(|wait| {
        let (is_cause, is_effect) = (
            wait.kind == WaitKind::IdleTransaction,
            wait.kind == WaitKind::UnansweredRequest,
        );
        (!is_cause, is_effect, Reverse(wait.age_seconds))
    });
    waits
}

fn read_hosts(pid: u32) -> Option<String> {
    let root = ConfinedRootDir::open(format!("/proc/{pid}/root/.")).ok()?;
    io::read_to_string(root.open_read("etc/hosts").ok()?.take(MAX_HOSTS_BYTES)).ok()
}

/// A container can write its own hosts file, and the name reaches terminals and alerts. It must therefore be plain.
fn host_name(hosts: &str, address: IpAddr) -> Option<&str> {
    let is_plain = |name: &&str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        name.len() <= MAX_HOST_NAME_BYTES && name.bytes().all(is_allowed)
    };
    hosts.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| word.parse() == Ok(address))?;
        words.next().filter(is_plain)
    })
}
