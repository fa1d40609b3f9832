//! The sockets of a server: connections on a poller that the program's loop waits with.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use super::connection::{Connection, Event, Wish};
use super::websocket::Message;
use super::{Limits, Response};
use crate::sys::poller::{self, Interest, Poller};
use crate::sys::{listen, listeners, monotonic, stream};

/// Connections taken in one turn; the others wait for the next.
const ACCEPT: usize = 64;
/// Bytes read from one connection in one turn.
const READ: usize = 64 << 10;
/// Pieces written to one connection in one turn, and bytes of a file in one piece.
const WRITES: usize = 8;
const FILE: u64 = 1 << 20;
/// Pause after which a machine without free descriptors is asked again, milliseconds.
const PAUSE: u64 = 100;
/// Only larger answers are refused when too much waits to be read.
const LARGE: usize = 256 << 10;
/// Where the number of a part of the program begins in a token, and that of a connection's life.
const PART: u32 = 56;
const LIFE: u32 = 16;

/// A connection of a client, for as long as it lives; never given to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(u64);

struct Slot {
    id: Id,
    stream: TcpStream,
    machine: Connection,
    interest: Interest,
}

/// See the [module](crate::http).
pub struct Server {
    poller: Poller,
    part: u64,
    limits: Limits,
    listeners: Vec<TcpListener>,
    slots: Vec<Option<Slot>>,
    /// Of each slot; beside them, since all are looked at in each turn.
    deadlines: Vec<u64>,
    free: Vec<usize>,
    lives: u64,
    events: VecDeque<(Id, Event)>,
    buffer: Vec<u8>,
    /// Listeners are not listened to until then.
    paused: Option<u64>,
    /// A proxy leaves it before the paths of its requests; may be empty.
    path: String,
}

impl Server {
    /// Without an address yet. `part`: a number from 1 on that no other server or client on this poller has.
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

    /// Takes requests for what is below a path, `/cantal`, as those without it, too.
    pub fn below(mut self, path: &str) -> Server {
        self.path = path.into();
        self
    }

    /// Its answers are large, and not urgent: see [`stream::carry_bulk`].
    #[cfg(feature = "verwalter")]
    pub fn carry_bulk(&self) -> io::Result<()> {
        self.listeners.iter().try_for_each(stream::carry_bulk)
    }

