//! The state machine for one server connection. It consumes received bytes and responses, and produces
//! requests, WebSocket messages and bytes to send.
//!
//! The state machine uses no clock and no descriptor. `now` is monotonic time in milliseconds, and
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

use super::body::Body;
use super::headers::Framing;
use super::input::Input;
use super::output::{Output, Piece};
use super::request::{end_of_head, parse, Asked, Request};
use super::websocket::{self, Incoming, Message, Opcode};
use super::{Limits, Refusal, Response};
use crate::sys::calendar::mail_date;

/// Time for which input from a rejected client is read and discarded, so that the client receives the
/// response instead of a TCP reset.
const LINGER: u64 = 2000;
/// The write timeout restarts each time a client has read this many bytes.
const PROGRESS: u64 = 64 << 10;

/// An event that a server connection reports to the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A complete request. The application must respond exactly once, immediately or later.
    Request(Request),
    /// A message received on a WebSocket.
    Message(Message),
    /// The connection was closed while a response was pending or a WebSocket was open.
    Closed,
}

/// The I/O that a server connection needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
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
enum State {
    Head,
    Body(Box<Request>, Body),
    Asked,
    Answering,
    Socket(websocket::Reader),
    Last { linger: bool },
}

/// The HTTP and WebSocket state machine for one server connection. It performs no I/O.
#[derive(Debug)]
pub struct Connection {
    limits: Limits,
    state: State,
    input: Input,
    /// The number of input bytes that were already searched for the end of the request head.
    seen: usize,
    output: Output,
    asked: Asked,
    deadline: u64,
    /// The number of bytes written since the deadline was last extended.
    written: u64,
    /// The time at which the connection was opened or finished its last response.
    since: u64,
    /// The number of consecutive pings that the client has not answered.
    pings: u8,
    /// True if the application must be notified when the connection closes, because a response is pending or
    /// a WebSocket is open.
    awaited: bool,
    /// The clock for the `Date` header, in seconds since the Unix epoch. The header is omitted if this is
    /// `None`.
    calendar: Option<fn() -> i64>,
}

impl Connection {
    /// Creates the state for a newly accepted connection.
    pub fn new(limits: Limits, now: u64) -> Connection {
        Connection {
            limits,
            state: State::Head,
            input: Input::default(),
            seen: 0,
            output: Output::default(),
            asked: Asked::default(),
            deadline: now + limits.head_time,
            written: 0,
            since: now,
            pings: 0,
            awaited: false,
            calendar: None,
        }
    }

    /// Adds a `Date` header to all responses. `wall_clock` returns the seconds since the Unix epoch.
    pub fn dated(mut self, calendar: fn() -> i64) -> Connection {
        self.calendar = Some(calendar);
        self
    }

    /// Buffers bytes received from the client. Afterwards, call `next_event` until it returns `None`.
    pub fn receive(&mut self, bytes: &[u8], now: u64) {
        match self.state {
            State::Last { .. } => return,
            State::Head if self.input.is_empty() => {
                self.deadline = self.deadline.min(now + self.limits.head_time);
            }
            State::Socket(_) => {
                self.pings = 0;
                self.deadline = now + self.limits.ping_time;
            }
            _ => {}
        }
        self.input.push(bytes);
    }

    /// Parses the buffered input and returns the next event, if there is one.
    pub fn next(&mut self, now: u64) -> Option<Event> {
        let step = match &mut self.state {
            State::Head => self.head(now),
            State::Body(..) => self.body(),
            State::Socket(_) | State::Last { .. } => return self.message(now),
            _ => return None,
        };
        match step {
            Ok(None) => None,
            Ok(Some(request)) => {
                self.state = State::Asked;
                self.awaited = true;
                self.deadline = now + self.limits.answer_time;
                Some(Event::Request(request))
            }
            Err(refusal) => {
                self.refuse(refusal, now);
                None
            }
        }
    }

