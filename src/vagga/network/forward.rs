//! Publishes service ports on the host. A helper process listens on 127.0.0.1 and relays the bytes to the
//! services' network. This needs no privileges, except for ports below 1024.
//!
//! A socket belongs to the network namespace in which it was created. The listeners are therefore created
//! before the process enters the bridge's namespace, and the connections to services afterwards. The process
//! sleeps while idle and is killed when vagga exits.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};

use crate::sys::poller::{Events, Interest, Poller};
use crate::sys::process::{self, Child, Fork, Namespaces, WaitOptions};
use crate::sys::{connect, descriptors, listen, namespace, stream};

use super::place::Place;
use super::topology::Topology;

/// Maximum number of concurrent connections. Further connections wait in the kernel's backlog.
const MOST: usize = 500;
/// Size of the relay buffer for each direction of a connection.
const BUFFER: usize = 64 * 1024;
const OPTIONS: listen::Options = listen::Options {
    reuse_addr: true,
    reuse_port: false,
    non_block: true,
    dual_stack: false,
    backlog: 128,
};

/// Listening sockets on the host, each with the service address that it forwards to.
#[derive(Debug, Default)]
pub struct Ports(Vec<(TcpListener, SocketAddr)>);

/// Handle to the port forwarding process. Dropping it kills the process.
#[derive(Debug)]
pub struct Forwarder(Child);

impl Ports {
    /// Listens on the published ports of all services in a group. A port that cannot be bound is logged and
    /// skipped, because the other ports are still useful.
    pub fn open(topology: &Topology) -> Ports {
        let mut all = Vec::new();
        for node in &topology.nodes {
            for (outside, own) in &node.ports {
                let at = SocketAddr::from((Ipv4Addr::LOCALHOST, *outside));
                match listen::tcp(at, &OPTIONS) {
                    Ok(fd) => all.push((fd.into(), SocketAddr::from((node.ip, *own)))),
                    Err(e) => log::warn!("{}", refused(&node.name, at, *own, &e)),
                }
            }
        }
        Ports(all)
    }

    /// Starts the forwarding process. Returns `None` if no ports are published.
    pub fn forward(self, bridge: &Place) -> io::Result<Option<Forwarder>> {
        if self.0.is_empty() {
            return Ok(None);
        }
        match process::fork(Namespaces::empty())? {
            Fork::Parent(child) => Ok(Some(Forwarder(child))),
            Fork::Child => {
                let result = enter(bridge, &self).and_then(|()| Relay::new(self)?.run());
                if let Err(e) = result {
                    crate::tell!(
                        "vagga: port forwarding to the services has stopped: {e}; restart the \
                         service group to make its published ports reachable again"
                    );
                }
                process::exit_now(1)
            }
        }
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        let _ = self.0.signal(libc::SIGKILL);
        let _ = process::wait(Some(self.0.pid), WaitOptions::default());
    }
}

fn refused(child: &str, at: SocketAddr, own: u16, e: &io::Error) -> String {
    let advice = match e.kind() {
        io::ErrorKind::PermissionDenied => format!(
            "ports below 1024 require root; use a higher host port, such as `ports: {{ {}: {own} }}`",
            8000 + u32::from(at.port())
        ),
        io::ErrorKind::AddrInUse => {
            "the port is already in use; stop the program that uses it, or choose another host port".into()
        }
        _ => e.to_string(),
    };
    format!("cannot publish port {own} of service {child:?} on {at}: {advice}")
}

/// Enters the bridge's namespaces and closes the file descriptors inherited from the launcher, except the
/// listeners.
fn enter(bridge: &Place, ports: &Ports) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    process::set_process_group(0, 0)?;
    if let Some(user) = &bridge.user {
        namespace::setns(user.as_fd(), Namespaces::USER)?;
    }
    namespace::setns(bridge.net.as_fd(), Namespaces::NET)?;
    // Entering a user namespace clears the parent death signal.
    process::set_parent_death_signal(libc::SIGKILL)?;
    let keep: Vec<BorrowedFd<'_>> = ports.0.iter().map(|(listener, _)| listener.as_fd()).collect();
    descriptors::close_all_but(3, &keep)
}

