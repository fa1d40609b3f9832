//! A non-blocking HTTP client that sends requests to other daemons over keep-alive connections.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::exchange::{Answer, Exchange};
use super::server::is_nothing;
use super::Method;
use crate::sys::poller::{self, Interest, Poller};
use crate::sys::{connect, monotonic};

const IDLE: usize = 64;
/// Maximum number of bytes read from one connection per poll iteration.
const READ: usize = 64 << 10;
/// Bit position of the component ID within a poll token.
const PART: u32 = 56;

/// Identifies a request from `HttpClient::send` until its result is returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(u64);

/// An outgoing HTTP request with its server address, size limit and timeout.
#[derive(Debug, Clone)]
pub struct Call {
    address: SocketAddr,
    method: Method,
    /// The serialized request line and headers. `HttpClient::send` appends the blank line and the body.
    request: Vec<u8>,
    body: Vec<u8>,
    limit: usize,
    time: u64,
    /// If true, the timeout restarts whenever response data arrives.
    renews: bool,
}

impl Call {
    /// Creates a request. `path` must already be percent-encoded and may include a query string. By default,
    /// the response is limited to 10 MiB and the timeout is 3 s.
    pub fn new(method: Method, address: SocketAddr, path: &str) -> Call {
        let path: String = path.chars().filter(char::is_ascii_graphic).collect();
        Call {
            address,
            method,
            request: format!("{method} {path} HTTP/1.1\r\nHost: {address}\r\n").into_bytes(),
            body: Vec::new(),
            limit: 10 << 20,
            time: 3000,
            renews: false,
        }
    }

    /// Adds a header. Control characters in `value` are replaced with spaces.
    pub fn header(mut self, name: &str, value: &str) -> Call {
        let value = value.replace(|c: char| c.is_control(), " ");
        self.request.extend([name, ": ", &value, "\r\n"].concat().bytes());
        self
    }

    /// Sets the request body and its content type.
    pub fn body(self, kind: &str, body: impl Into<Vec<u8>>) -> Call {
        let body = body.into();
        let call = self.header("Content-Type", kind);
        let call = call.header("Content-Length", &body.len().to_string());
        Call { body, ..call }
    }

    /// Sets the maximum size of the response body.
    pub fn limit(self, limit: usize) -> Call {
        Call { limit, ..self }
    }

    /// Sets the maximum time from `HttpClient::send` until the response is complete.
    pub fn time(self, time: u64) -> Call {
        Call { time, ..self }
    }

    /// Sets the maximum time without data from the server, instead of a total timeout. Use this for large or
    /// slow responses.
    pub fn silence(self, time: u64) -> Call {
        let renews = true;
        Call { time, renews, ..self }
    }
}

struct Question {
    id: CallId,
    call: Call,
    written: usize,
    exchange: Exchange,
    deadline: u64,
    /// True if the request uses a keep-alive connection, which the server may have just closed.
    used: bool,
    /// True once part of the response has arrived.
    begun: bool,
}

struct Link {
    token: u64,
    address: SocketAddr,
    stream: TcpStream,
    interest: Interest,
    /// The request in progress, or `None` if the connection is idle.
    question: Option<Question>,
}

/// A non-blocking HTTP client that is driven by a poller. See [`crate::http`] for usage.
///
/// Each connection carries one request at a time and is reused for later requests to the same address.
pub struct Client {
    poller: Poller,
    part: u64,
    links: Vec<Link>,
    count: u64,
    results: VecDeque<(CallId, io::Result<Answer>)>,
    buffer: Vec<u8>,
}

impl Client {
    /// Creates a client. `component_id` must be at least 1 and unique among the servers and clients on
    /// `poller`.
    pub fn new(poller: &Poller, part: u8) -> Client {
        Client {
            poller: poller.clone(),
            part: u64::from(part) << PART,
            links: Vec::new(),
            count: 0,
            results: VecDeque::new(),
            buffer: vec![0; READ],
        }
    }

    /// Starts a request without blocking. The response or error is returned later by `next_result`.
    pub fn send(&mut self, mut call: Call) -> CallId {
        call.request.extend(b"\r\n");
        call.request.append(&mut call.body);
        self.count += 1;
        let id = CallId(self.count);
        let question = Question {
            id,
            written: 0,
            exchange: Exchange::new(call.method == Method::Head, call.limit),
            deadline: monotonic::millis() + call.time,
            used: false,
            begun: false,
            call,
        };
        self.ask(question);
        id
    }

    /// Returns the time at which `process_events` must be called even without I/O events, or `None` if no
    /// request is pending.
    pub fn deadline(&self) -> Option<u64> {
        // If a result is already available, the poller must not block.
        let waiting = self.results.front().map(|_| 0);
        let questions = self.links.iter().filter_map(|link| link.question.as_ref());
        questions.map(|q| q.deadline).chain(waiting).min()
    }

