//! The state machine for one server connection. It consumes received bytes and responses, and produces
//! requests, WebSocket messages and bytes to send.
//!
//! The state machine uses no clock and no descriptor. The caller passes the time as `now`, and
//! `HttpServerConnection::deadline` returns the time of the next timeout.
//!
//! | State | On input | On response | On timeout | When all output is written |
//! |---|---|---|---|---|
//! | `ReadingHead` | stay, `ReadingBody` or `AwaitingResponse` | – | close | – |
//! | `ReadingBody` | stay or `AwaitingResponse` | – | close | – |
//! | `AwaitingResponse` | buffer | `WritingResponse` | send 503 | – |
//! | `WritingResponse` | buffer | – | close | `ReadingHead` or `Closing` |
//! | `WebSocket` | decode messages | send messages | send ping | – |
//! | `Closing` | discard | – | close | close after EOF |
//!
//! The application handles one request at a time, and the next request is parsed only after the response has
//! been written. A client that pipelines many requests without reading therefore costs no more than an idle
//! client.

#[cfg(test)]
mod tests;

use std::time::Duration;

use sys::calendar::format_http_date;
use sys::time::MonotonicTime;

use super::body::HttpBodyDecoder;
use super::input::HttpInputBuffer;
use super::output::{HttpOutputQueue, HttpOutputSegment};
use super::request::{HttpRequest, NegotiatedResponseOptions, find_end_of_head, parse};
use super::websocket::{self, IncomingWebSocketEvent, WebSocketMessage, WebSocketOpcode};
use super::{HttpLimits, HttpRejection, HttpResponse};

/// Time for which input from a rejected client is still read and discarded. Closing the socket with unread
/// input would send a TCP reset, and the client could lose the error response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for writing a response restarts each time the client has read this many more bytes.
const WRITE_PROGRESS_BYTES: u64 = 64 << 10;

/// An event that a server connection reports to the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpServerEvent {
    /// A complete request. The application must respond exactly once, immediately or later.
    Request(HttpRequest),
    /// A message received on a WebSocket.
    Message(WebSocketMessage),
    /// The connection was closed while a response was pending or a WebSocket was open.
    Closed,
}

/// The I/O that a server connection needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpConnectionIoInterest {
    /// Read from the client.
    Read,
    /// Write the pending output.
    Write,
    /// Read and write.
    Both,
    /// Do no I/O until the application responds.
    Wait,
    /// Shut down the sending side, and discard input until the client closes the connection.
    Linger,
    /// Close the socket.
    Close,
}

#[derive(Debug)]
enum HttpConnectionPhase {
    ReadingHead,
    ReadingBody(Box<HttpRequest>, HttpBodyDecoder),
    AwaitingResponse,
    WritingResponse,
    WebSocket(websocket::WebSocketDecoder),
    Closing { linger: bool },
}

/// The HTTP and WebSocket state machine for one server connection. It performs no I/O.
#[derive(Debug)]
pub struct HttpServerConnection {
    limits: HttpLimits,
    state: HttpConnectionPhase,
    input: HttpInputBuffer,
    /// The number of input bytes that have already been searched for the blank line that ends the request
    /// headers.
    scanned_bytes: usize,
    output: HttpOutputQueue,
    negotiation: NegotiatedResponseOptions,
    deadline: MonotonicTime,
    /// The number of bytes written since the write timeout was last restarted.
    written: u64,
    /// The time at which the connection was opened or finished its last response.
    idle_since: MonotonicTime,
    /// The number of consecutive pings that the client has not answered.
    unanswered_pings: u8,
    /// True if the application must be notified when the connection closes, because a response is pending or
    /// a WebSocket is open.
    notify_on_close: bool,
    /// The clock for the `Date` header, which returns seconds since the Unix epoch. The header is omitted if
    /// this is `None`.
    wall_clock: Option<fn() -> i64>,
}

impl HttpServerConnection {
    /// Creates the state for a newly accepted connection.
    pub fn new(limits: HttpLimits, now: MonotonicTime) -> HttpServerConnection {
        HttpServerConnection {
            limits,
            state: HttpConnectionPhase::ReadingHead,
            input: HttpInputBuffer::default(),
            scanned_bytes: 0,
            output: HttpOutputQueue::default(),
            negotiation: NegotiatedResponseOptions::default(),
            deadline: now + limits.head_timeout,
            written: 0,
            idle_since: now,
            unanswered_pings: 0,
            notify_on_close: false,
            wall_clock: None,
        }
    }

