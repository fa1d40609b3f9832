//! Lists the listening TCP sockets, and finds their owners without connecting to them. Socket inodes are matched
//! against the links in `/proc/PID/fd`.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::at;
use crate::netlink::tcp_sockets;
pub use crate::netlink::tcp_sockets::ListeningSocket;
use crate::proc::{ProcPidStatFields, ProcfsReader, parse_number};

/// A value of the state column in `/proc/net/tcp`.
const TCP_LISTEN: &[u8] = b"0A";

/// The relation of a socket to a set of processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SocketOwner {
    /// One of the processes has the socket open.
    Candidate,
    Other,
    /// Some of the processes cannot be inspected, and none of the others has the socket open.
    Unknown,
}

/// Returns the listening sockets of the current network namespace.
pub fn list() -> io::Result<Vec<ListeningSocket>> {
    // Each read of `/proc/net/tcp` scans the kernel's whole table of connections, which takes milliseconds even if it is
    // empty. The file therefore serves only kernels without the module tcp_diag.
    tcp_sockets::listeners().or_else(|_| read_tables(&ProcfsReader::open(Path::new("/proc"))?, "net"))
}

/// Returns the inodes of the `listeners` that would receive connections to `address`. If several sockets match, the
/// most specific bind address wins, as in the kernel.
pub fn receivers(listeners: &[ListeningSocket], address: SocketAddr) -> Vec<u64> {
    let on_port = listeners
        .iter()
        .filter(|socket| socket.address.port() == address.port());
    let ranked =
        on_port.filter_map(|socket| Some((match_rank(socket.address.ip(), address.ip())?, socket.inode)));
    let best_rank = ranked.clone().map(|(rank, _)| rank).min();
    ranked
        .filter(|(rank, _)| Some(*rank) == best_rank)
        .map(|(_, inode)| inode)
        .collect()
}

/// Checks whether one of the processes `candidate_pids` has one of the socket inodes in `sockets` open. The PIDs must be
/// valid in the `/proc` mount that `proc` has opened.
pub fn owner(proc: &mut ProcfsReader, sockets: &[u64], candidate_pids: &[u32]) -> SocketOwner {
    let mut owner = SocketOwner::Other;
    for pid in candidate_pids {
        match has_socket_open(proc, *pid, sockets) {
            Ok(true) => return SocketOwner::Candidate,
            Err(_) if may_own_sockets(proc, *pid) => owner = SocketOwner::Unknown,
            _ => {}
        }
    }
    owner
}

/// Returns the addresses that the processes `pids` listen on. All processes must be in the same network
/// namespace. Processes that cannot be inspected are skipped.
pub fn addresses_of_processes(proc: &ProcfsReader, pids: &[u32]) -> io::Result<Vec<SocketAddr>> {
    let Some(first) = pids.first() else {
        return Ok(Vec::new());
    };
    let mut listeners = read_tables(proc, &format!("{first}/net"))?;
    listeners.retain(|socket| {
        pids.iter().any(|pid| {
            has_socket_open(proc, *pid, &[socket.inode])
                .or_else(|_| has_inode_open(proc, *pid, socket.inode))
                .unwrap_or(false)
        })
    });
    Ok(listeners.iter().map(|socket| socket.address).collect())
}

/// Reads the listening sockets from `tcp` and `tcp6` in the directory `dir` of `/proc`.
fn read_tables(proc: &ProcfsReader, dir: &str) -> io::Result<Vec<ListeningSocket>> {
    let mut listeners = Vec::new();
    for table in ["tcp", "tcp6"] {
        let file = match proc.open_file(&format!("{dir}/{table}")) {
            // The kernel may have been built without IPv6.
            Err(e) if e.kind() == io::ErrorKind::NotFound && table == "tcp6" => continue,
            file => File::from(file?),
        };
        for line in BufReader::new(file).split(b'\n').skip(1) {
            let line = line?;
            let mut words = line.split(u8::is_ascii_whitespace).filter(|w| !w.is_empty());
            // Columns: `sl local_address rem_address st queues timer retransmits uid timeout inode`.
            let (local, state, inode) = (words.nth(1), words.nth(1), words.nth(5));
            // The kernel lists the listening sockets first.
            if state != Some(TCP_LISTEN) {
                break;
            }
            if let Some(address) = local.and_then(parse_socket_address)
                && let Some(inode) = inode.and_then(parse_number)
            {
                listeners.push(ListeningSocket {
                    address,
                    inode,
                    is_ipv6_only: false,
                });
            }
        }
    }
    Ok(listeners)
}

/// Ranks how specifically the bind address `bound` matches the destination address `target`. Among several
/// listening sockets, the kernel delivers a connection to the one with the lowest rank. Returns `None` if a
/// socket bound to `bound` does not receive connections to `target`.
fn match_rank(bound: IpAddr, target: IpAddr) -> Option<u8> {
    let (bound, target) = (bound.to_canonical(), target.to_canonical());
    match bound.is_unspecified() {
        _ if bound == target => Some(0),
        true if bound.is_ipv4() == target.is_ipv4() => Some(1),
        true if bound.is_ipv6() => Some(2),
        _ => None,
    }
}