    fn head(&mut self, now: u64) -> Result<Option<Request>, Refusal> {
        if self.input.skip_blank_lines() {
            self.seen = 0;
        }
        let rest = self.input.rest();
        // Reject other protocols such as TLS early, because they might never send a line ending.
        if !matches!(rest.first(), None | Some(b'A'..=b'Z' | b'\r' | b'\n')) {
            return Err(Refusal(400, "this is not an HTTP request"));
        }
        let (head, beyond) = rest.split_at(rest.len().min(self.limits.head));
        let end = match end_of_head(head, &mut self.seen)? {
            None if beyond.is_empty() => return Ok(None),
            None => return Err(Refusal(431, "the request headers are too large")),
            Some(end) => end,
        };
        let (request, framing, asked) = parse(head.get(..end).unwrap_or_default())?;
        self.asked = asked;
        self.input.take(end);
        self.seen = 0;
        let framing = match framing {
            Framing::Unsaid => Framing::Length(0),
            other => other,
        };
        let body = Body::new(framing, self.limits.body)?;
        // An HTTP/1.0 client would treat "100 Continue" as the final response.
        match request.headers.get("expect").filter(|_| !self.asked.is_old) {
            None => {}
            Some(what) if !what.eq_ignore_ascii_case("100-continue") => {
                return Err(Refusal(417, "Expect: only 100-continue is supported"));
            }
            Some(_) if self.input.is_empty() && !body.is_complete() => {
                self.output.push_bytes(b"HTTP/1.1 100 Continue\r\n\r\n".to_vec());
            }
            Some(_) => {}
        }
        self.deadline = now + self.limits.body_time;
        self.state = State::Body(Box::new(request), body);
        self.body()
    }

    fn body(&mut self) -> Result<Option<Request>, Refusal> {
        let State::Body(_, body) = &mut self.state else {
            return Ok(None);
        };
        let used = body.take(self.input.rest())?;
        self.input.take(used);
        if !body.is_complete() {
            return Ok(None);
        }
        match std::mem::replace(&mut self.state, State::Asked) {
            State::Body(request, body) => Ok(Some(Request {
                body: body.into_bytes(),
                ..*request
            })),
            _ => Ok(None),
        }
    }

    /// Queues the response to the pending request. Returns `false` if no request is pending.
    pub fn answer(&mut self, response: Response, now: u64) -> bool {
        if !matches!(self.state, State::Asked) {
            return false;
        }
        self.put(response);
        self.awaited = false;
        self.state = State::Answering;
        self.deadline = now + self.limits.write_time;
        self.written = 0;
        true
    }

    /// Accepts the pending request as a WebSocket handshake. The subprotocol `protocol` is confirmed only if
    /// the client offered it.
    ///
    /// Returns `false` if no request is pending, or if the request is not a valid handshake. In the second
    /// case, a 400 response is sent.
    pub fn upgrade(&mut self, protocol: Option<&str>, now: u64) -> bool {
        if !matches!(self.state, State::Asked) {
            return false;
        }
        let Some(key) = self.asked.websocket.take() else {
            self.awaited = false;
            let refusal = Response::error(400, "this is not a WebSocket handshake (version 13)");
            self.end_with(refusal.header("Sec-WebSocket-Version", "13"), now);
            return false;
        };
        let mut response = Response::new(101)
            .header("Upgrade", "websocket")
            .header("Connection", "Upgrade")
            .header("Sec-WebSocket-Accept", websocket::accept(&key));
        let offered = self.asked.protocols.take().unwrap_or_default();
        let offers = |protocol: &&str| offered.split(',').any(|o| o.trim() == *protocol);
        // Browsers abort the connection if the server selects a subprotocol that they did not offer.
        if let Some(protocol) = protocol.filter(offers) {
            response = response.header("Sec-WebSocket-Protocol", protocol);
        }
        self.put(response);
        self.state = State::Socket(websocket::Reader::default());
        self.deadline = now + self.limits.ping_time;
        true
    }

    /// Queues a WebSocket message. Returns `false` if the connection is not a WebSocket, or if the client
    /// reads too slowly and is disconnected.
    pub fn send(&mut self, message: &Message) -> bool {
        if !matches!(self.state, State::Socket(_)) {
            return false;
        }
        let (opcode, payload) = match message {
            Message::Text(text) => (Opcode::Text, text.as_bytes()),
            Message::Binary(bytes) => (Opcode::Binary, bytes.as_slice()),
        };
        self.put_frame(opcode, payload)
    }

    /// Closes the WebSocket with the close code `code`.
    pub fn close(&mut self, code: u16, now: u64) {
        if matches!(self.state, State::Socket(_)) {
            self.awaited = false;
            self.leave(code, now);
        }
    }

    fn put_frame(&mut self, opcode: Opcode, payload: &[u8]) -> bool {
        let waiting = self.output.len();
        if waiting > 0 && waiting + payload.len() as u64 > self.limits.queue as u64 {
            self.hang_up();
            return false;
        }
        self.output.push_bytes(websocket::frame(opcode, payload));
        true
    }