    /// Adds a `Date` header to all responses. `wall_clock` returns the seconds since the Unix epoch.
    pub fn with_date_header(mut self, wall_clock: fn() -> i64) -> HttpServerConnection {
        self.wall_clock = Some(wall_clock);
        self
    }

    /// Buffers bytes received from the client. Afterwards, call `next_event` until it returns `None`.
    pub fn receive(&mut self, bytes: &[u8], now: MonotonicTime) {
        match self.state {
            HttpConnectionPhase::Closing { .. } => return,
            HttpConnectionPhase::ReadingHead if self.input.is_empty() => {
                self.deadline = self.deadline.min(now + self.limits.head_timeout);
            }
            HttpConnectionPhase::WebSocket(_) => {
                self.unanswered_pings = 0;
                self.deadline = now + self.limits.ping_interval;
            }
            _ => {}
        }
        self.input.push(bytes);
    }

    /// Parses the buffered input and returns the next event, if there is one.
    pub fn next_event(&mut self, now: MonotonicTime) -> Option<HttpServerEvent> {
        let step = match &mut self.state {
            HttpConnectionPhase::ReadingHead => self.read_head(now),
            HttpConnectionPhase::ReadingBody(..) => self.read_body(),
            HttpConnectionPhase::WebSocket(_) | HttpConnectionPhase::Closing { .. } => {
                return self.read_websocket_event(now);
            }
            _ => return None,
        };
        match step {
            Ok(None) => None,
            Ok(Some(request)) => {
                self.state = HttpConnectionPhase::AwaitingResponse;
                self.notify_on_close = true;
                self.deadline = now + self.limits.response_timeout;
                Some(HttpServerEvent::Request(request))
            }
            Err(rejection) => {
                self.reject(rejection, now);
                None
            }
        }
    }

    fn read_head(&mut self, now: MonotonicTime) -> Result<Option<HttpRequest>, HttpRejection> {
        if self.input.skip_blank_lines() {
            self.scanned_bytes = 0;
        }
        let rest = self.input.remaining();
        // Reject other protocols, such as TLS, at the first byte. They might never send the line ending that
        // the HTTP parser waits for.
        if !matches!(rest.first(), None | Some(b'A'..=b'Z' | b'\r' | b'\n')) {
            return Err(HttpRejection(400, "this is not an HTTP request"));
        }
        let (head, beyond) = rest.split_at(rest.len().min(self.limits.max_head_bytes));
        let end = match find_end_of_head(head, &mut self.scanned_bytes)? {
            None if beyond.is_empty() => return Ok(None),
            None => return Err(HttpRejection(431, "the request headers are too large")),
            Some(end) => end,
        };
        let (request, reply, negotiation) = parse(head.get(..end).unwrap_or_default())?;
        self.negotiation = negotiation;
        self.input.consume(end);
        self.scanned_bytes = 0;
        let body = HttpBodyDecoder::new(reply, self.limits.max_body_bytes)?;
        // An HTTP/1.0 client would treat "100 Continue" as the final response.
        match request
            .headers
            .get("expect")
            .filter(|_| !self.negotiation.is_http_1_0)
        {
            None => {}
            Some(expectation) if !expectation.eq_ignore_ascii_case("100-continue") => {
                return Err(HttpRejection(417, "Expect: only 100-continue is supported"));
            }
            Some(_) if self.input.is_empty() && !body.is_complete() => {
                self.output.push_bytes(b"HTTP/1.1 100 Continue\r\n\r\n".to_vec());
            }
            Some(_) => {}
        }
        self.deadline = now + self.limits.body_timeout;
        self.state = HttpConnectionPhase::ReadingBody(Box::new(request), body);
        self.read_body()
    }

    fn read_body(&mut self) -> Result<Option<HttpRequest>, HttpRejection> {
        let HttpConnectionPhase::ReadingBody(_, body) = &mut self.state else {
            return Ok(None);
        };
        let used = body.decode(self.input.remaining())?;
        self.input.consume(used);
        if !body.is_complete() {
            return Ok(None);
        }
        match std::mem::replace(&mut self.state, HttpConnectionPhase::AwaitingResponse) {
            HttpConnectionPhase::ReadingBody(request, body) => Ok(Some(HttpRequest {
                body: body.into_bytes(),
                ..*request
            })),
            _ => Ok(None),
        }
    }

    /// Queues the response to the pending request. Returns `false` if no request is pending.
    pub fn respond(&mut self, response: HttpResponse, now: MonotonicTime) -> bool {
        if !matches!(self.state, HttpConnectionPhase::AwaitingResponse) {
            return false;
        }
        self.queue_response(response);
        self.notify_on_close = false;
        self.state = HttpConnectionPhase::WritingResponse;
        self.deadline = now + self.limits.write_timeout;
        self.written = 0;
        true
    }

