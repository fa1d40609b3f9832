//! The socket layer of the HTTP server. It registers its sockets with the poller of the program's event loop.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use super::connection::{Connection, Event, Wish};
use super::websocket::Message;
use super::{Limits, Response};
use crate::sys::poller::{self, Interest, Poller};
use crate::sys::{listen, listeners, monotonic, stream};

/// Maximum number of connections accepted per poll iteration. The rest wait for the next iteration.
const ACCEPT: usize = 64;
/// Maximum number of bytes read from one connection per poll iteration.
const READ: usize = 64 << 10;
/// Limits on the number of writes to one connection per poll iteration, and on the size of one sendfile(2)
/// call.
const WRITES: usize = 8;
const FILE: u64 = 1 << 20;
/// Delay before accepting connections again after reaching the connection limit or running out of file
/// descriptors.
const PAUSE: u64 = 100;
/// Only responses above this size are replaced with a 503 error when too much output is buffered.
const LARGE: usize = 256 << 10;
/// Bit positions of the component ID and of the connection's generation number within a poll token. The
/// lowest bits hold the slot index.
const PART: u32 = 56;
const LIFE: u32 = 16;

/// Identifies a client connection of an `HttpServer`. IDs are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(u64);

struct Slot {
    id: Id,
    stream: TcpStream,
    machine: Connection,
    interest: Interest,
}

/// A non-blocking HTTP and WebSocket server that is driven by a poller. See [`crate::http`] for usage.
pub struct Server {
    poller: Poller,
    part: u64,
    limits: Limits,
    listeners: Vec<TcpListener>,
    slots: Vec<Option<Slot>>,
    /// The deadline of each slot. Deadlines are stored apart from the slots because every poll iteration
    /// scans all of them.
    deadlines: Vec<u64>,
    free: Vec<usize>,
    lives: u64,
    events: VecDeque<(Id, Event)>,
    buffer: Vec<u8>,
    /// The time until which no new connections are accepted.
    paused: Option<u64>,
    /// The path prefix that a reverse proxy leaves on its requests. May be empty.
    path: String,
}

impl Server {
    /// Creates a server without listeners. `component_id` must be at least 1 and unique among the servers and
    /// clients on `poller`.
    pub fn new(poller: &Poller, part: u8, limits: Limits) -> Server {
        let limits = Limits {
            connections: limits.connections.clamp(1, 1 << LIFE),
            ..limits
        };
        Server {
            poller: poller.clone(),
            part: u64::from(part) << PART,
            limits,
            listeners: Vec::new(),
            slots: Vec::new(),
            deadlines: Vec::new(),
            free: Vec::new(),
            lives: 0,
            events: VecDeque::new(),
            buffer: vec![0; READ],
            paused: None,
            path: String::new(),
        }
    }

    /// Also serves all routes under the prefix `path`, such as `/cantal`. The prefix is removed from request
    /// paths.
    pub fn below(mut self, path: &str) -> Server {
        self.path = path.into();
        self
    }

    /// Marks the server's traffic as low-priority bulk data. See [`stream::carry_bulk`].
    #[cfg(feature = "verwalter")]
    pub fn carry_bulk(&self) -> io::Result<()> {
        self.listeners.iter().try_for_each(stream::carry_bulk)
    }

    /// Adds a listener and returns its bound address. Port 0 selects a free port.
    ///
    /// Fails with `EADDRINUSE`, `EACCES` (for ports below 1024) or `EADDRNOTAVAIL`.
    pub fn listen(&mut self, address: SocketAddr) -> io::Result<SocketAddr> {
        let options = listen::Options {
            reuse_addr: true,
            reuse_port: false,
            non_block: true,
            dual_stack: false,
            backlog: 1024,
        };
        let listener = TcpListener::from(listen::tcp(address, &options)?);
        stream::send_at_once(&listener)?;
        let address = listener.local_addr()?;
        let token = self.part | self.listeners.len() as u64;
        self.poller.add(&listener, token, Interest::Read)?;
        self.listeners.push(listener);
        // Treat `::` as all addresses, including IPv4, as the UDP sockets do. If another program has the IPv4
        // port, listen on IPv6 only.
        if address.is_ipv6() && address.ip().is_unspecified() {
            let _ = self.listen(SocketAddr::from(([0, 0, 0, 0], address.port())));
        }
        Ok(address)
    }