/// The buffer and state for one direction of a relayed connection.
#[derive(Debug)]
struct Flow {
    bytes: Vec<u8>,
    /// Start of the range of `bytes` that has not been written yet.
    start: usize,
    end: usize,
    /// Whether the sender has closed its side of the connection.
    ended: bool,
    /// Whether the end of the stream was passed on to the receiver with `shutdown`.
    told: bool,
}

impl Flow {
    fn new() -> Flow {
        Flow {
            bytes: vec![0; BUFFER],
            start: 0,
            end: 0,
            ended: false,
            told: false,
        }
    }

    fn is_empty(&self) -> bool {
        self.start == self.end
    }

    fn wants_to_read(&self) -> bool {
        self.is_empty() && !self.ended
    }

    /// Copies as many bytes as possible without blocking.
    fn pump(&mut self, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        loop {
            if self.wants_to_read() {
                match from.read(&mut self.bytes) {
                    Ok(0) => self.ended = true,
                    Ok(n) => (self.start, self.end) = (0, n),
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                    Err(e) => return Err(e),
                }
            }
            if self.is_empty() {
                if !self.told {
                    self.told = true;
                    to.shutdown(Shutdown::Write)?;
                }
                return Ok(());
            }
            match to.write(self.bytes.get(self.start..self.end).unwrap_or_default()) {
                Ok(n) => self.start += n,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(e) => return Err(e),
            }
        }
    }
}

/// A client connection from the host, paired with the connection to the service.
#[derive(Debug)]
struct Pair {
    near: TcpStream,
    far: TcpStream,
    connected: bool,
    there: Flow,
    back: Flow,
    /// The interests registered with the poller. A socket without any interest is deregistered, or its
    /// hang-up would be reported forever.
    known: [Interest; 2],
}

impl Pair {
    fn new(near: TcpStream, to: SocketAddr) -> io::Result<Pair> {
        let far = connect::begin(to)?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        Ok(Pair {
            near,
            far,
            connected: false,
            there: Flow::new(),
            back: Flow::new(),
            known: [Interest::Nothing; 2],
        })
    }

    /// Relays data in both directions. Returns `false` once both directions are closed.
    fn step(&mut self) -> io::Result<bool> {
        if !self.connected {
            self.connected = connect::is_connected(&self.far)?;
        }
        if self.connected {
            self.there.pump(&self.near, &self.far)?;
            self.back.pump(&self.far, &self.near)?;
        }
        Ok(!(self.there.told && self.back.told))
    }

    fn interests(&self) -> [Interest; 2] {
        match self.connected {
            false => [Interest::Nothing, Interest::Write],
            true => [
                Interest::of(self.there.wants_to_read(), !self.back.is_empty()),
                Interest::of(self.back.wants_to_read(), !self.there.is_empty()),
            ],
        }
    }

    fn watch(&mut self, poller: &Poller, token: u64) -> io::Result<()> {
        let wanted = self.interests();
        let sockets = [&self.near, &self.far];
        for ((socket, now), known) in sockets.into_iter().zip(wanted).zip(&mut self.known) {
            match (*known, now) {
                (old, new) if old == new => {}
                (Interest::Nothing, new) => poller.add(socket, token, new)?,
                (_, Interest::Nothing) => poller.remove(socket)?,
                (_, new) => poller.change(socket, token, new)?,
            }
            *known = now;
        }
        Ok(())
    }
}

/// The event loop that relays all connections. A listener's token is its index in `ports`. Connections use
/// the tokens after that.
struct Relay {
    poller: Poller,
    ports: Ports,
    pairs: BTreeMap<u64, Pair>,
    next: u64,
    /// Whether the connection limit is reached, so that no new connections are accepted.
    full: bool,
}