    /// Accepts the pending request as a WebSocket handshake. The subprotocol `protocol` is confirmed only if
    /// the client offered it.
    ///
    /// Returns `false` if no request is pending, or if the request is not a valid handshake. In the second
    /// case, a 400 response is sent.
    pub fn upgrade(&mut self, protocol: Option<&str>, now: MonotonicTime) -> bool {
        if !matches!(self.state, HttpConnectionPhase::AwaitingResponse) {
            return false;
        }
        let Some(key) = self.negotiation.websocket_key.take() else {
            self.notify_on_close = false;
            let rejection = HttpResponse::error(400, "this is not a WebSocket handshake (version 13)");
            self.respond_and_close(rejection.header("Sec-WebSocket-Version", "13"), now);
            return false;
        };
        let mut response = HttpResponse::new(101)
            .header("Upgrade", "websocket")
            .header("Connection", "Upgrade")
            .header("Sec-WebSocket-Accept", websocket::accept_key(&key));
        let offered = self.negotiation.protocols.take().unwrap_or_default();
        let offers = |protocol: &&str| offered.split(',').any(|o| o.trim() == *protocol);
        // Browsers abort the connection if the server selects a subprotocol that they did not offer.
        if let Some(protocol) = protocol.filter(offers) {
            response = response.header("Sec-WebSocket-Protocol", protocol);
        }
        self.queue_response(response);
        self.state = HttpConnectionPhase::WebSocket(websocket::WebSocketDecoder::default());
        self.deadline = now + self.limits.ping_interval;
        true
    }

    /// Queues a WebSocket message. Returns `false` if the connection is not a WebSocket, or if the client
    /// reads too slowly and is disconnected.
    pub fn send(&mut self, message: &WebSocketMessage) -> bool {
        if !matches!(self.state, HttpConnectionPhase::WebSocket(_)) {
            return false;
        }
        let (opcode, payload) = match message {
            WebSocketMessage::Text(text) => (WebSocketOpcode::Text, text.as_bytes()),
            WebSocketMessage::Binary(bytes) => (WebSocketOpcode::Binary, bytes.as_slice()),
        };
        self.queue_frame(opcode, payload)
    }

    /// Closes the WebSocket with the close code `code`.
    pub fn close(&mut self, code: u16, now: MonotonicTime) {
        if matches!(self.state, HttpConnectionPhase::WebSocket(_)) {
            self.notify_on_close = false;
            self.send_close_frame(code, now);
        }
    }

    fn queue_frame(&mut self, opcode: WebSocketOpcode, payload: &[u8]) -> bool {
        let queued_bytes = self.output.len();
        if queued_bytes > 0
            && queued_bytes + payload.len() as u64 > self.limits.max_websocket_queue_bytes as u64
        {
            self.abort();
            return false;
        }
        self.output.push_bytes(websocket::encode_frame(opcode, payload));
        true
    }

    fn read_websocket_event(&mut self, now: MonotonicTime) -> Option<HttpServerEvent> {
        while let HttpConnectionPhase::WebSocket(reader) = &mut self.state {
            match reader.next(&mut self.input, self.limits.max_body_bytes) {
                Ok(None) => return None,
                Ok(Some(IncomingWebSocketEvent::Message(message))) => {
                    return Some(HttpServerEvent::Message(message));
                }
                Ok(Some(IncomingWebSocketEvent::Ping(payload))) => {
                    self.queue_frame(WebSocketOpcode::Pong, &payload);
                }
                Ok(Some(IncomingWebSocketEvent::Pong)) => {}
                Ok(Some(IncomingWebSocketEvent::Close(code))) | Err(code) => self.send_close_frame(code, now),
            }
        }
        std::mem::take(&mut self.notify_on_close).then_some(HttpServerEvent::Closed)
    }

    fn send_close_frame(&mut self, code: u16, now: MonotonicTime) {
        self.queue_frame(WebSocketOpcode::Close, &code.to_be_bytes());
        self.begin_close(now);
    }

    fn reject(&mut self, HttpRejection(status, message): HttpRejection, now: MonotonicTime) {
        self.respond_and_close(HttpResponse::error(status, message), now);
    }

    fn respond_and_close(&mut self, response: HttpResponse, now: MonotonicTime) {
        self.negotiation.keep_alive = false;
        self.queue_response(response);
        self.begin_close(now);
    }