    /// Returns the time at which `process_events` must be called even without I/O events, or `None` if there
    /// is no deadline.
    pub fn deadline(&self) -> Option<u64> {
        // Sending a response can release a pipelined request. The poller must not block while such an event
        // is queued.
        if !self.events.is_empty() {
            return Some(0);
        }
        let all = self.deadlines.iter().chain(&self.paused);
        all.min().copied().filter(|at| *at != u64::MAX)
    }

    /// Handles the poller's events and any expired timeouts. Afterwards, call `next_event` until it returns
    /// `None`.
    pub fn turn(&mut self, events: &poller::Events) {
        let now = monotonic::millis();
        let part = self.part;
        for event in events.iter().filter(|e| e.token >> PART == part >> PART) {
            let index = (event.token & ((1 << LIFE) - 1)) as usize;
            match event.token ^ self.part {
                listener if listener < 1 << LIFE => self.accept(index, now),
                _ => self.ready(index, event, now),
            }
        }
        if self.paused.is_some_and(|until| until <= now) {
            self.paused = None;
            self.hear(Interest::Read);
        }
        for index in 0..self.deadlines.len() {
            if self.deadlines.get(index).is_some_and(|at| *at <= now) {
                if let Some(Some(slot)) = self.slots.get_mut(index) {
                    slot.machine.expire(now);
                }
                self.settle(index, now);
            }
        }
    }

    /// Returns the next request, WebSocket message or disconnect.
    pub fn event(&mut self) -> Option<(Id, Event)> {
        loop {
            let (id, mut event) = self.events.pop_front()?;
            let Event::Request(request) = &mut event else {
                return Some((id, event));
            };
            let rest = Some(&self.path).filter(|path| !path.is_empty());
            match rest.and_then(|path| request.path.strip_prefix(path.as_str())) {
                // Redirect to the path with a trailing slash. Without it, the page's relative links resolve
                // incorrectly.
                Some("") => {
                    let to = format!("{}/", self.path);
                    self.answer(id, Response::redirect(&to));
                }
                Some(rest) if rest.starts_with('/') => {
                    request.path = rest.into();
                    return Some((id, event));
                }
                _ => return Some((id, event)),
            }
        }
    }

    /// Sends the response to the pending request on connection `id`. Returns `false` if the client has
    /// disconnected or was already sent a response.
    pub fn answer(&mut self, id: Id, mut response: Response) -> bool {
        let size = response.body().len();
        if size > LARGE {
            let waiting: usize = self.slots.iter().flatten().map(|s| s.machine.waiting()).sum();
            if waiting > 0 && waiting + size > self.limits.waiting {
                response = Response::error(
                    503,
                    "the server is busy sending large responses to other clients; try again",
                );
            }
        }
        self.with(id, |machine, now| machine.answer(response, now))
    }

    /// Upgrades the connection to a WebSocket with the subprotocol `protocol`, such as `graphql-ws`. The
    /// caller must first check the request with [`super::protect`].
    ///
    /// Returns `false` if the client has disconnected or the handshake is invalid. An invalid handshake gets
    /// a 400 response.
    pub fn upgrade(&mut self, id: Id, protocol: Option<&str>) -> bool {
        self.with(id, |machine, now| machine.upgrade(protocol, now))
    }

    /// Sends a WebSocket message. Returns `false` if the client has disconnected, or is disconnected by this
    /// call for reading too slowly.
    pub fn send(&mut self, id: Id, message: &Message) -> bool {
        self.with(id, |machine, _| machine.send(message))
    }

    /// Returns whether output for the WebSocket client `id` is still waiting to be written.
    pub fn is_behind(&self, id: Id) -> bool {
        let slot = self.slots.get((id.0 & ((1 << LIFE) - 1)) as usize);
        matches!(slot, Some(Some(slot)) if slot.id == id && slot.machine.output().is_some())
    }

