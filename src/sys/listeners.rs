//! Finds the process that owns a listening TCP socket without connecting to it. Socket inodes from
//! `/proc/net/tcp` and `/proc/net/tcp6` are matched against the links in `/proc/PID/fd`.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;

use super::at;
use super::proc::{number, Proc, Stat};

/// Values of the state column in `/proc/net/tcp`.
const LISTENS: &[u8] = b"0A";
const ESTABLISHED: &[u8] = b"01";

/// The result of checking whether a set of processes owns the socket that listens on an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    /// No socket in this network namespace listens on the address. If connections still succeed, the server
    /// is on another host or a packet filter redirects them.
    Nobody,
    /// One of the candidate processes owns the socket.
    Ours,
    /// None of the candidate processes owns the socket.
    Other,
    /// Some candidate processes cannot be inspected, and none of the rest owns the socket.
    Unknown,
}

/// Checks whether one of `candidate_pids` listens on `address` in the current network namespace. The PIDs
/// must be those used by `proc`.
///
/// If several sockets match, the most specific bind address wins, as in the kernel.
pub fn holder(proc: &mut Proc, address: &SocketAddr, ours: &[u32]) -> io::Result<Holder> {
    let sockets = sockets(proc, address)?;
    if sockets.is_empty() {
        return Ok(Holder::Nobody);
    }
    let mut hidden = false;
    for pid in ours {
        match holds(proc, *pid, &sockets) {
            Ok(true) => return Ok(Holder::Ours),
            Ok(false) => {}
            Err(_) => hidden |= has_program(proc, *pid),
        }
    }
    Ok(if hidden { Holder::Unknown } else { Holder::Other })
}

/// Returns the inodes of the listening sockets that would receive connections to `address`.
pub fn sockets(proc: &Proc, address: &SocketAddr) -> io::Result<Vec<u64>> {
    let mut found = Vec::new();
    for table in ["net/tcp", "net/tcp6"] {
        match proc.keep(table) {
            Ok(file) => listening(file.into(), address, &mut found)?,
            // The kernel was built without IPv6.
            Err(e) if e.kind() == io::ErrorKind::NotFound && table == "net/tcp6" => {}
            Err(e) => return Err(e),
        }
    }
    let nearest = found.iter().map(|(distance, _)| *distance).min();
    found.retain(|(distance, _)| Some(*distance) == nearest);
    Ok(found.into_iter().map(|(_, inode)| inode).collect())
}

/// Returns the addresses that the processes `pids` listen on. All of them must be in the network namespace of
/// the first. Processes that cannot be inspected are skipped.
pub fn of_processes(proc: &Proc, pids: &[u32]) -> io::Result<Vec<SocketAddr>> {
    let Some(first) = pids.first() else {
        return Ok(Vec::new());
    };
    let mut found = Vec::new();
    for table in ["net/tcp", "net/tcp6"] {
        if let Ok(file) = proc.keep(&format!("{first}/{table}")) {
            each(file.into(), |local, inode| {
                found.extend(inode.map(|inode| (local, inode)))
            })?;
        }
    }
    let held = |inode: u64| {
        pids.iter()
            .any(|pid| holds(proc, *pid, &[inode]).unwrap_or(false))
    };
    found.retain(|(_, inode)| held(*inode));
    Ok(found.into_iter().map(|(address, _)| address).collect())
}

/// Returns the bind addresses of all sockets that listen on `port` in the current network namespace.
pub fn places(proc: &Proc, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut found = Vec::new();
    for table in ["net/tcp", "net/tcp6"] {
        match proc.keep(table) {
            Ok(file) => each(file.into(), |local, _| found.push(local))?,
            Err(e) if e.kind() == io::ErrorKind::NotFound && table == "net/tcp6" => {}
            Err(e) => return Err(e),
        }
    }
    found.retain(|place| place.port() == port);
    Ok(found)
}

/// Appends the match rank and inode of each socket in `table` that listens on `address`.
fn listening(table: File, address: &SocketAddr, found: &mut Vec<(u8, u64)>) -> io::Result<()> {
    each(table, |local, inode| {
        let distance = distance(local.ip(), address.ip()).filter(|_| local.port() == address.port());
        found.extend(distance.zip(inode));
    })
}

/// Calls `visit` with the address and inode of each listening socket in `table`. The kernel lists these
/// sockets first, so reading stops before the possibly thousands of connections.
fn each(table: File, mut tell: impl FnMut(SocketAddr, Option<u64>)) -> io::Result<()> {
    for line in BufReader::new(table).split(b'\n').skip(1) {
        let line = line?;
        let mut words = line.split(u8::is_ascii_whitespace).filter(|w| !w.is_empty());
        // Columns: `sl local_address rem_address st queues timer retransmits uid timeout inode`.
        let (local, state, inode) = (words.nth(1), words.nth(1), words.nth(5));
        if state != Some(LISTENS) {
            break;
        }
        if let Some(local) = local.and_then(socket_address) {
            tell(local, inode.and_then(number));
        }
    }
    Ok(())
}

/// Returns the UID that owns the established local TCP connection from `from` to `to`. Returns `None` if the
/// connection is in another network namespace or has been closed. The kernel would show root as the owner of
/// a closed connection.
pub fn user(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    let ends = [from, to].map(canonical);
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .flat_map(File::open);
    let mut lines = tables.flat_map(|table| BufReader::new(table).split(b'\n').skip(1).map_while(Result::ok));
    lines.find_map(|line| {
        let mut words = line
            .split(u8::is_ascii_whitespace)
            .filter(|w| !w.is_empty())
            .skip(1);
        let both = [words.next()?, words.next()?].map(|word| socket_address(word).map(canonical));
        let (state, user) = (words.next()?, words.nth(3)?);
        let is_it = both == ends.map(Some) && state == ESTABLISHED;
        std::str::from_utf8(user).ok().filter(|_| is_it)?.parse().ok()
    })
}