/// Parses an address such as `0100007F:1F90` from `/proc/net/tcp`. It consists of hexadecimal 32-bit words in
/// host byte order, followed by the port.
fn parse_socket_address(word: &[u8]) -> Option<SocketAddr> {
    let (address, port) = std::str::from_utf8(word).ok()?.split_once(':')?;
    let part = |n: usize| u32::from_str_radix(address.get(8 * n..8 * n + 8)?, 16).ok();
    let ip: IpAddr = match address.len() {
        8 => part(0)?.to_ne_bytes().into(),
        32 => {
            let mut bytes = [0; 16];
            for (n, four) in bytes.as_chunks_mut::<4>().0.iter_mut().enumerate() {
                four.copy_from_slice(&part(n)?.to_ne_bytes());
            }
            Ipv6Addr::from(bytes).into()
        }
        _ => return None,
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

/// Returns whether process `pid` has one of the socket inodes in `sockets` open. Fails with `EACCES`, or with
/// `ENOENT` if the process has exited.
pub fn has_socket_open(proc: &ProcfsReader, pid: u32, sockets: &[u64]) -> io::Result<bool> {
    let dir = proc.open_file(&format!("{pid}/fd"))?;
    let is_match = |link: &[u8]| {
        let inode = link.strip_prefix(b"socket:[").and_then(|l| l.strip_suffix(b"]"));
        inode
            .and_then(parse_number)
            .is_some_and(|inode| sockets.contains(&inode))
    };
    for fd in at::list(dir.as_fd())? {
        match at::read_link(dir.as_fd(), &fd.name) {
            Ok(link) if is_match(link.as_bytes()) => return Ok(true),
            // Reading a link can be denied although listing the directory succeeded. Listing only requires
            // the same user, but reading a link also requires all capabilities of the inspected process.
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => return Err(e),
            // The descriptor may have been closed in the meantime.
            _ => {}
        }
    }
    Ok(false)
}

/// Like `has_socket_open`, for a process of a subordinate user ID. The owner of its user namespace cannot list
/// `fd`, but can read `fdinfo` since Linux 5.14.
fn has_inode_open(proc: &ProcfsReader, pid: u32, inode: u64) -> io::Result<bool> {
    let fds = at::list(proc.open_file(&format!("{pid}/fdinfo"))?.as_fd())?;
    Ok(fds.iter().any(|fd| {
        let file = proc.open_file(&format!("{pid}/fdinfo/{}", fd.name.to_string_lossy()));
        file.and_then(|file| io::read_to_string(File::from(file)))
            .is_ok_and(|text| text.contains(&format!("\nino:\t{inode}\n")))
    }))
}

/// Returns whether process `pid` could own a socket. Returns `false` in two cases:
///
/// * The process has exited or is exiting. Exiting can take a long time for a process with a lot of memory.
/// * The process is a forked child that has not called exec yet. Such a child opens no sockets, but it
///   inherits its parent's non-dumpable flag, which prevents inspection.
fn may_own_sockets(proc: &mut ProcfsReader, pid: u32) -> bool {
    let stat = proc.read(pid, "stat").ok().and_then(ProcPidStatFields::parse);
    stat.is_some_and(|stat| stat.is_alive() && !stat.is_exiting && stat.has_executed)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::process::Command;

    use super::*;

    #[test]
    fn netlink_and_procfs_find_the_listener_and_its_process() {
        let mut other = Command::new("sleep").arg("60").spawn().unwrap();
        let mut proc = ProcfsReader::open(Path::new("/proc")).unwrap();
        for bound in ["127.0.0.1:0", "0.0.0.0:0", "[::]:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(bound) else {
                assert!(bound.starts_with('['), "only IPv6 may be missing");
                continue;
            };
            let host = if bound == "[::1]:0" { "[::1]" } else { "127.0.0.1" };
            let address = format!("{host}:{}", listener.local_addr().unwrap().port());
            let address: SocketAddr = address.parse().unwrap();
            let client = std::net::TcpStream::connect(address).unwrap();
            let sockets = receivers(&list().unwrap(), address);
            assert_eq!(
                sockets,
                receivers(&read_tables(&proc, "net").unwrap(), address),
                "{bound}"
            );
            let both = [other.id(), std::process::id()];
            assert_eq!(
                owner(&mut proc, &sockets, &both),
                SocketOwner::Candidate,
                "{bound}"
            );
            assert_eq!(
                owner(&mut proc, &sockets, &[other.id()]),
                SocketOwner::Other,
                "{bound}"
            );
            assert!(receivers(&list().unwrap(), client.local_addr().unwrap()).is_empty());
        }
        other.kill().unwrap();
        other.wait().unwrap();
    }

    #[test]
    fn ranks_specific_addresses_before_wildcards() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        for (bound, target, expected) in [
            ("127.0.0.1", "127.0.0.1", Some(0)),
            ("::ffff:127.0.0.1", "127.0.0.1", Some(0)),
            ("0.0.0.0", "127.0.0.1", Some(1)),
            ("::", "127.0.0.1", Some(2)),
            ("::", "::1", Some(1)),
            ("0.0.0.0", "::1", None),
            ("127.0.0.2", "127.0.0.1", None),
        ] {
            assert_eq!(match_rank(ip(bound), ip(target)), expected, "{bound} {target}");
        }
    }
}