    /// Closes a WebSocket with the close code `code` (RFC 6455 §7.4).
    pub fn close(&mut self, id: Id, code: u16) {
        self.with(id, |machine, now| {
            machine.close(code, now);
            true
        });
    }

    /// Returns whether the client runs on this host.
    pub fn is_local(&self, id: Id) -> bool {
        self.ends(id)
            .is_some_and(|(there, here)| there.ip().to_canonical().is_loopback() || there.ip() == here.ip())
    }

    /// Returns the UID of the local process that is the client, or `None` if the client is on another host or
    /// in another network namespace.
    pub fn user(&self, id: Id) -> Option<u32> {
        let (there, here) = self.ends(id).filter(|_| self.is_local(id))?;
        listeners::user(there, here)
    }

    /// Returns the peer address and the local address of a connection.
    fn ends(&self, id: Id) -> Option<(SocketAddr, SocketAddr)> {
        let index = (id.0 & ((1 << LIFE) - 1)) as usize;
        let slot = self.slots.get(index)?.as_ref().filter(|slot| slot.id == id)?;
        Some((slot.stream.peer_addr().ok()?, slot.stream.local_addr().ok()?))
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    fn with(&mut self, id: Id, act: impl FnOnce(&mut Connection, u64) -> bool) -> bool {
        let index = (id.0 & ((1 << LIFE) - 1)) as usize;
        let now = monotonic::millis();
        let Some(Some(slot)) = self
            .slots
            .get_mut(index)
            .filter(|s| matches!(s, Some(s) if s.id == id))
        else {
            return false;
        };
        let done = act(&mut slot.machine, now);
        self.settle(index, now);
        done
    }

    fn accept(&mut self, index: usize, now: u64) {
        for taken in 0..ACCEPT {
            if self.connections() >= self.limits.connections {
                // The poller only guarantees one pending connection. It reports any others in the next
                // iteration.
                if taken > 0 {
                    return;
                }
                if !self.make_room(now) {
                    return self.pause(now);
                }
            }
            let Some(listener) = self.listeners.get(index) else {
                return;
            };
            match stream::accept(listener) {
                Ok(stream) => self.add(stream, now),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
                Err(e) if lacks_resources(&e) => {
                    if !self.make_room(now) {
                        return self.pause(now);
                    }
                }
                // The client disconnected before its connection was accepted.
                Err(_) => {}
            }
        }
    }

    fn add(&mut self, stream: TcpStream, now: u64) {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.deadlines.push(u64::MAX);
            self.slots.len() - 1
        });
        self.lives += 1;
        let life = self.lives << LIFE & ((1 << PART) - 1);
        let id = Id(self.part | life | index as u64);
        let machine = Connection::new(self.limits, now).dated(crate::sys::calendar::now);
        let added = self.poller.add(&stream, id.0, Interest::Read).is_ok();
        if let (Some(slot), true) = (self.slots.get_mut(index), added) {
            *slot = Some(Slot {
                id,
                stream,
                machine,
                interest: Interest::Read,
            });
            self.deadlines[index] = now + self.limits.head_time;
        } else {
            self.free.push(index);
        }
    }

    /// Closes the connection that has been idle the longest. Returns `false` if no connection is idle.
    fn make_room(&mut self, now: u64) -> bool {
        let since = |slot: &Option<Slot>| slot.as_ref().and_then(|slot| slot.machine.idle_since());
        let slots = self.slots.iter().enumerate();
        let idle = slots.filter_map(|(index, slot)| Some((since(slot)?, index)));
        let Some((_, index)) = idle.min() else {
            return false;
        };
        if let Some(Some(slot)) = self.slots.get_mut(index) {
            slot.machine.hang_up();
        }
        self.settle(index, now);
        true
    }

    /// Stops accepting connections for a short time. Otherwise the poller would keep reporting the pending
    /// connections in a busy loop.
    fn pause(&mut self, now: u64) {
        self.paused = Some(now + PAUSE);
        self.hear(Interest::Nothing);
    }

    fn hear(&self, interest: Interest) {
        for (index, listener) in self.listeners.iter().enumerate() {
            // This cannot fail, because the listener is already registered with the poller.
            let _ = self.poller.change(listener, self.part | index as u64, interest);
        }
    }

    fn ready(&mut self, index: usize, event: poller::Event, now: u64) {
        let Some(Some(slot)) = self.slots.get_mut(index) else {
            return;
        };
        // The slot may have been reused for another connection since the event was reported.
        if slot.id.0 != event.token {
            return;
        }
        match slot.machine.wish() {
            Wish::Read | Wish::Both | Wish::Linger if event.readable => {
                match slot.stream.read(&mut self.buffer) {
                    Ok(0) => slot.machine.hang_up(),
                    Ok(count) => {
                        let bytes = self.buffer.get(..count).unwrap_or_default();
                        slot.machine.receive(bytes, now);
                    }
                    Err(e) if is_nothing(&e) => {}
                    Err(_) => slot.machine.hang_up(),
                }
            }
            _ if event.hung_up => slot.machine.hang_up(),
            // The connection does not want input in this state, so drop the read interest to avoid repeated
            // wakeups. This is done lazily because most responses are sent immediately.
            _ if event.readable => slot.listen(&self.poller, false, slot.interest.writes()),
            _ => {}
        }
        self.settle(index, now);
    }

    /// Performs all work on a connection that is possible without blocking, then updates its poll interest
    /// and deadline.
    fn settle(&mut self, index: usize, now: u64) {
        let Some(Some(slot)) = self.slots.get_mut(index) else {
            return;
        };
        for turn in 1.. {
            while let Some(event) = slot.machine.next(now) {
                self.events.push_back((slot.id, event));
            }
            match slot.write(now) {
                // Limit the writes so that other connections are not starved. The poller reports when the
                // socket is writable again.
                Ok(true) if turn < WRITES || slot.machine.output().is_none() => {}
                Ok(_) => break,
                Err(_) => slot.machine.hang_up(),
            }
        }
        let reads = slot.interest.reads();
        match slot.machine.wish() {
            Wish::Read => slot.listen(&self.poller, true, false),
            Wish::Both => slot.listen(&self.poller, true, true),
            Wish::Write => slot.listen(&self.poller, reads, true),
            Wish::Wait => slot.listen(&self.poller, reads, false),
            Wish::Linger => {
                // This fails only if the client has disconnected, which the poller reports.
                let _ = slot.stream.shutdown(std::net::Shutdown::Write);
                slot.listen(&self.poller, true, false);
            }
            Wish::Close => {
                self.slots[index] = None;
                self.deadlines[index] = u64::MAX;
                self.free.push(index);
                return;
            }
        }
        self.deadlines[index] = slot.machine.deadline();
    }
}