    fn queue_response(&mut self, mut response: HttpResponse) {
        if let Some(wall_clock) = self.wall_clock {
            response = response.header("Date", format_http_date(wall_clock()));
        }
        response.write_to(&self.negotiation, &mut self.output);
    }

    /// Starts closing the connection. The queued output is still sent, and further input is discarded.
    fn begin_close(&mut self, now: MonotonicTime) {
        self.state = HttpConnectionPhase::Closing { linger: true };
        self.input = HttpInputBuffer::default();
        self.deadline = now + LINGER_TIMEOUT;
    }

    /// Returns the next piece of queued output (a buffer or a file range) to write to the socket.
    pub fn output(&self) -> Option<&HttpOutputSegment> {
        self.output.front()
    }

    /// Returns the number of bytes of memory that the queued output uses.
    pub fn output_memory_bytes(&self) -> usize {
        self.output.memory_bytes()
    }

    /// Records that `count` bytes of the output were written. Call `next_event` afterwards.
    pub fn mark_sent(&mut self, count: u64, now: MonotonicTime) {
        self.output.mark_sent(count);
        self.written += count;
        if !matches!(self.state, HttpConnectionPhase::WritingResponse) {
            return;
        }
        if self.written >= WRITE_PROGRESS_BYTES {
            self.written = 0;
            self.deadline = now + self.limits.write_timeout;
        }
        if !self.output.is_empty() {
            return;
        }
        if !self.negotiation.keep_alive {
            let linger = !self.input.is_empty();
            self.state = HttpConnectionPhase::Closing { linger };
            self.deadline = now + LINGER_TIMEOUT;
            return;
        }
        self.state = HttpConnectionPhase::ReadingHead;
        // Reset the response options that were derived from the finished request's headers, such as
        // keep-alive and gzip. If the next request is rejected before it is parsed, they must not apply to
        // the error response.
        self.negotiation = NegotiatedResponseOptions::default();
        self.idle_since = now;
        let time = if self.input.is_empty() {
            self.limits.idle_timeout
        } else {
            self.limits.head_timeout
        };
        self.deadline = now + time;
    }

    /// Returns the I/O that the connection needs next.
    pub fn interest(&self) -> HttpConnectionIoInterest {
        match (&self.state, self.output.is_empty()) {
            (HttpConnectionPhase::Closing { linger: false }, true) => HttpConnectionIoInterest::Close,
            (HttpConnectionPhase::Closing { linger: true }, true) => HttpConnectionIoInterest::Linger,
            (HttpConnectionPhase::ReadingHead | HttpConnectionPhase::ReadingBody(..), true)
            | (HttpConnectionPhase::WebSocket(_), true) => HttpConnectionIoInterest::Read,
            (HttpConnectionPhase::WebSocket(_), false) => HttpConnectionIoInterest::Both,
            (HttpConnectionPhase::AwaitingResponse, true) => HttpConnectionIoInterest::Wait,
            (_, false) => HttpConnectionIoInterest::Write,
            (HttpConnectionPhase::WritingResponse, true) => HttpConnectionIoInterest::Wait,
        }
    }

    /// Returns the time at which `handle_timeout` must be called.
    pub fn deadline(&self) -> MonotonicTime {
        self.deadline
    }

    /// Handles an expired deadline by sending a 503 response, sending a WebSocket ping, or closing the
    /// connection.
    pub fn handle_timeout(&mut self, now: MonotonicTime) {
        match self.state {
            HttpConnectionPhase::AwaitingResponse => self.reject(
                HttpRejection(503, "the server timed out while handling the request; try again"),
                now,
            ),
            HttpConnectionPhase::WebSocket(_) if self.unanswered_pings < 2 => {
                self.unanswered_pings += 1;
                self.deadline = now + self.limits.ping_interval;
                self.queue_frame(WebSocketOpcode::Ping, b"");
            }
            _ => self.abort(),
        }
    }

    /// Closes the connection immediately and discards all buffered input and output.
    pub fn abort(&mut self) {
        self.state = HttpConnectionPhase::Closing { linger: false };
        self.input = HttpInputBuffer::default();
        self.output = HttpOutputQueue::default();
    }

    /// Returns the time at which the connection became idle, or `None` if it is busy. An idle connection is
    /// between requests and can be closed safely.
    pub fn idle_since(&self) -> Option<MonotonicTime> {
        let idle = matches!(self.state, HttpConnectionPhase::ReadingHead) && self.input.is_empty();
        idle.then_some(self.idle_since)
    }
}
