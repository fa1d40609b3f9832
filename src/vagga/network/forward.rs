//! Ports of children on this machine: a process of ours listens at 127.0.0.1 and passes the bytes on to the
//! network of the children. No right is needed for that, but for ports below 1024.
//!
//! A socket belongs to the network in which it was made: those that listen are made before the process enters
//! the network of the bridge, those that lead to the children after it. The process sleeps until something
//! happens, and dies with vagga.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};

use crate::sys::poller::{Events, Interest, Poller};
use crate::sys::process::{self, Child, Fork, Namespaces, WaitOptions};
use crate::sys::{connect, descriptors, listen, namespace, stream};

use super::place::Place;
use super::topology::Topology;

/// Connections at the same time; further ones wait in the kernel.
const MOST: usize = 500;
/// Bytes on their way in one direction.
const BUFFER: usize = 64 * 1024;
const OPTIONS: listen::Options = listen::Options {
    reuse_addr: true,
    reuse_port: false,
    non_block: true,
    dual_stack: false,
    backlog: 128,
};

/// Sockets that listen, and where each leads.
#[derive(Debug, Default)]
pub struct Ports(Vec<(TcpListener, SocketAddr)>);

/// The process that passes on; it ends when this is dropped.
#[derive(Debug)]
pub struct Forwarder(Child);

impl Ports {
    /// Listens for all children of a group. A port that cannot be had is told of: the others are of use
    /// without it.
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

    /// Starts to pass on; `None` when there is nothing to listen for.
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

/// Leaves everything that the launcher has open, and goes to the bridge.
fn enter(bridge: &Place, ports: &Ports) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    process::set_process_group(0, 0)?;
    if let Some(user) = &bridge.user {
        namespace::setns(user.as_fd(), Namespaces::USER)?;
    }
    namespace::setns(bridge.net.as_fd(), Namespaces::NET)?;
    // Entering a user namespace has cleared it.
    process::set_parent_death_signal(libc::SIGKILL)?;
    let keep: Vec<BorrowedFd<'_>> = ports.0.iter().map(|(listener, _)| listener.as_fd()).collect();
    descriptors::close_all_but(3, &keep)
}

/// One direction of a connection.
#[derive(Debug)]
struct Flow {
    bytes: Vec<u8>,
    /// What is left of them.
    start: usize,
    end: usize,
    /// The sender has ended.
    ended: bool,
    /// So has the receiver been told.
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

    /// Moves what can be moved without waiting.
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

/// A connection from outside and its other half to the child.
#[derive(Debug)]
struct Pair {
    near: TcpStream,
    far: TcpStream,
    connected: bool,
    there: Flow,
    back: Flow,
    /// What the poller knows; a descriptor without interest is not in it, or its end would be told for ever.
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

    /// Gets on; `false` when both directions have ended.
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

/// All connections. Tokens of listeners are their places, those of pairs come after them.
struct Relay {
    poller: Poller,
    ports: Ports,
    pairs: BTreeMap<u64, Pair>,
    next: u64,
    /// No further connection is taken for now.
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
                    // Nobody there any more, or no descriptor for now.
                    Some((Err(_), _)) => {}
                    None => self.step(event.token),
                }
            }
            self.make_room()?;
        }
    }

    /// A child that does not listen ends the connection at once.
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

    /// Listens only while there is room for more.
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

    /// A relay in a thread, to a server of the test.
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