impl Slot {
    fn listen(&mut self, poller: &Poller, read: bool, write: bool) {
        let interest = Interest::of(read, write);
        if interest != self.interest && poller.change(&self.stream, self.id.0, interest).is_ok() {
            self.interest = interest;
        }
    }

    /// Writes as much of the next output segment as the socket accepts. Returns `false` if the write would
    /// block or there is no output.
    fn write(&mut self, now: u64) -> io::Result<bool> {
        let Some(piece) = self.machine.output() else {
            return Ok(false);
        };
        let written = match (piece.bytes(), piece.file()) {
            (_, Some((file, from, count))) => stream::send_file(&self.stream, file, from, count.min(FILE))
                .and_then(|sent| match sent {
                    0 => Err(io::ErrorKind::UnexpectedEof.into()),
                    sent => Ok(sent),
                }),
            (bytes, None) => self
                .stream
                .write(bytes.unwrap_or_default())
                .map(|sent| sent as u64),
        };
        match written {
            Ok(sent) => self.machine.sent(sent, now),
            Err(e) if is_nothing(&e) => return Ok(false),
            Err(e) => return Err(e),
        }
        Ok(true)
    }
}

/// Returns whether the operation that failed with `e` should be retried later.
pub(super) fn is_nothing(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

/// Returns whether the host or process has run out of file descriptors or memory for a new connection.
fn lacks_resources(e: &io::Error) -> bool {
    matches!(
        e.raw_os_error(),
        Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM)
    )
}
