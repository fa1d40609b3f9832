//! Forwards a DNS query to other servers without blocking.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::task::Poll;
use std::time::{Duration, Instant};

use sys::connect;
use sys::poll::FdPollCondition;

use super::message::is_failure;

/// glibc and musl wait five seconds for a response.
pub const TIMEOUT: Duration = Duration::from_secs(4);
pub const MAX_PACKET_BYTES: usize = 4096;
const LENGTH_BYTES: usize = 2;

/// A non-blocking TCP connection, on which each message follows its length.
#[derive(Debug)]
pub struct MessageStream {
    pub stream: TcpStream,
    received: Vec<u8>,
}

impl MessageStream {
    pub fn new(stream: TcpStream) -> MessageStream {
        MessageStream {
            stream,
            received: Vec::new(),
        }
    }

    /// Fails with `WouldBlock` until a whole message has arrived. Later messages stay in the socket.
    pub fn receive(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let length = self
                .received
                .first_chunk()
                .map_or(0, |bytes| u16::from_be_bytes(*bytes));
            let missing = LENGTH_BYTES + usize::from(length) - self.received.len();
            if missing == 0 {
                return Ok(std::mem::take(&mut self.received).split_off(LENGTH_BYTES));
            }
            if (&self.stream)
                .take(missing as u64)
                .read_to_end(&mut self.received)?
                == 0
            {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Fails if the message does not fit into the socket's buffer.
    pub fn send(&mut self, message: &[u8]) -> io::Result<()> {
        let framed = [&(message.len() as u16).to_be_bytes(), message].concat();
        self.stream.write_all(&framed).map_err(io::Error::other)
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Transport {
    Udp,
    Tcp,
}

/// The exchange with one server.
#[derive(Debug)]
enum Attempt {
    Udp(UdpSocket),
    Tcp { stream: MessageStream, is_sent: bool },
}

impl Attempt {
    fn start(server: SocketAddr, transport: Transport, query: &[u8]) -> io::Result<Attempt> {
        if let Transport::Tcp = transport {
            let stream = MessageStream::new(connect::begin(server)?);
            return Ok(Attempt::Tcp {
                stream,
                is_sent: false,
            });
        }
        let any: IpAddr = match server {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        // Each query has its own random port, which makes a response hard to forge.
        let socket = UdpSocket::bind((any, 0))?;
        socket.set_nonblocking(true)?;
        socket.connect(server)?;
        socket.send(query)?;
        Ok(Attempt::Udp(socket))
    }

    fn receive(&mut self, query: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Attempt::Udp(socket) => {
                let mut response = vec![0; MAX_PACKET_BYTES];
                let length = socket.recv(&mut response)?;
                response.truncate(length);
                Ok(response)
            }
            Attempt::Tcp { stream, is_sent } => {
                if !*is_sent && connect::is_connected(&stream.stream)? {
                    stream.send(query)?;
                    *is_sent = true;
                }
                stream.receive()
            }
        }
    }
}

/// A query that is sent to one server after another, until one of them responds.
#[derive(Debug)]
pub struct ForwardedQuery {
    query: Vec<u8>,
    transport: Transport,
    servers: std::vec::IntoIter<SocketAddr>,
    attempt: Option<Attempt>,
}

impl ForwardedQuery {
    pub fn new(query: Vec<u8>, transport: Transport, servers: Vec<SocketAddr>) -> ForwardedQuery {
        ForwardedQuery {
            query,
            transport,
            servers: servers.into_iter(),
            attempt: None,
        }
    }

    pub fn query(&self) -> &[u8] {
        &self.query
    }

    pub fn condition(&self) -> Option<FdPollCondition<'_>> {
        Some(match self.attempt.as_ref()? {
            Attempt::Udp(socket) => FdPollCondition::Readable(socket.as_fd()),
            Attempt::Tcp {
                stream,
                is_sent: true,
            } => FdPollCondition::Readable(stream.stream.as_fd()),
            Attempt::Tcp {
                stream,
                is_sent: false,
            } => FdPollCondition::Connected(stream.stream.as_fd()),
        })
    }

    /// The result is `None` if no server has responded. Each new attempt sets `deadline`.
    pub fn poll(&mut self, now: Instant, deadline: &mut Instant) -> Poll<Option<Vec<u8>>> {
        loop {
            match self.attempt.as_mut().map(|attempt| attempt.receive(&self.query)) {
                Some(Ok(response)) if !is_failure(&response) || self.servers.len() == 0 => {
                    return Poll::Ready(Some(response));
                }
                Some(Err(e)) if e.kind() == ErrorKind::WouldBlock && now < *deadline => return Poll::Pending,
                _ => {}
            }
            let Some(server) = self.servers.next() else {
                return Poll::Ready(None);
            };
            self.attempt = Attempt::start(server, self.transport, &self.query).ok();
            *deadline = now + TIMEOUT;
        }
    }
}
