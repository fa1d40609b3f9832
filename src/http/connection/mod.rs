//! One connection of a server as a state machine: bytes and answers in, requests, messages and bytes out. No
//! clock, no descriptor: `now` is milliseconds of a clock that never goes back, [`Connection::deadline`] is
//! when to call again.
//!
//! | state     | bytes               | answer    | time     | all is written       |
//! |-----------|---------------------|-----------|----------|----------------------|
//! | head      | head, body or asked | –         | closed   | –                    |
//! | body      | body or asked       | –         | closed   | –                    |
//! | asked     | kept for later      | answering | 503      | –                    |
//! | answering | kept for later      | –         | closed   | head, or last        |
//! | socket    | messages            | messages  | ping     | –                    |
//! | last      | dropped             | –         | closed   | closed after the end |
//!
//! One request at a time is with the program, and the next is looked at when its answer is written: so a
//! client that sends many and reads nothing costs what a quiet one does.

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

/// How long the rest of what a refused client sends is read and dropped, so that it sees the answer rather
/// than a reset.
const LINGER: u64 = 2000;
/// Written bytes that earn a slow reader more time.
const PROGRESS: u64 = 64 << 10;

/// What came out of the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// To be answered once, now or later.
    Request(Request),
    /// From a WebSocket.
    Message(Message),
    /// The client of a request that was not answered yet, or of a WebSocket, is gone.
    Closed,
}

/// What the connection waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// Bytes of the client.
    Read,
    /// [`Connection::output`] to be written.
    Write,
    /// Both.
    Both,
    /// The program.
    Wait,
    /// The sending side to be shut, and what comes to be dropped, until the client closes.
    Linger,
    /// The end.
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

/// See the module.
#[derive(Debug)]
pub struct Connection {
    limits: Limits,
    state: State,
    input: Input,
    /// Bytes of the input without an end of head.
    seen: usize,
    output: Output,
    asked: Asked,
    deadline: u64,
    /// Bytes written since the deadline was last moved.
    written: u64,
    /// When it was opened, or had its last answer.
    since: u64,
    /// A ping has not been answered, so many times.
    pings: u8,
    /// The program is to hear of the end: it owes an answer, or has a WebSocket.
    awaited: bool,
    /// See [`Connection::dated`].
    calendar: Option<fn() -> i64>,
}

impl Connection {
    /// A client has connected.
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

    /// Its answers have a `Date`. `calendar` tells the seconds since the epoch.
    pub fn dated(mut self, calendar: fn() -> i64) -> Connection {
        self.calendar = Some(calendar);
        self
    }

    /// Bytes of the client. Ask for [`Connection::next`] until it has nothing.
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

    /// What has become complete.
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
        // Another protocol, such as TLS, might never send an end of line.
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
        // A client of HTTP/1.0 would take "100 Continue" for the answer.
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

    /// The program's answer. `false`: no client waits for one.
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

    /// Instead of an answer: from here on there are messages. `protocol`: what they are, told to a client
    /// that asked for it. `false`: no client waits, or the request was no sound handshake, which has been
    /// answered with 400.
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
        // A browser gives up when it is told of one that it did not offer.
        if let Some(protocol) = protocol.filter(offers) {
            response = response.header("Sec-WebSocket-Protocol", protocol);
        }
        self.put(response);
        self.state = State::Socket(websocket::Reader::default());
        self.deadline = now + self.limits.ping_time;
        true
    }

    /// Sends a message through a WebSocket. `false`: there is none, or its client reads too slowly and is
    /// given up.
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

    /// Says goodbye through a WebSocket.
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

    /// What is in the output is the last.
    fn end(&mut self, now: u64) {
        self.state = State::Last { linger: true };
        self.input = Input::default();
        self.deadline = now + LINGER;
    }

    /// What is to be written next.
    pub fn output(&self) -> Option<&Piece> {
        self.output.front()
    }

    /// Memory of what is to be written, bytes.
    pub fn waiting(&self) -> usize {
        self.output.memory()
    }

    /// So many bytes of [`Connection::output`] were written. Ask for [`Connection::next`] afterwards.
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
        // It says nothing about the next request, which may be refused before it is understood.
        self.asked = Asked::default();
        self.since = now;
        let time = match self.input.is_empty() {
            true => self.limits.idle_time,
            false => self.limits.head_time,
        };
        self.deadline = now + time;
    }

    /// What it waits for.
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

    /// When to call [`Connection::expire`], milliseconds.
    pub fn deadline(&self) -> u64 {
        self.deadline
    }

    /// The deadline has passed.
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

    /// The client is gone, or has to go.
    pub fn hang_up(&mut self) {
        self.state = State::Last { linger: false };
        self.input = Input::default();
        self.output = Output::default();
    }

    /// Between two requests, when it can be closed without harm: since when.
    pub fn idle_since(&self) -> Option<u64> {
        let idle = matches!(self.state, State::Head) && self.input.is_empty();
        idle.then_some(self.since)
    }
}