    fn message(&mut self, now: u64) -> Option<Event> {
        while let State::Socket(reader) = &mut self.state {
            match reader.next(&mut self.input, self.limits.body) {
                Ok(None) => return None,
                Ok(Some(Incoming::Message(message))) => return Some(Event::Message(message)),
                Ok(Some(Incoming::Ping(payload))) => {
                    self.put_frame(Opcode::Pong, &payload);
                }
                Ok(Some(Incoming::Pong)) => {}
                Ok(Some(Incoming::Close(code))) | Err(code) => self.leave(code, now),
            }
        }
        std::mem::take(&mut self.awaited).then_some(Event::Closed)
    }

    fn leave(&mut self, code: u16, now: u64) {
        self.put_frame(Opcode::Close, &code.to_be_bytes());
        self.end(now);
    }

    fn refuse(&mut self, Refusal(status, why): Refusal, now: u64) {
        self.end_with(Response::error(status, why), now);
    }

    fn end_with(&mut self, response: Response, now: u64) {
        self.asked.keep = false;
        self.put(response);
        self.end(now);
    }

    fn put(&mut self, mut response: Response) {
        if let Some(calendar) = self.calendar {
            response = response.header("Date", mail_date(calendar()));
        }
        response.send(&self.asked, &mut self.output);
    }

    /// Starts closing the connection. The queued output is still sent, and further input is discarded.
    fn end(&mut self, now: u64) {
        self.state = State::Last { linger: true };
        self.input = Input::default();
        self.deadline = now + LINGER;
    }

    /// Returns the next segment to write.
    pub fn output(&self) -> Option<&Piece> {
        self.output.front()
    }

    /// Returns the number of bytes of memory that the queued output uses.
    pub fn waiting(&self) -> usize {
        self.output.memory()
    }

    /// Records that `count` bytes of the output were written. Call `next_event` afterwards.
    pub fn sent(&mut self, count: u64, now: u64) {
        self.output.sent(count);
        self.written += count;
        if !matches!(self.state, State::Answering) {
            return;
        }
        if self.written >= PROGRESS {
            self.written = 0;
            self.deadline = now + self.limits.write_time;
        }
        if !self.output.is_empty() {
            return;
        }
        if !self.asked.keep {
            let linger = !self.input.is_empty();
            self.state = State::Last { linger };
            self.deadline = now + LINGER;
            return;
        }
        self.state = State::Head;
        // Reset the negotiated options. They must not apply to the next request, which may be rejected before
        // it is parsed.
        self.asked = Asked::default();
        self.since = now;
        let time = if self.input.is_empty() {
            self.limits.idle_time
        } else {
            self.limits.head_time
        };
        self.deadline = now + time;
    }

    /// Returns the I/O that the connection needs next.
    pub fn wish(&self) -> Wish {
        match (&self.state, self.output.is_empty()) {
            (State::Last { linger: false }, true) => Wish::Close,
            (State::Last { linger: true }, true) => Wish::Linger,
            (State::Head | State::Body(..), true) | (State::Socket(_), true) => Wish::Read,
            (State::Socket(_), false) => Wish::Both,
            (State::Asked, true) => Wish::Wait,
            (_, false) => Wish::Write,
            (State::Answering, true) => Wish::Wait,
        }
    }

    /// Returns the time at which `handle_timeout` must be called, in monotonic milliseconds.
    pub fn deadline(&self) -> u64 {
        self.deadline
    }

    /// Handles an expired deadline by sending a 503 response, sending a WebSocket ping, or closing the
    /// connection.
    pub fn expire(&mut self, now: u64) {
        match self.state {
            State::Asked => self.refuse(
                Refusal(503, "the server timed out while handling the request; try again"),
                now,
            ),
            State::Socket(_) if self.pings < 2 => {
                self.pings += 1;
                self.deadline = now + self.limits.ping_time;
                self.put_frame(Opcode::Ping, b"");
            }
            _ => self.hang_up(),
        }
    }

    /// Closes the connection immediately and discards all buffered input and output.
    pub fn hang_up(&mut self) {
        self.state = State::Last { linger: false };
        self.input = Input::default();
        self.output = Output::default();
    }

    /// Returns the time at which the connection became idle, or `None` if it is busy. An idle connection is
    /// between requests and can be closed safely.
    pub fn idle_since(&self) -> Option<u64> {
        let idle = matches!(self.state, State::Head) && self.input.is_empty();
        idle.then_some(self.since)
    }
}
