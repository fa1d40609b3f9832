//! Relays the TCP connections of listening sockets to other addresses, in one thread.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};

use sys::poller::{EpollEventBuffer, EpollInterest, EpollPoller};
use sys::{connect, stream};

/// Size of the relay buffer for each direction of a connection.
const BUFFER_BYTES: usize = 64 * 1024;

/// Relays the connections of each non-blocking listener to its address, and returns only after an error. Connections
/// beyond `max_connections` wait in the kernel's backlog.
pub fn run(listeners: Vec<(TcpListener, SocketAddr)>, max_connections: usize) -> io::Result<()> {
    PortRelayEventLoop::new(listeners, max_connections)?.run()
}

/// The buffer and state for one direction of a relayed connection.
#[derive(Debug)]
struct PortRelayBuffer {
    bytes: Vec<u8>,
    /// Start of the range of `bytes` that has not been written yet.
    start: usize,
    end: usize,
    /// Whether the sender has closed its side of the connection.
    at_eof: bool,
    /// Whether the end of the stream was passed on to the receiver with `shutdown`.
    shutdown_sent: bool,
}

impl PortRelayBuffer {
    fn new() -> PortRelayBuffer {
        PortRelayBuffer {
            bytes: vec![0; BUFFER_BYTES],
            start: 0,
            end: 0,
            at_eof: false,
            shutdown_sent: false,
        }
    }

    fn is_empty(&self) -> bool {
        self.start == self.end
    }

    fn wants_to_read(&self) -> bool {
        self.is_empty() && !self.at_eof
    }

    /// Copies as many bytes as possible without blocking.
    fn pump(&mut self, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        loop {
            if self.wants_to_read() {
                match from.read(&mut self.bytes) {
                    Ok(0) => self.at_eof = true,
                    Ok(n) => (self.start, self.end) = (0, n),
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                    Err(e) => return Err(e),
                }
            }
            if self.is_empty() {
                if !self.shutdown_sent {
                    self.shutdown_sent = true;
                    to.shutdown(Shutdown::Write)?;
                }
                return Ok(());
            }
            match to.write(self.bytes.get(self.start..self.end).unwrap_or_default()) {
                Ok(n) => self.start += n,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(e) => return Err(e),
            }
        }
    }
}

/// A client connection, paired with the connection to the service.
#[derive(Debug)]
struct RelayedConnection {
    client: TcpStream,
    upstream: TcpStream,
    connected: bool,
    to_service: PortRelayBuffer,
    to_client: PortRelayBuffer,
    /// The epoll events for which the client socket and the service socket are registered. A socket that
    /// needs no events is deregistered, because epoll would otherwise report its hang-up forever.
    registered: [EpollInterest; 2],
}

impl RelayedConnection {
    fn new(client: TcpStream, to: SocketAddr) -> io::Result<RelayedConnection> {
        let upstream = connect::begin(to)?;
        client.set_nodelay(true)?;
        upstream.set_nodelay(true)?;
        Ok(RelayedConnection {
            client,
            upstream,
            connected: false,
            to_service: PortRelayBuffer::new(),
            to_client: PortRelayBuffer::new(),
            registered: [EpollInterest::Nothing; 2],
        })
    }

    /// Relays data in both directions. Returns `false` once both directions are closed.
    fn step(&mut self) -> io::Result<bool> {
        if !self.connected {
            self.connected = connect::is_connected(&self.upstream)?;
        }
        if self.connected {
            self.to_service.pump(&self.client, &self.upstream)?;
            self.to_client.pump(&self.upstream, &self.client)?;
        }
        Ok(!(self.to_service.shutdown_sent && self.to_client.shutdown_sent))
    }

    fn interests(&self) -> [EpollInterest; 2] {
        if self.connected {
            [
                EpollInterest::from_flags(self.to_service.wants_to_read(), !self.to_client.is_empty()),
                EpollInterest::from_flags(self.to_client.wants_to_read(), !self.to_service.is_empty()),
            ]
        } else {
            [EpollInterest::Nothing, EpollInterest::Write]
        }
    }

    fn update_interests(&mut self, poller: &EpollPoller, token: u64) -> io::Result<()> {
        let desired = self.interests();
        let sockets = [&self.client, &self.upstream];
        for ((socket, interest), registered) in sockets.into_iter().zip(desired).zip(&mut self.registered) {
            match (*registered, interest) {
                (old, new) if old == new => {}
                (EpollInterest::Nothing, new) => poller.add(socket, token, new)?,
                (_, EpollInterest::Nothing) => poller.remove(socket)?,
                (_, new) => poller.modify(socket, token, new)?,
            }
            *registered = interest;
        }
        Ok(())
    }
}

