//! A non-blocking HTTP client that sends requests to other daemons over keep-alive connections.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::rc::Rc;
use std::time::Duration;

use sys::connect;
use sys::poller::{self, EpollInterest, EpollPoller};
use sys::time::MonotonicTime;
use ureq_proto::http::Request;

use super::HttpMethod;
use super::response_parser::{HttpResponseParser, ReceivedHttpResponse};
use super::server::is_retryable;

const MAX_IDLE_CONNECTIONS: usize = 64;
/// Additional time for the first response on a tunneled connection.
const TUNNEL_SETUP_TIME: Duration = Duration::from_secs(3);
/// Maximum number of bytes read from one connection per poll iteration.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// Bit position of the component ID within a poller (epoll) token. The component ID identifies the HTTP
/// client or server that an event belongs to.
const TOKEN_COMPONENT_SHIFT: u32 = 56;

/// A non-blocking connection to a server.
pub trait HttpStream: Read + Write + AsFd {}

impl<T: Read + Write + AsFd> HttpStream for T {}

/// Carries all connections of a client in place of TCP.
pub trait HttpTunnel {
    fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn HttpStream>>;

    /// Returns the name of the server at `address`, for error messages.
    fn label(&self, address: SocketAddr) -> String;
}

/// Identifies a request from `HttpClient::send` until its result is returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HttpRequestId(u64);

/// An outgoing HTTP request with its server address, size limit and timeout.
#[derive(Debug, Clone)]
pub struct OutgoingHttpRequest {
    address: SocketAddr,
    method: HttpMethod,
    path: String,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
    max_response_bytes: usize,
    timeout: Duration,
    /// If true, the timeout restarts whenever response data arrives.
    is_idle_timeout: bool,
}

impl OutgoingHttpRequest {
    /// Creates a request. `path` must already be percent-encoded and may include a query string. By default,
    /// the response is limited to 10 MiB and the timeout is 3 s.
    pub fn new(method: HttpMethod, address: SocketAddr, path: &str) -> OutgoingHttpRequest {
        OutgoingHttpRequest {
            address,
            method,
            path: path.chars().filter(char::is_ascii_graphic).collect(),
            headers: vec![("Host".into(), address.to_string())],
            body: Vec::new(),
            max_response_bytes: 10 << 20,
            timeout: Duration::from_secs(3),
            is_idle_timeout: false,
        }
    }

    /// Adds a header. Control characters in `value` are replaced with spaces.
    pub fn header(mut self, name: &str, value: &str) -> OutgoingHttpRequest {
        let value = value.replace(|c: char| c.is_control(), " ");
        self.headers.push((name.into(), value));
        self
    }

    /// Sets the request body and its content type.
    pub fn body(self, content_type: &str, body: impl Into<Vec<u8>>) -> OutgoingHttpRequest {
        let body = body.into();
        let call = self.header("Content-Type", content_type);
        OutgoingHttpRequest { body, ..call }
    }

    /// Sets the maximum size of the response body.
    pub fn max_response_bytes(self, max_response_bytes: usize) -> OutgoingHttpRequest {
        OutgoingHttpRequest {
            max_response_bytes,
            ..self
        }
    }

    /// Sets the maximum time from `HttpClient::send` until the response is complete.
    pub fn timeout(self, timeout: Duration) -> OutgoingHttpRequest {
        OutgoingHttpRequest { timeout, ..self }
    }

    /// Sets the maximum time without data from the server, instead of a total timeout. Use this for large or
    /// slow responses.
    pub fn idle_timeout(self, timeout: Duration) -> OutgoingHttpRequest {
        let is_idle_timeout = true;
        OutgoingHttpRequest {
            timeout,
            is_idle_timeout,
            ..self
        }
    }

    /// Returns the bytes to send, into which the body is moved, and the parser for the response.
    fn serialize(&mut self) -> Result<(Vec<u8>, HttpResponseParser), Box<dyn std::error::Error>> {
        let mut request = Request::builder()
            .method(&*self.method.to_string())
            .uri(&self.path);
        for (name, value) in &self.headers {
            request = request.header(name, value.as_bytes());
        }
        let (mut bytes, parser) =
            HttpResponseParser::for_request(request.body(())?, self.body.len(), self.max_response_bytes)?;
        bytes.extend(std::mem::take(&mut self.body));
        Ok((bytes, parser))
    }
}

struct InFlightHttpRequest {
    id: HttpRequestId,
    call: OutgoingHttpRequest,
    bytes: Vec<u8>,
    written: usize,
    parser: HttpResponseParser,
    deadline: MonotonicTime,
    /// True if the request is sent on a connection that an earlier request left open. The server may have
    /// just closed such a connection.
    reuses_connection: bool,
    /// True once part of the response has arrived.
    response_started: bool,
}