    /// Handles the poller's events and any expired timeouts. Afterwards, call `next_result` until it returns
    /// `None`.
    pub fn turn(&mut self, events: &poller::Events) {
        let part = self.part;
        for event in events.iter().filter(|e| e.token >> PART == part >> PART) {
            if let Some(index) = self.links.iter().position(|link| link.token == event.token) {
                let link = self.links.swap_remove(index);
                self.advance(link, event.readable);
            }
        }
        let now = monotonic::millis();
        let late = |link: &mut Link| link.question.as_ref().is_some_and(|q| q.deadline <= now);
        while let Some(index) = self.links.iter_mut().position(late) {
            if let Some(question) = self.links.swap_remove(index).question {
                let why = format!("no response within {} ms", question.call.time);
                self.fail(&question, &io::Error::new(io::ErrorKind::TimedOut, why));
            }
        }
    }

    /// Returns the next completed request. Any HTTP response counts as `Ok`, regardless of its status code.
    ///
    /// An error includes the server address. Typical errors are `ECONNREFUSED`, `TimedOut`, and `InvalidData`
    /// for a malformed, oversized or truncated response.
    pub fn result(&mut self) -> Option<(CallId, io::Result<Answer>)> {
        self.results.pop_front()
    }

    fn ask(&mut self, mut question: Question) {
        let address = question.call.address;
        let idle = |link: &Link| link.address == address && link.question.is_none();
        if let Some(index) = self.links.iter().position(idle) {
            let mut link = self.links.swap_remove(index);
            question.used = true;
            link.question = Some(question);
            return self.advance(link, false);
        }
        self.count += 1;
        let token = self.part | self.count;
        let added = connect::begin(address).and_then(|stream| {
            stream.set_nodelay(true)?;
            self.poller.add(&stream, token, Interest::Both)?;
            Ok(stream)
        });
        match added {
            Err(e) => self.fail(&question, &e),
            Ok(stream) => self.links.push(Link {
                token,
                address,
                stream,
                interest: Interest::Both,
                question: Some(question),
            }),
        }
    }

    /// Performs all I/O on `connection` that is possible without blocking. The connection is dropped unless
    /// it is still in use or reusable.
    fn advance(&mut self, mut link: Link, readable: bool) {
        // An event on an idle connection means that the server closed it or sent unsolicited data, so drop
        // it.
        let Some(mut question) = link.question.take() else {
            return;
        };
        match question.advance(&mut link.stream, readable.then_some(&mut self.buffer)) {
            Ok(None) => {
                let writes = question.written < question.call.request.len();
                link.question = Some(question);
                self.keep(link, writes);
            }
            Ok(Some(answer)) => {
                self.results.push_back((question.id, Ok(answer)));
                let idle = self.links.iter().filter(|link| link.question.is_none()).count();
                if question.exchange.keeps() && idle < IDLE {
                    self.keep(link, false);
                }
            }
            // The server closed the idle connection before it saw the request, so retry on another
            // connection.
            Err(_) if question.used && !question.begun && question.call.method.is_safe() => {
                drop(link);
                question.written = 0;
                question.used = false;
                self.ask(question);
            }
            Err(e) => self.fail(&question, &e),
        }
    }

    fn keep(&mut self, mut link: Link, writes: bool) {
        let interest = Interest::of(true, writes);
        if interest != link.interest {
            // This cannot fail, because the socket is already registered with the poller.
            let _ = self.poller.change(&link.stream, link.token, interest);
            link.interest = interest;
        }
        self.links.push(link);
    }

    fn fail(&mut self, question: &Question, e: &io::Error) {
        let text = format!("{}: {e}", question.call.address);
        self.results
            .push_back((question.id, Err(io::Error::new(e.kind(), text))));
    }
}

impl Question {
    /// Writes the rest of the request, then reads once if `buffer` is given. Returns the response when it is
    /// complete.
    fn advance(
        &mut self,
        stream: &mut TcpStream,
        buffer: Option<&mut Vec<u8>>,
    ) -> io::Result<Option<Answer>> {
        while let Some(rest) = self.call.request.get(self.written..).filter(|r| !r.is_empty()) {
            match stream.write(rest) {
                Ok(count) => self.written += count,
                Err(e) if is_nothing(&e) => break,
                Err(e) => return Err(e),
            }
        }
        let Some(buffer) = buffer else {
            return Ok(None);
        };
        let wrong = |why| io::Error::new(io::ErrorKind::InvalidData, why);
        match stream.read(buffer) {
            Ok(0) => self.exchange.end().map(Some).map_err(wrong),
            Ok(count) => {
                self.begun = true;
                if self.call.renews {
                    self.deadline = monotonic::millis() + self.call.time;
                }
                let bytes = buffer.get(..count).unwrap_or_default();
                self.exchange.receive(bytes).map_err(wrong)
            }
            Err(e) if is_nothing(&e) => Ok(None),
            Err(e) => Err(e),
        }
    }
}
