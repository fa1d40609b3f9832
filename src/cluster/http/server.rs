//! The socket layer of the HTTP server. It registers its sockets with the poller of the program's event loop.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use sys::poller::{self, EpollInterest, EpollPoller};
use sys::time::MonotonicTime;
use sys::{listen, stream};

use super::connection::{HttpConnectionIoInterest, HttpServerConnection, HttpServerEvent};
use super::websocket::WebSocketMessage;
use super::{HttpLimits, HttpResponse};

/// Maximum number of connections accepted per poll iteration. The rest wait for the next iteration.
const MAX_ACCEPTS_PER_POLL: usize = 64;
/// Maximum number of bytes read from one connection per poll iteration.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// Maximum number of writes to one connection per poll iteration.
const MAX_WRITES_PER_POLL: usize = 8;
const MAX_SENDFILE_BYTES: u64 = 1 << 20;
/// Delay before accepting connections again after reaching the connection limit or running out of file
/// descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Size above which a response counts as large. While the server has too much unsent output in its buffers,
/// it replaces large responses with a 503 error but still sends smaller responses.
const LARGE_RESPONSE_BYTES: usize = 256 << 10;
/// Bit position of the component ID within a poller (epoll) token. The component ID identifies the HTTP
/// server or client that an event belongs to. The lowest bits of the token hold the connection's index in the
/// connection table. The bits in between hold a generation number, which distinguishes successive connections
/// at the same index.
const TOKEN_COMPONENT_SHIFT: u32 = 56;
const TOKEN_GENERATION_SHIFT: u32 = 16;

type ResponseObserver = Box<dyn FnOnce(&HttpResponse) + Send>;

/// Identifies a client connection of an `HttpServer`. IDs are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HttpConnectionId(u64);

struct AcceptedHttpSocket {
    id: HttpConnectionId,
    stream: TcpStream,
    connection: HttpServerConnection,
    interest: EpollInterest,
    observer: Option<ResponseObserver>,
}

/// A non-blocking HTTP and WebSocket server that is driven by a poller. See [`crate::http`] for usage.
pub struct HttpServer {
    poller: EpollPoller,
    token_prefix: u64,
    limits: HttpLimits,
    listeners: Vec<TcpListener>,
    slots: Vec<Option<AcceptedHttpSocket>>,
    /// The deadline of the connection in each slot. Deadlines are stored separately from the slots, because
    /// every poll iteration scans all deadlines.
    deadlines: Vec<MonotonicTime>,
    free_slots: Vec<usize>,
    generation: u64,
    events: VecDeque<(HttpConnectionId, HttpServerEvent)>,
    buffer: Vec<u8>,
    /// The time until which no new connections are accepted.
    accept_paused_until: Option<MonotonicTime>,
    /// The path prefix, such as `/cantal`, that a reverse proxy does not strip from the requests it forwards.
    /// May be empty.
    path_prefix: String,
}

impl HttpServer {
    /// Creates a server without listening sockets. `component_id` identifies this server's events on
    /// `poller`. It must be at least 1, and unique among the HTTP servers and clients that share `poller`.
    pub fn new(poller: &EpollPoller, component_id: u8, limits: HttpLimits) -> HttpServer {
        let limits = HttpLimits {
            max_connections: limits.max_connections.clamp(1, 1 << TOKEN_GENERATION_SHIFT),
            ..limits
        };
        HttpServer {
            poller: poller.clone(),
            token_prefix: u64::from(component_id) << TOKEN_COMPONENT_SHIFT,
            limits,
            listeners: Vec::new(),
            slots: Vec::new(),
            deadlines: Vec::new(),
            free_slots: Vec::new(),
            generation: 0,
            events: VecDeque::new(),
            buffer: vec![0; READ_BUFFER_BYTES],
            accept_paused_until: None,
            path_prefix: String::new(),
        }
    }

    /// Also serves all routes under the prefix `path`, such as `/cantal`. The prefix is removed from request
    /// paths.
    pub fn with_path_prefix(mut self, path: &str) -> HttpServer {
        self.path_prefix = path.into();
        self
    }