struct HttpClientConnection {
    token: u64,
    address: SocketAddr,
    stream: Box<dyn HttpStream>,
    interest: EpollInterest,
    /// The request in progress, or `None` if the connection is idle.
    pending: Option<InFlightHttpRequest>,
}

/// A non-blocking HTTP client that is driven by a poller. See [`crate::http`] for usage.
///
/// Each connection carries one request at a time and is reused for later requests to the same address.
pub struct HttpClient {
    poller: EpollPoller,
    token_prefix: u64,
    connections: Vec<HttpClientConnection>,
    last_id: u64,
    results: VecDeque<(HttpRequestId, io::Result<ReceivedHttpResponse>)>,
    buffer: Vec<u8>,
    tunnel: Option<Rc<dyn HttpTunnel>>,
}

impl HttpClient {
    /// Creates a client. `component_id` identifies this client's events on `poller`. It must be at least 1,
    /// and unique among the HTTP servers and clients that share `poller`.
    pub fn new(poller: &EpollPoller, component_id: u8) -> HttpClient {
        HttpClient {
            poller: poller.clone(),
            token_prefix: u64::from(component_id) << TOKEN_COMPONENT_SHIFT,
            connections: Vec::new(),
            last_id: 0,
            results: VecDeque::new(),
            buffer: vec![0; READ_BUFFER_BYTES],
            tunnel: None,
        }
    }

    pub fn set_tunnel(&mut self, tunnel: Rc<dyn HttpTunnel>) {
        self.tunnel = Some(tunnel);
    }

    fn connect(&self, pending: &mut InFlightHttpRequest) -> io::Result<Box<dyn HttpStream>> {
        let Some(tunnel) = &self.tunnel else {
            let stream = connect::begin(pending.call.address)?;
            stream.set_nodelay(true)?;
            return Ok(Box::new(stream));
        };
        let stream = tunnel.connect(pending.call.address)?;
        pending.deadline = MonotonicTime::now() + pending.call.timeout + TUNNEL_SETUP_TIME;
        Ok(stream)
    }

    /// Starts a request without blocking. The response or error is returned later by `next_result`.
    pub fn send(&mut self, mut call: OutgoingHttpRequest) -> HttpRequestId {
        self.last_id += 1;
        let id = HttpRequestId(self.last_id);
        let (bytes, parser) = match call.serialize() {
            Ok(serialized) => serialized,
            Err(e) => {
                let error = io::Error::other(format!("cannot request {:?}: {e}", call.path));
                self.results.push_back((id, Err(error)));
                return id;
            }
        };
        let pending = InFlightHttpRequest {
            id,
            bytes,
            written: 0,
            parser,
            deadline: MonotonicTime::now() + call.timeout,
            reuses_connection: false,
            response_started: false,
            call,
        };
        self.dispatch(pending);
        id
    }

