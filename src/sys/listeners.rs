//! Finds the process that owns a listening TCP socket without connecting to it. Socket inodes from
//! `/proc/net/tcp` and `/proc/net/tcp6` are matched against the links in `/proc/PID/fd`.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;

use crate::at;
use crate::proc::{ProcPidStatFields, ProcfsReader, parse_number};

/// A value of the state column in `/proc/net/tcp`.
const TCP_LISTEN: &[u8] = b"0A";

/// The result of checking whether a set of processes owns the socket that listens on an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerOwnerCheckResult {
    /// No socket in this network namespace listens on the address. If connections still succeed, the server
    /// is on another host or a packet filter redirects them.
    NoListener,
    /// The socket is owned by one of the processes that the caller asked about.
    Candidate,
    /// The socket is not owned by any of the processes that the caller asked about.
    Other,
    /// The owner is unknown. Some of the processes that the caller asked about cannot be inspected, and none
    /// of the others owns the socket.
    Unknown,
}

/// Checks whether one of the processes `candidate_pids` listens on `address` in the current network
/// namespace. The PIDs must be valid in the `/proc` mount that the reader `proc` has opened.
///
/// If several sockets match, the most specific bind address wins, as in the kernel.
pub fn listener_owner(
    proc: &mut ProcfsReader,
    address: &SocketAddr,
    candidate_pids: &[u32],
) -> io::Result<ListenerOwnerCheckResult> {
    let sockets = listener_inodes(proc, address)?;
    if sockets.is_empty() {
        return Ok(ListenerOwnerCheckResult::NoListener);
    }
    let mut any_uninspectable = false;
    for pid in candidate_pids {
        match has_socket_open(proc, *pid, &sockets) {
            Ok(true) => return Ok(ListenerOwnerCheckResult::Candidate),
            Ok(false) => {}
            Err(_) => any_uninspectable |= may_own_sockets(proc, *pid),
        }
    }
    Ok(if any_uninspectable {
        ListenerOwnerCheckResult::Unknown
    } else {
        ListenerOwnerCheckResult::Other
    })
}

/// Returns the inodes of the listening sockets that would receive connections to `address`.
pub fn listener_inodes(proc: &ProcfsReader, address: &SocketAddr) -> io::Result<Vec<u64>> {
    let mut matching = Vec::new();
    for table in ["net/tcp", "net/tcp6"] {
        match proc.open_file(table) {
            Ok(file) => collect_matching_listeners(file.into(), address, &mut matching)?,
            // `/proc/net/tcp6` does not exist if the kernel was built without IPv6.
            Err(e) if e.kind() == io::ErrorKind::NotFound && table == "net/tcp6" => {}
            Err(e) => return Err(e),
        }
    }
    let nearest = matching.iter().map(|(distance, _)| *distance).min();
    matching.retain(|(distance, _)| Some(*distance) == nearest);
    Ok(matching.into_iter().map(|(_, inode)| inode).collect())
}

/// Returns the addresses that the processes `pids` listen on. All processes must be in the same network
/// namespace. Processes that cannot be inspected are skipped.
pub fn addresses_of_processes(proc: &ProcfsReader, pids: &[u32]) -> io::Result<Vec<SocketAddr>> {
    let Some(first) = pids.first() else {
        return Ok(Vec::new());
    };
    let mut listeners = Vec::new();
    for table in ["net/tcp", "net/tcp6"] {
        if let Ok(file) = proc.open_file(&format!("{first}/{table}")) {
            for_each_listener(file.into(), |local, inode| {
                listeners.extend(inode.map(|inode| (local, inode)))
            })?;
        }
    }
    let held = |inode: u64| {
        pids.iter().any(|pid| {
            has_socket_open(proc, *pid, &[inode])
                .or_else(|_| has_inode_open(proc, *pid, inode))
                .unwrap_or(false)
        })
    };
    listeners.retain(|(_, inode)| held(*inode));
    Ok(listeners.into_iter().map(|(address, _)| address).collect())
}