    /// Marks the server's traffic as low-priority bulk data. See [`stream::configure_bulk_transfer`].
    pub fn mark_as_bulk_traffic(&self) -> io::Result<()> {
        self.listeners
            .iter()
            .try_for_each(stream::configure_bulk_transfer)
    }

    /// Adds a listener and returns its bound address. Port 0 selects a free port.
    ///
    /// Fails with `EADDRINUSE`, `EACCES` (for ports below 1024) or `EADDRNOTAVAIL`.
    pub fn listen(&mut self, address: SocketAddr) -> io::Result<SocketAddr> {
        let options = listen::TcpListenOptions {
            reuse_addr: true,
            reuse_port: false,
            non_block: true,
            dual_stack: false,
            backlog: 1024,
        };
        let listener = TcpListener::from(listen::tcp(address, &options)?);
        stream::set_nodelay(&listener)?;
        let address = listener.local_addr()?;
        let token = self.token_prefix | self.listeners.len() as u64;
        self.poller.add(&listener, token, EpollInterest::Read)?;
        self.listeners.push(listener);
        // Treat `::` as all addresses, including IPv4, as the daemons' UDP sockets do. If another program
        // already uses the port on IPv4, listen on IPv6 only.
        if address.is_ipv6() && address.ip().is_unspecified() {
            let _ = self.listen(SocketAddr::from(([0, 0, 0, 0], address.port())));
        }
        Ok(address)
    }