    /// Returns the time at which `process_events` must be called even without I/O events, or `None` if no
    /// request is pending.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        // If a result is already available, the poller must not block.
        let waiting = self.results.front().map(|_| MonotonicTime::ZERO);
        let pending_requests = self
            .connections
            .iter()
            .filter_map(|connection| connection.pending.as_ref());
        pending_requests.map(|q| q.deadline).chain(waiting).min()
    }

    /// Handles the poller's events and any expired timeouts. Afterwards, call `next_result` until it returns
    /// `None`.
    pub fn process_events(&mut self, events: &poller::EpollEventBuffer) {
        let token_prefix = self.token_prefix;
        for event in events
            .iter()
            .filter(|e| e.token >> TOKEN_COMPONENT_SHIFT == token_prefix >> TOKEN_COMPONENT_SHIFT)
        {
            if let Some(index) = self
                .connections
                .iter()
                .position(|connection| connection.token == event.token)
            {
                let connection = self.connections.swap_remove(index);
                self.advance(connection, event.readable);
            }
        }
        let now = MonotonicTime::now();
        let is_expired = |connection: &mut HttpClientConnection| {
            connection.pending.as_ref().is_some_and(|q| q.deadline <= now)
        };
        while let Some(index) = self.connections.iter_mut().position(is_expired) {
            if let Some(pending) = self.connections.swap_remove(index).pending {
                let reason = format!("no response within {} ms", pending.call.timeout.as_millis());
                self.fail(&pending, &io::Error::new(io::ErrorKind::TimedOut, reason));
            }
        }
    }

    /// Returns the next completed request. Any HTTP response counts as `Ok`, regardless of its status code.
    ///
    /// An error includes the server address. Typical errors are `ECONNREFUSED`, `TimedOut`, and `InvalidData`
    /// for a malformed, oversized or truncated response.
    pub fn next_result(&mut self) -> Option<(HttpRequestId, io::Result<ReceivedHttpResponse>)> {
        self.results.pop_front()
    }

    fn dispatch(&mut self, mut pending: InFlightHttpRequest) {
        let address = pending.call.address;
        let idle =
            |connection: &HttpClientConnection| connection.address == address && connection.pending.is_none();
        if let Some(index) = self.connections.iter().position(idle) {
            let mut connection = self.connections.swap_remove(index);
            pending.reuses_connection = true;
            connection.pending = Some(pending);
            return self.advance(connection, false);
        }
        self.last_id += 1;
        let token = self.token_prefix | self.last_id;
        let added = self.connect(&mut pending).and_then(|stream| {
            self.poller.add(&stream, token, EpollInterest::Both)?;
            Ok(stream)
        });
        match added {
            Err(e) => self.fail(&pending, &e),
            Ok(stream) => self.connections.push(HttpClientConnection {
                token,
                address,
                stream,
                interest: EpollInterest::Both,
                pending: Some(pending),
            }),
        }
    }

    /// Performs all I/O on `connection` that is possible without blocking. The connection is dropped unless
    /// it is still in use or reusable.
    fn advance(&mut self, mut connection: HttpClientConnection, readable: bool) {
        // An I/O event on an idle connection means that the server closed the connection or sent unsolicited
        // data. Drop the connection in both cases.
        let Some(mut pending) = connection.pending.take() else {
            return;
        };
        match pending.advance(&mut connection.stream, readable.then_some(&mut self.buffer)) {
            Ok(None) => {
                let wants_write = pending.written < pending.bytes.len();
                connection.pending = Some(pending);
                self.retain_connection(connection, wants_write);
            }
            Ok(Some(response)) => {
                self.results.push_back((pending.id, Ok(response)));
                let idle = self
                    .connections
                    .iter()
                    .filter(|connection| connection.pending.is_none())
                    .count();
                // After an early response, the server would read the next request as the rest of this one.
                let is_fully_sent = pending.written == pending.bytes.len();
                if is_fully_sent && pending.parser.is_reusable() && idle < MAX_IDLE_CONNECTIONS {
                    self.retain_connection(connection, false);
                }
            }
            // The request was sent on a reused keep-alive connection, which the server closed before it saw
            // the request. Retry on another connection.
            Err(_)
                if pending.reuses_connection
                    && !pending.response_started
                    && pending.call.method.is_safe() =>
            {
                drop(connection);
                pending.written = 0;
                pending.reuses_connection = false;
                self.dispatch(pending);
            }
            Err(e) => self.fail(&pending, &e),
        }
    }

    fn retain_connection(&mut self, mut connection: HttpClientConnection, wants_write: bool) {
        let interest = EpollInterest::from_flags(true, wants_write);
        if interest != connection.interest {
            // This cannot fail, because the socket is already registered with the poller.
            let _ = self.poller.modify(&connection.stream, connection.token, interest);
            connection.interest = interest;
        }
        self.connections.push(connection);
    }

    fn fail(&mut self, pending: &InFlightHttpRequest, e: &io::Error) {
        let text = match &self.tunnel {
            Some(tunnel) => format!("{}: {e}", tunnel.label(pending.call.address)),
            None => format!("{}: {e}", pending.call.address),
        };
        self.results
            .push_back((pending.id, Err(io::Error::new(e.kind(), text))));
    }
}

impl InFlightHttpRequest {
    /// Writes the rest of the request. If `buffer` is given, also performs one read from `stream`. Returns
    /// the response once it is complete.
    fn advance(
        &mut self,
        stream: &mut dyn HttpStream,
        buffer: Option<&mut Vec<u8>>,
    ) -> io::Result<Option<ReceivedHttpResponse>> {
        while let Some(rest) = self.bytes.get(self.written..).filter(|r| !r.is_empty()) {
            match stream.write(rest) {
                Ok(count) => self.written += count,
                Err(e) if is_retryable(&e) => break,
                Err(e) => return Err(e),
            }
        }
        let Some(buffer) = buffer else {
            return Ok(None);
        };
        let invalid_data = |reason| io::Error::new(io::ErrorKind::InvalidData, reason);
        match stream.read(buffer) {
            Ok(0) => self.parser.handle_eof().map(Some).map_err(invalid_data),
            Ok(count) => {
                self.response_started = true;
                if self.call.is_idle_timeout {
                    self.deadline = MonotonicTime::now() + self.call.timeout;
                }
                let bytes = buffer.get(..count).unwrap_or_default();
                self.parser.receive(bytes).map_err(invalid_data)
            }
            Err(e) if is_retryable(&e) => Ok(None),
            Err(e) => Err(e),
        }
    }
}