    /// Listens at one more address, and tells it: port 0 becomes a free one.
    ///
    /// Errors: EADDRINUSE, EACCES (ports below 1024), EADDRNOTAVAIL.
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
        // `::` means all addresses, as it does for packets. Where another program has the port for IPv4, IPv6 is left.
        if address.is_ipv6() && address.ip().is_unspecified() {
            let _ = self.listen(SocketAddr::from(([0, 0, 0, 0], address.port())));
        }
        Ok(address)
    }

    /// When [`Server::turn`] is to be called though nothing happened; `None`: never.
    pub fn deadline(&self) -> Option<u64> {
        // A request that an answer made room for does not wait for the poller.
        if !self.events.is_empty() {
            return Some(0);
        }
        let all = self.deadlines.iter().chain(&self.paused);
        all.min().copied().filter(|at| *at != u64::MAX)
    }

    /// Deals with what the poller told, and with the time. Then ask for [`Server::event`] until it has
    /// nothing.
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

    /// The next request, message or end of a connection.
    pub fn event(&mut self) -> Option<(Id, Event)> {
        loop {
            let (id, mut event) = self.events.pop_front()?;
            let Event::Request(request) = &mut event else {
                return Some((id, event));
            };
            let rest = Some(&self.path).filter(|path| !path.is_empty());
            match rest.and_then(|path| request.path.strip_prefix(path.as_str())) {
                // Without the slash the links of the page lead elsewhere.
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

    /// Answers a request, now or later. `false`: the client is gone, or has its answer.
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

    /// Goes on with messages instead of an answer; ask [`super::protect`] before. `protocol`: what the
    /// messages are, such as `graphql-ws`. `false`: it was no sound handshake, which has been answered, or
    /// the client is gone.
    pub fn upgrade(&mut self, id: Id, protocol: Option<&str>) -> bool {
        self.with(id, |machine, now| machine.upgrade(protocol, now))
    }

    /// Sends a message. `false`: the client is gone, or so far behind with reading that it is now.
    pub fn send(&mut self, id: Id, message: &Message) -> bool {
        self.with(id, |machine, _| machine.send(message))
    }

    /// True while the client of a WebSocket has not taken all that was sent.
    pub fn is_behind(&self, id: Id) -> bool {
        let slot = self.slots.get((id.0 & ((1 << LIFE) - 1)) as usize);
        matches!(slot, Some(Some(slot)) if slot.id == id && slot.machine.output().is_some())
    }

    /// Ends a WebSocket, with a code that says why (RFC 6455 §7.4).
    pub fn close(&mut self, id: Id, code: u16) {
        self.with(id, |machine, now| {
            machine.close(code, now);
            true
        });
    }

    /// True if the client is a program of this machine.
    pub fn is_local(&self, id: Id) -> bool {
        self.ends(id)
            .is_some_and(|(there, here)| there.ip().to_canonical().is_loopback() || there.ip() == here.ip())
    }

    /// The user whose program of this machine is the client. `None`: it is on another machine, or in another network
    /// namespace.
    pub fn user(&self, id: Id) -> Option<u32> {
        let (there, here) = self.ends(id).filter(|_| self.is_local(id))?;
        listeners::user(there, here)
    }

    /// The addresses of a connection: the client's and ours.
    fn ends(&self, id: Id) -> Option<(SocketAddr, SocketAddr)> {
        let index = (id.0 & ((1 << LIFE) - 1)) as usize;
        let slot = self.slots.get(index)?.as_ref().filter(|slot| slot.id == id)?;
        Some((slot.stream.peer_addr().ok()?, slot.stream.local_addr().ok()?))
    }

    /// Open connections.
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
                // The poller told of one; whether there are more it tells in the next turn.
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
                // That client has already given up.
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

    /// Closes the connection that has been idle for longest. `false`: all are at work.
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

    /// New clients wait: otherwise the poller would tell of them again and again.
    fn pause(&mut self, now: u64) {
        self.paused = Some(now + PAUSE);
        self.hear(Interest::Nothing);
    }

    fn hear(&self, interest: Interest) {
        for (index, listener) in self.listeners.iter().enumerate() {
            // It is in the set, so this cannot fail.
            let _ = self.poller.change(listener, self.part | index as u64, interest);
        }
    }

    fn ready(&mut self, index: usize, event: poller::Event, now: u64) {
        let Some(Some(slot)) = self.slots.get_mut(index) else {
            return;
        };
        // The slot may have a new owner since the poller told.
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
            // Nothing is read now, so this is not to be told again. Until it happens reading stays in the
            // set, since most answers come at once.
            _ if event.readable => slot.listen(&self.poller, false, slot.interest.writes()),
            _ => {}
        }
        self.settle(index, now);
    }

    /// Brings a connection as far as it gets without waiting.
    fn settle(&mut self, index: usize, now: u64) {
        let Some(Some(slot)) = self.slots.get_mut(index) else {
            return;
        };
        for turn in 1.. {
            while let Some(event) = slot.machine.next(now) {
                self.events.push_back((slot.id, event));
            }
            match slot.write(now) {
                // Others want their turn; the poller tells that there is room.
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
                // Fails only if the client is gone, which the poller tells.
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

    /// Writes the next piece as far as there is room; `false`: there is none, or nothing to write.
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

/// Not now, but perhaps later.
pub(super) fn is_nothing(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

/// True when the machine or the process has no descriptor or memory left for another connection.
fn lacks_resources(e: &io::Error) -> bool {
    matches!(
        e.raw_os_error(),
        Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM)
    )
}