/// The epoll token of a listening socket is its index in `listeners`. Connections use higher tokens.
struct PortRelayEventLoop {
    poller: EpollPoller,
    listeners: Vec<(TcpListener, SocketAddr)>,
    max_connections: usize,
    connections: BTreeMap<u64, RelayedConnection>,
    next_token: u64,
    /// Whether the connection limit is reached, so that no new connections are accepted.
    full: bool,
}

impl PortRelayEventLoop {
    fn new(
        listeners: Vec<(TcpListener, SocketAddr)>,
        max_connections: usize,
    ) -> io::Result<PortRelayEventLoop> {
        let poller = EpollPoller::new()?;
        for (token, (listener, _)) in (0..).zip(&listeners) {
            poller.add(listener, token, EpollInterest::Read)?;
        }
        Ok(PortRelayEventLoop {
            next_token: listeners.len() as u64,
            poller,
            listeners,
            max_connections,
            connections: BTreeMap::new(),
            full: false,
        })
    }

    fn run(mut self) -> io::Result<()> {
        let mut events = EpollEventBuffer::new();
        loop {
            self.poller.wait(&mut events, None)?;
            for event in events.iter() {
                let listener = usize::try_from(event.token)
                    .ok()
                    .and_then(|n| self.listeners.get(n));
                match listener.map(|(listener, to)| (stream::accept(listener), *to)) {
                    Some((Ok(client), to)) => self.add_connection(client, to),
                    // `accept` failed, because the client has already disconnected or no file descriptor is
                    // available at the moment.
                    Some((Err(_), _)) => {}
                    None => self.step(event.token),
                }
            }
            self.apply_connection_limit()?;
        }
    }

    /// Starts relaying a new connection. If the service is not listening, the client is disconnected
    /// immediately.
    fn add_connection(&mut self, client: TcpStream, to: SocketAddr) {
        let token = self.next_token;
        if let Ok(pair) = RelayedConnection::new(client, to) {
            self.next_token += 1;
            self.connections.insert(token, pair);
            self.step(token);
        }
    }

    fn step(&mut self, token: u64) {
        let Some(pair) = self.connections.get_mut(&token) else {
            return;
        };
        let is_open = pair.step().unwrap_or(false) && pair.update_interests(&self.poller, token).is_ok();
        if !is_open {
            self.connections.remove(&token);
        }
    }

    /// Pauses the listeners when the connection limit is reached, and resumes them when there is capacity
    /// again.
    fn apply_connection_limit(&mut self) -> io::Result<()> {
        let full = self.connections.len() >= self.max_connections;
        if full != self.full {
            self.full = full;
            let interest = EpollInterest::from_flags(!full, false);
            for (token, (listener, _)) in (0..).zip(&self.listeners) {
                self.poller.modify(listener, token, interest)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    /// Starts a relay in a thread. Returns the listener that it forwards connections to, and the relay's address.
    fn start_relay() -> (TcpListener, SocketAddr) {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let outside = TcpListener::bind("127.0.0.1:0").unwrap();
        outside.set_nonblocking(true).unwrap();
        let at = outside.local_addr().unwrap();
        let to = server.local_addr().unwrap();
        thread::spawn(move || run(vec![(outside, to)], 1));
        (server, at)
    }

    #[test]
    fn relays_large_transfers_and_eof_in_both_directions() {
        let (server, at) = start_relay();
        let bytes: Vec<u8> = (0..3_000_000_u32).map(|n| n as u8).collect();
        let sent = bytes.clone();
        let client = thread::spawn(move || {
            let mut stream = TcpStream::connect(at).unwrap();
            stream.write_all(&sent).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            let mut response = Vec::new();
            stream.read_to_end(&mut response).unwrap();
            response
        });
        let (mut stream, _) = server.accept().unwrap();
        let mut request = Vec::new();
        stream.read_to_end(&mut request).unwrap();
        assert!(request == bytes);
        stream.write_all(&request).unwrap();
        drop(stream);
        assert!(client.join().unwrap() == bytes);
    }

    #[test]
    fn closes_connection_if_service_is_not_listening() {
        let (server, at) = start_relay();
        drop(server);
        let mut stream = TcpStream::connect(at).unwrap();
        assert!(matches!(stream.read(&mut [0]), Ok(0) | Err(_)));
    }
}