impl Relay {
    fn new(ports: Ports) -> io::Result<Relay> {
        let poller = Poller::new()?;
        for (token, (listener, _)) in (0..).zip(&ports.0) {
            poller.add(listener, token, Interest::Read)?;
        }
        Ok(Relay {
            next: ports.0.len() as u64,
            poller,
            ports,
            pairs: BTreeMap::new(),
            full: false,
        })
    }

    fn run(mut self) -> io::Result<()> {
        let mut events = Events::new();
        loop {
            self.poller.wait(&mut events, None)?;
            for event in events.iter() {
                let listener = usize::try_from(event.token)
                    .ok()
                    .and_then(|n| self.ports.0.get(n));
                match listener.map(|(listener, to)| (stream::accept(listener), *to)) {
                    Some((Ok(near), to)) => self.begin(near, to),
                    // The client has already disconnected, or no file descriptor is available at the moment.
                    Some((Err(_), _)) => {}
                    None => self.step(event.token),
                }
            }
            self.make_room()?;
        }
    }

    /// Starts relaying a new connection. If the service is not listening, the client is disconnected
    /// immediately.
    fn begin(&mut self, near: TcpStream, to: SocketAddr) {
        let token = self.next;
        if let Ok(pair) = Pair::new(near, to) {
            self.next += 1;
            self.pairs.insert(token, pair);
            self.step(token);
        }
    }

    fn step(&mut self, token: u64) {
        let Some(pair) = self.pairs.get_mut(&token) else {
            return;
        };
        let lives = pair.step().unwrap_or(false) && pair.watch(&self.poller, token).is_ok();
        if !lives {
            self.pairs.remove(&token);
        }
    }

    /// Pauses the listeners when the connection limit is reached, and resumes them when there is capacity
    /// again.
    fn make_room(&mut self) -> io::Result<()> {
        let full = self.pairs.len() >= MOST;
        if full != self.full {
            self.full = full;
            let interest = Interest::of(!full, false);
            for (token, (listener, _)) in (0..).zip(&self.ports.0) {
                self.poller.change(listener, token, interest)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    /// Starts a relay in a thread. Returns the server that it forwards to and the relay's address.
    fn relayed() -> (TcpListener, SocketAddr) {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let fd = listen::tcp("127.0.0.1:0".parse().unwrap(), &OPTIONS).unwrap();
        let outside = TcpListener::from(fd);
        let at = outside.local_addr().unwrap();
        let to = server.local_addr().unwrap();
        thread::spawn(move || Relay::new(Ports(vec![(outside, to)])).unwrap().run());
        (server, at)
    }

    #[test]
    fn much_goes_both_ways_and_each_end_is_passed_on() {
        let (server, at) = relayed();
        let bytes: Vec<u8> = (0..3_000_000_u32).map(|n| n as u8).collect();
        let sent = bytes.clone();
        let client = thread::spawn(move || {
            let mut stream = TcpStream::connect(at).unwrap();
            stream.write_all(&sent).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            let mut back = Vec::new();
            stream.read_to_end(&mut back).unwrap();
            back
        });
        let (mut stream, _) = server.accept().unwrap();
        let mut there = Vec::new();
        stream.read_to_end(&mut there).unwrap();
        assert!(there == bytes);
        stream.write_all(&there).unwrap();
        drop(stream);
        assert!(client.join().unwrap() == bytes);
    }

    #[test]
    fn who_is_not_there_ends_the_connection() {
        let (server, at) = relayed();
        drop(server);
        let mut stream = TcpStream::connect(at).unwrap();
        assert!(matches!(stream.read(&mut [0]), Ok(0) | Err(_)));
    }

    #[test]
    fn what_cannot_be_had_says_what_to_do() {
        let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let refused = |port, kind: io::ErrorKind| refused("web", at(port), 80, &kind.into());
        let text = refused(80, io::ErrorKind::PermissionDenied);
        assert!(text.ends_with("`ports: { 8080: 80 }`"), "{text}");
        let text = refused(8080, io::ErrorKind::AddrInUse);
        assert!(
            text.contains("127.0.0.1:8080: the port is already in use"),
            "{text}"
        );
    }
}