/// Ranks how specifically a socket bound to `bound` matches `target`. The kernel picks the socket with the
/// lowest rank. Returns `None` if the socket does not receive connections to `target`.
fn distance(listens: IpAddr, asked: IpAddr) -> Option<u8> {
    let (listens, asked) = (listens.to_canonical(), asked.to_canonical());
    match listens.is_unspecified() {
        _ if listens == asked => Some(0),
        true if listens.is_ipv4() == asked.is_ipv4() => Some(1),
        true if listens.is_ipv6() => Some(2),
        _ => None,
    }
}

/// Parses an address such as `0100007F:1F90` from `/proc/net/tcp`. It consists of hexadecimal 32-bit words in
/// host byte order, followed by the port.
fn socket_address(word: &[u8]) -> Option<SocketAddr> {
    let (address, port) = std::str::from_utf8(word).ok()?.split_once(':')?;
    let part = |n: usize| u32::from_str_radix(address.get(8 * n..8 * n + 8)?, 16).ok();
    let ip: IpAddr = match address.len() {
        8 => part(0)?.to_ne_bytes().into(),
        32 => {
            let mut bytes = [0; 16];
            for (n, four) in bytes.chunks_exact_mut(4).enumerate() {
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
pub fn holds(proc: &Proc, pid: u32, sockets: &[u64]) -> io::Result<bool> {
    let dir = proc.keep(&format!("{pid}/fd"))?;
    let is_one = |link: &[u8]| {
        let inode = link.strip_prefix(b"socket:[").and_then(|l| l.strip_suffix(b"]"));
        inode
            .and_then(number)
            .is_some_and(|inode| sockets.contains(&inode))
    };
    for fd in at::list(dir.as_fd())? {
        match at::read_link(dir.as_fd(), &fd.name) {
            Ok(link) if is_one(link.as_bytes()) => return Ok(true),
            // Listing the directory only requires the same user. Reading a link also requires all
            // capabilities that the process has.
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => return Err(e),
            // The descriptor may have been closed in the meantime.
            _ => {}
        }
    }
    Ok(false)
}

/// Returns whether process `pid` could own a socket. This is false for a process that has exited or is
/// exiting, which can take long if it has much memory. It is also false for a forked child that has not
/// called exec yet, which opens no sockets but inherits its parent's non-dumpable flag.
fn has_program(proc: &mut Proc, pid: u32) -> bool {
    let stat = proc.read(pid, "stat").ok().and_then(Stat::parse);
    stat.is_some_and(|stat| stat.is_alive() && !stat.is_ending && stat.has_executed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::path::Path;
    use std::process::Command;

    fn ask(address: &str, ours: &[u32]) -> Holder {
        let mut proc = Proc::open(Path::new("/proc")).unwrap();
        holder(&mut proc, &address.parse().unwrap(), ours).unwrap()
    }

    #[test]
    fn a_port_belongs_to_the_process_that_listens_there() {
        let mut other = Command::new("sleep").arg("60").spawn().unwrap();
        let me = std::process::id();
        for bound in ["127.0.0.1:0", "0.0.0.0:0", "[::]:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(bound) else {
                assert!(bound.starts_with('['), "only IPv6 may be missing");
                continue;
            };
            let port = listener.local_addr().unwrap().port();
            let host = if bound == "[::1]:0" { "[::1]" } else { "127.0.0.1" };
            let address = format!("{host}:{port}");
            assert_eq!(ask(&address, &[other.id(), me]), Holder::Ours, "{bound}");
            assert_eq!(ask(&address, &[other.id()]), Holder::Other, "{bound}");
        }
        assert_eq!(ask("127.0.0.1:1", &[me]), Holder::Nobody);
        other.kill().unwrap();
        other.wait().unwrap();
    }

    #[test]
    fn a_connection_is_no_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let address = client.local_addr().unwrap().to_string();
        assert_eq!(ask(&address, &[std::process::id()]), Holder::Nobody);
    }

    #[test]
    fn a_connection_belongs_to_who_opened_it_while_it_is_open() {
        for bound in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(bound) else {
                continue;
            };
            let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (_server, from) = listener.accept().unwrap();
            let to = listener.local_addr().unwrap();
            let me = nix::unistd::geteuid().as_raw();
            assert_eq!((user(from, to), user(from, from)), (Some(me), None), "{bound}");
            drop(client);
            assert_eq!(user(from, to), None);
        }
    }

    #[test]
    fn of_several_sockets_the_nearest_counts() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        for (listens, asked, expected) in [
            ("127.0.0.1", "127.0.0.1", Some(0)),
            ("::ffff:127.0.0.1", "127.0.0.1", Some(0)),
            ("0.0.0.0", "127.0.0.1", Some(1)),
            ("::", "127.0.0.1", Some(2)),
            ("::", "::1", Some(1)),
            ("0.0.0.0", "::1", None),
            ("127.0.0.2", "127.0.0.1", None),
        ] {
            assert_eq!(distance(ip(listens), ip(asked)), expected, "{listens} {asked}");
        }
    }
}