/// Returns the bind addresses of all sockets that listen on `port` in the current network namespace.
pub fn addresses_on_port(proc: &ProcfsReader, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = addresses(proc)?;
    addresses.retain(|address| address.port() == port);
    Ok(addresses)
}

/// Returns the bind addresses of all listening sockets in the current network namespace.
pub fn addresses(proc: &ProcfsReader) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for table in ["net/tcp", "net/tcp6"] {
        match proc.open_file(table) {
            Ok(file) => for_each_listener(file.into(), |local, _| addresses.push(local))?,
            Err(e) if e.kind() == io::ErrorKind::NotFound && table == "net/tcp6" => {}
            Err(e) => return Err(e),
        }
    }
    Ok(addresses)
}

/// Finds the sockets that listen on `address` in `table`, which is `/proc/net/tcp` or `/proc/net/tcp6`.
/// Appends a `(rank, inode)` pair for each socket to `matching`. A lower rank means a more specific bind
/// address.
fn collect_matching_listeners(
    table: File,
    address: &SocketAddr,
    matching: &mut Vec<(u8, u64)>,
) -> io::Result<()> {
    for_each_listener(table, |local, inode| {
        let rank = match_rank(local.ip(), address.ip()).filter(|_| local.port() == address.port());
        matching.extend(rank.zip(inode));
    })
}

/// Calls `visit` with the address and inode of each listening socket in `table`, which is `/proc/net/tcp` or
/// `/proc/net/tcp6`. The kernel lists listening sockets first, so reading stops at the first other socket.
/// This avoids reading thousands of established connections.
fn for_each_listener(table: File, mut visit: impl FnMut(SocketAddr, Option<u64>)) -> io::Result<()> {
    for line in BufReader::new(table).split(b'\n').skip(1) {
        let line = line?;
        let mut words = line.split(u8::is_ascii_whitespace).filter(|w| !w.is_empty());
        // Columns: `sl local_address rem_address st queues timer retransmits uid timeout inode`.
        let (local, state, inode) = (words.nth(1), words.nth(1), words.nth(5));
        if state != Some(TCP_LISTEN) {
            break;
        }
        if let Some(local) = local.and_then(parse_socket_address) {
            visit(local, inode.and_then(parse_number));
        }
    }
    Ok(())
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
    use std::path::Path;
    use std::process::Command;

    use super::*;

    fn owner_of(address: &str, candidate_pids: &[u32]) -> ListenerOwnerCheckResult {
        let mut proc = ProcfsReader::open(Path::new("/proc")).unwrap();
        listener_owner(&mut proc, &address.parse().unwrap(), candidate_pids).unwrap()
    }

    #[test]
    fn finds_process_that_listens_on_port() {
        let mut other = Command::new("sleep").arg("60").spawn().unwrap();
        let self_pid = std::process::id();
        for bound in ["127.0.0.1:0", "0.0.0.0:0", "[::]:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(bound) else {
                assert!(bound.starts_with('['), "only IPv6 may be missing");
                continue;
            };
            let port = listener.local_addr().unwrap().port();
            let host = if bound == "[::1]:0" { "[::1]" } else { "127.0.0.1" };
            let address = format!("{host}:{port}");
            assert_eq!(
                owner_of(&address, &[other.id(), self_pid]),
                ListenerOwnerCheckResult::Candidate,
                "{bound}"
            );
            assert_eq!(
                owner_of(&address, &[other.id()]),
                ListenerOwnerCheckResult::Other,
                "{bound}"
            );
        }
        assert_eq!(
            owner_of("127.0.0.1:1", &[self_pid]),
            ListenerOwnerCheckResult::NoListener
        );
        other.kill().unwrap();
        other.wait().unwrap();
    }

    #[test]
    fn ignores_connected_sockets() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let address = client.local_addr().unwrap().to_string();
        assert_eq!(
            owner_of(&address, &[std::process::id()]),
            ListenerOwnerCheckResult::NoListener
        );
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
