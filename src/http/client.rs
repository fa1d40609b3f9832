//! The sockets of a client: asks other daemons without waiting for them, over connections that stay.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::exchange::{Answer, Exchange};
use super::server::is_nothing;
use super::Method;
use crate::sys::poller::{self, Interest, Poller};
use crate::sys::{connect, monotonic};

/// Idle connections that are kept.
const IDLE: usize = 64;
/// Bytes read from one connection in one turn.
const READ: usize = 64 << 10;
/// Where the number of a part of the program begins in a token.
const PART: u32 = 56;

/// A question, from [`Client::send`] to its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(u64);

/// A request and its server.
#[derive(Debug, Clone)]
pub struct Call {
    address: SocketAddr,
    method: Method,
    /// Complete lines of the head; from [`Client::send`] on, all of the request.
    request: Vec<u8>,
    body: Vec<u8>,
    limit: usize,
    time: u64,
    /// `time` begins anew with each piece of the answer.
    renews: bool,
}

impl Call {
    /// `path` with its query, percent signs and all, as it stands in the request. The answer may have 10 MiB
    /// and take 3 s.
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

    /// One more header line. Control characters of the value become blanks.
    pub fn header(mut self, name: &str, value: &str) -> Call {
        let value = value.replace(|c: char| c.is_control(), " ");
        self.request.extend([name, ": ", &value, "\r\n"].concat().bytes());
        self
    }

    /// Sends something along.
    pub fn body(self, kind: &str, body: impl Into<Vec<u8>>) -> Call {
        let body = body.into();
        let call = self.header("Content-Type", kind);
        let call = call.header("Content-Length", &body.len().to_string());
        Call { body, ..call }
    }

    /// Bytes that the body of the answer may have.
    pub fn limit(self, limit: usize) -> Call {
        Call { limit, ..self }
    }

    /// Milliseconds from [`Client::send`] to the complete answer.
    pub fn time(self, time: u64) -> Call {
        Call { time, ..self }
    }

    /// Milliseconds that the server may say nothing: for answers that are long or come slowly.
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
    /// The connection was used before: the server may have closed it in this very moment.
    used: bool,
    /// Something of the answer is there.
    begun: bool,
}

struct Link {
    token: u64,
    address: SocketAddr,
    stream: TcpStream,
    interest: Interest,
    /// `None`: it is kept for the next one.
    question: Option<Question>,
}

/// See the [module](crate::http). A connection carries one question at a time, and stays for the next to the
/// same address.
pub struct Client {
    poller: Poller,
    part: u64,
    links: Vec<Link>,
    count: u64,
    results: VecDeque<(CallId, io::Result<Answer>)>,
    buffer: Vec<u8>,
}

impl Client {
    /// `part`: a number from 1 on that no other server or client on this poller has.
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

    /// Asks, without waiting. What goes wrong is told by [`Client::result`], as answers are.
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

    /// When [`Client::turn`] is to be called though nothing happened; `None`: never.
    pub fn deadline(&self) -> Option<u64> {
        // A result that came at once does not wait for the poller.
        let waiting = self.results.front().map(|_| 0);
        let questions = self.links.iter().filter_map(|link| link.question.as_ref());
        questions.map(|q| q.deadline).chain(waiting).min()
    }

    /// Deals with what the poller told, and with the time. Then ask for [`Client::result`] until it has
    /// nothing.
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

    /// The next answer, whatever its status is. Errors name the address: ECONNREFUSED, TimedOut, InvalidData
    /// (no HTTP, too long, cut off).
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

    /// Brings a connection as far as it gets without waiting, and keeps it if it is still of use.
    fn advance(&mut self, mut link: Link, readable: bool) {
        // A server that says something unasked, or closes.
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
            // The connection was closed while it was idle; the server has not seen the request.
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
            // It is in the set, so this cannot fail.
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
    /// Writes what is left of the request; reads once if there is something.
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