    /// Returns the time at which `process_events` must be called even without I/O events, or `None` if there
    /// is no deadline.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        // Sending a response can make the next pipelined request available as an event. The poller must not
        // block while such an event is queued.
        if !self.events.is_empty() {
            return Some(MonotonicTime::ZERO);
        }
        let deadlines = self.deadlines.iter().chain(&self.accept_paused_until);
        deadlines.min().copied().filter(|at| *at != MonotonicTime::MAX)
    }

    /// Handles the poller's events and any expired timeouts. Afterwards, call `next_event` until it returns
    /// `None`.
    pub fn process_events(&mut self, events: &poller::EpollEventBuffer) {
        let now = MonotonicTime::now();
        let token_prefix = self.token_prefix;
        for event in events
            .iter()
            .filter(|e| e.token >> TOKEN_COMPONENT_SHIFT == token_prefix >> TOKEN_COMPONENT_SHIFT)
        {
            let index = (event.token & ((1 << TOKEN_GENERATION_SHIFT) - 1)) as usize;
            match event.token ^ self.token_prefix {
                listener if listener < 1 << TOKEN_GENERATION_SHIFT => self.accept(index, now),
                _ => self.handle_io_event(index, event, now),
            }
        }
        if self.accept_paused_until.is_some_and(|until| until <= now) {
            self.accept_paused_until = None;
            self.set_listener_interest(EpollInterest::Read);
        }
        for index in 0..self.deadlines.len() {
            if self.deadlines.get(index).is_some_and(|at| *at <= now) {
                if let Some(Some(slot)) = self.slots.get_mut(index) {
                    slot.connection.handle_timeout(now);
                }
                self.drive_connection(index, now);
            }
        }
    }

    /// Returns the next request, WebSocket message or disconnect.
    pub fn next_event(&mut self) -> Option<(HttpConnectionId, HttpServerEvent)> {
        loop {
            let (id, mut event) = self.events.pop_front()?;
            let HttpServerEvent::Request(request) = &mut event else {
                return Some((id, event));
            };
            let rest = Some(&self.path_prefix).filter(|path| !path.is_empty());
            match rest.and_then(|path| request.path.strip_prefix(path.as_str())) {
                // The request path is exactly the server's path prefix. Redirect to the same path with a
                // trailing slash, because the page's relative links would otherwise resolve incorrectly.
                Some("") => {
                    let to = format!("{}/", self.path_prefix);
                    self.respond(id, HttpResponse::redirect(&to));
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
    pub fn respond(&mut self, id: HttpConnectionId, mut response: HttpResponse) -> bool {
        let size = response.body().len();
        if size > LARGE_RESPONSE_BYTES {
            let buffered: usize = self
                .slots
                .iter()
                .flatten()
                .map(|s| s.connection.output_memory_bytes())
                .sum();
            if buffered > 0 && buffered + size > self.limits.max_buffered_response_bytes {
                response = HttpResponse::error(
                    503,
                    "the server is busy sending large responses to other clients; try again",
                );
            }
        }
        if let Some(observer) = self.slot_mut(id).and_then(|slot| slot.observer.take()) {
            observer(&response);
        }
        self.with_connection(id, |connection, now| connection.respond(response, now))
    }

    /// Calls `observer` with the response to the pending request, or drops it if the client disconnects first.
    pub fn observe_response(&mut self, id: HttpConnectionId, observer: ResponseObserver) {
        if let Some(slot) = self.slot_mut(id) {
            slot.observer = Some(observer);
        }
    }

    fn slot_mut(&mut self, id: HttpConnectionId) -> Option<&mut AcceptedHttpSocket> {
        let index = (id.0 & ((1 << TOKEN_GENERATION_SHIFT) - 1)) as usize;
        self.slots.get_mut(index)?.as_mut().filter(|slot| slot.id == id)
    }

    /// Upgrades the connection to a WebSocket with the subprotocol `protocol`, such as `graphql-ws`. The
    /// caller must first check the request with [`super::protect()`].
    ///
    /// Returns `false` if the client has disconnected or the handshake is invalid. An invalid handshake gets
    /// a 400 response.
    pub fn upgrade(&mut self, id: HttpConnectionId, protocol: Option<&str>) -> bool {
        self.with_connection(id, |connection, now| connection.upgrade(protocol, now))
    }

    /// Sends a WebSocket message. Returns `false` if the client has disconnected, or is disconnected by this
    /// call for reading too slowly.
    pub fn send(&mut self, id: HttpConnectionId, message: &WebSocketMessage) -> bool {
        self.with_connection(id, |connection, _| connection.send(message))
    }

    /// Returns whether output for the WebSocket client `id` is still waiting to be written.
    pub fn has_pending_output(&self, id: HttpConnectionId) -> bool {
        let slot = self
            .slots
            .get((id.0 & ((1 << TOKEN_GENERATION_SHIFT) - 1)) as usize);
        matches!(slot, Some(Some(slot)) if slot.id == id && slot.connection.output().is_some())
    }

    /// Closes a WebSocket with the close code `code` (RFC 6455 §7.4).
    pub fn close(&mut self, id: HttpConnectionId, code: u16) {
        self.with_connection(id, |connection, now| {
            connection.close(code, now);
            true
        });
    }

    /// Returns the peer address and the local address of a connection.
    pub fn socket_addresses(&self, id: HttpConnectionId) -> Option<(SocketAddr, SocketAddr)> {
        let index = (id.0 & ((1 << TOKEN_GENERATION_SHIFT) - 1)) as usize;
        let slot = self.slots.get(index)?.as_ref().filter(|slot| slot.id == id)?;
        Some((slot.stream.peer_addr().ok()?, slot.stream.local_addr().ok()?))
    }

    /// Returns the number of open connections.
    pub fn connection_count(&self) -> usize {
        self.slots.len() - self.free_slots.len()
    }

    fn with_connection(
        &mut self,
        id: HttpConnectionId,
        action: impl FnOnce(&mut HttpServerConnection, MonotonicTime) -> bool,
    ) -> bool {
        let index = (id.0 & ((1 << TOKEN_GENERATION_SHIFT) - 1)) as usize;
        let now = MonotonicTime::now();
        let Some(Some(slot)) = self
            .slots
            .get_mut(index)
            .filter(|s| matches!(s, Some(s) if s.id == id))
        else {
            return false;
        };
        let result = action(&mut slot.connection, now);
        self.drive_connection(index, now);
        result
    }

    fn accept(&mut self, index: usize, now: MonotonicTime) {
        for accepted in 0..MAX_ACCEPTS_PER_POLL {
            if self.connection_count() >= self.limits.max_connections {
                // The connection limit is reached, so accepting another connection requires closing an idle
                // one. Do that only for the first accept of this iteration, because the poller's event
                // guarantees only one waiting client. The poller reports any further waiting clients in the
                // next iteration.
                if accepted > 0 {
                    return;
                }
                if !self.evict_idle_connection(now) {
                    return self.pause_accepting(now);
                }
            }
            let Some(listener) = self.listeners.get(index) else {
                return;
            };
            match stream::accept(listener) {
                Ok(stream) => self.add_connection(stream, now),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
                Err(e) if lacks_resources(&e) => {
                    if !self.evict_idle_connection(now) {
                        return self.pause_accepting(now);
                    }
                }
                // The client disconnected before its connection was accepted.
                Err(_) => {}
            }
        }
    }

    fn add_connection(&mut self, stream: TcpStream, now: MonotonicTime) {
        let index = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.deadlines.push(MonotonicTime::MAX);
            self.slots.len() - 1
        });
        self.generation += 1;
        let generation_bits = self.generation << TOKEN_GENERATION_SHIFT & ((1 << TOKEN_COMPONENT_SHIFT) - 1);
        let id = HttpConnectionId(self.token_prefix | generation_bits | index as u64);
        let connection = HttpServerConnection::new(self.limits, now).with_date_header(sys::calendar::now);
        let added = self.poller.add(&stream, id.0, EpollInterest::Read).is_ok();
        if let (Some(slot), true) = (self.slots.get_mut(index), added) {
            *slot = Some(AcceptedHttpSocket {
                id,
                stream,
                connection,
                interest: EpollInterest::Read,
                observer: None,
            });
            self.deadlines[index] = now + self.limits.head_timeout;
        } else {
            self.free_slots.push(index);
        }
    }

    /// Closes the connection that has been idle the longest. Returns `false` if no connection is idle.
    fn evict_idle_connection(&mut self, now: MonotonicTime) -> bool {
        let since =
            |slot: &Option<AcceptedHttpSocket>| slot.as_ref().and_then(|slot| slot.connection.idle_since());
        let slots = self.slots.iter().enumerate();
        let idle = slots.filter_map(|(index, slot)| Some((since(slot)?, index)));
        let Some((_, index)) = idle.min() else {
            return false;
        };
        if let Some(Some(slot)) = self.slots.get_mut(index) {
            slot.connection.abort();
        }
        self.drive_connection(index, now);
        true
    }

    /// Stops accepting connections for a short time. Otherwise the poller would keep reporting the pending
    /// connections in a busy loop.
    fn pause_accepting(&mut self, now: MonotonicTime) {
        self.accept_paused_until = Some(now + ACCEPT_BACKOFF);
        self.set_listener_interest(EpollInterest::Nothing);
    }

    fn set_listener_interest(&self, interest: EpollInterest) {
        for (index, listener) in self.listeners.iter().enumerate() {
            // This cannot fail, because the listener is already registered with the poller.
            let _ = self
                .poller
                .modify(listener, self.token_prefix | index as u64, interest);
        }
    }

    fn handle_io_event(&mut self, index: usize, event: poller::EpollReadinessEvent, now: MonotonicTime) {
        let Some(Some(slot)) = self.slots.get_mut(index) else {
            return;
        };
        // The connection may have been closed since the event was reported, and its entry in the connection
        // table reused for another connection.
        if slot.id.0 != event.token {
            return;
        }
        match slot.connection.interest() {
            HttpConnectionIoInterest::Read
            | HttpConnectionIoInterest::Both
            | HttpConnectionIoInterest::Linger
                if event.readable =>
            {
                match slot.stream.read(&mut self.buffer) {
                    Ok(0) => slot.connection.abort(),
                    Ok(count) => {
                        let bytes = self.buffer.get(..count).unwrap_or_default();
                        slot.connection.receive(bytes, now);
                    }
                    Err(e) if is_retryable(&e) => {}
                    Err(_) => slot.connection.abort(),
                }
            }
            _ if event.hung_up => slot.connection.abort(),
            // The client sent input although the connection is not reading in its current state. Stop polling
            // the socket for reads, to avoid repeated wakeups. This is done only when input actually arrives,
            // because most responses are sent before that, which saves the system call.
            _ if event.readable => slot.set_interest(&self.poller, false, slot.interest.includes_write()),
            _ => {}
        }
        self.drive_connection(index, now);
    }

    /// Performs all work on a connection that is possible without blocking, then updates its poll interest
    /// and deadline.
    fn drive_connection(&mut self, index: usize, now: MonotonicTime) {
        let Some(Some(slot)) = self.slots.get_mut(index) else {
            return;
        };
        for iteration in 1.. {
            while let Some(event) = slot.connection.next_event(now) {
                self.events.push_back((slot.id, event));
            }
            match slot.write(now) {
                // Limit the writes so that other connections are not starved. The poller reports when the
                // socket is writable again.
                Ok(true) if iteration < MAX_WRITES_PER_POLL || slot.connection.output().is_none() => {}
                Ok(_) => break,
                Err(_) => slot.connection.abort(),
            }
        }
        let reads = slot.interest.includes_read();
        match slot.connection.interest() {
            HttpConnectionIoInterest::Read => slot.set_interest(&self.poller, true, false),
            HttpConnectionIoInterest::Both => slot.set_interest(&self.poller, true, true),
            HttpConnectionIoInterest::Write => slot.set_interest(&self.poller, reads, true),
            HttpConnectionIoInterest::Wait => slot.set_interest(&self.poller, reads, false),
            HttpConnectionIoInterest::Linger => {
                // This fails only if the client has disconnected, which the poller reports.
                let _ = slot.stream.shutdown(std::net::Shutdown::Write);
                slot.set_interest(&self.poller, true, false);
            }
            HttpConnectionIoInterest::Close => {
                self.slots[index] = None;
                self.deadlines[index] = MonotonicTime::MAX;
                self.free_slots.push(index);
                return;
            }
        }
        self.deadlines[index] = slot.connection.deadline();
    }
}

impl AcceptedHttpSocket {
    fn set_interest(&mut self, poller: &EpollPoller, read: bool, write: bool) {
        let interest = EpollInterest::from_flags(read, write);
        if interest != self.interest && poller.modify(&self.stream, self.id.0, interest).is_ok() {
            self.interest = interest;
        }
    }

    /// Writes as much of the next output segment as the socket accepts. Returns `false` if the write would
    /// block or there is no output.
    fn write(&mut self, now: MonotonicTime) -> io::Result<bool> {
        let Some(segment) = self.connection.output() else {
            return Ok(false);
        };
        let written = match (segment.bytes(), segment.file()) {
            (_, Some((file, from, count))) => {
                stream::send_file(&self.stream, file, from, count.min(MAX_SENDFILE_BYTES)).and_then(|sent| {
                    match sent {
                        0 => Err(io::ErrorKind::UnexpectedEof.into()),
                        sent => Ok(sent),
                    }
                })
            }
            (bytes, None) => self
                .stream
                .write(bytes.unwrap_or_default())
                .map(|sent| sent as u64),
        };
        match written {
            Ok(sent) => self.connection.mark_sent(sent, now),
            Err(e) if is_retryable(&e) => return Ok(false),
            Err(e) => return Err(e),
        }
        Ok(true)
    }
}

/// Returns whether the operation that failed with `e` should be retried later.
pub(super) fn is_retryable(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

/// Returns whether the host or process has run out of file descriptors or memory for a new connection.
fn lacks_resources(e: &io::Error) -> bool {
    matches!(
        e.raw_os_error(),
        Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM)
    )
}
