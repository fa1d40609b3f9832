//! A DNS server that resolves the names of a hosts file, and forwards all other queries.
//!
//! The server neither blocks nor forks, so that it can run in the event loop of a container's init process.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::task::Poll;
use std::time::Instant;

use sys::poll::FdPollCondition;

use super::message::{DnsQuery, NO_SUCH_NAME, SERVER_FAILURE};
use super::upstream::{ForwardedQuery, MAX_PACKET_BYTES, MessageStream, TIMEOUT, Transport};

/// Beyond this number, the oldest session is dropped, and its client retries. A session has up to two descriptors.
const MAX_SESSIONS: usize = 256;
/// Keeps a flood of queries from delaying the caller's other work.
const MAX_QUERIES_PER_CALL: usize = 32;
pub const MAX_ZONE_FILE_BYTES: u64 = 1 << 20;

/// The server's data, which is read for each query.
pub trait DnsZone {
    /// Returns the names that `client` can resolve, as the text of a hosts file.
    fn hosts(&self, client: IpAddr) -> String;

    /// Returns the servers that resolve the other names for `client`.
    fn upstream(&self, client: IpAddr) -> Vec<SocketAddr>;

    /// Returns whether the upstream servers are blocked on purpose. Their names then do not exist. After any other
    /// error code, musl would wait for its whole timeout.
    fn is_sealed(&self) -> bool;
}

/// Returns the current text of a zone's file, which another process overwrites in place.
pub fn read_zone_file(file: &File) -> String {
    let size = file.metadata().map_or(0, |metadata| metadata.len());
    let mut text = vec![0; size.min(MAX_ZONE_FILE_BYTES) as usize];
    let length = file.read_at(&mut text, 0).unwrap_or(0);
    text.truncate(length);
    String::from_utf8_lossy(&text).into_owned()
}

#[derive(Debug)]
pub struct DnsServer {
    udp: UdpSocket,
    tcp: TcpListener,
    sessions: VecDeque<Session>,
}

/// A TCP connection, or a UDP query that awaits its response.
#[derive(Debug)]
struct Session {
    client: SocketAddr,
    connection: Option<MessageStream>,
    forwarded: Option<ForwardedQuery>,
    deadline: Instant,
}

impl DnsServer {
    pub fn bind(address: SocketAddr) -> io::Result<DnsServer> {
        let tcp = TcpListener::bind(address)?;
        let udp = UdpSocket::bind(tcp.local_addr()?)?;
        tcp.set_nonblocking(true)?;
        udp.set_nonblocking(true)?;
        Ok(DnsServer {
            udp,
            tcp,
            sessions: VecDeque::new(),
        })
    }

    /// [`Self::serve`] is due when one of these descriptors is readable, on one of the [`Self::conditions`], and at
    /// the [`Self::deadline`].
    pub fn listeners(&self) -> [BorrowedFd<'_>; 2] {
        [self.udp.as_fd(), self.tcp.as_fd()]
    }

    pub fn conditions(&self) -> impl Iterator<Item = FdPollCondition<'_>> {
        self.sessions
            .iter()
            .filter_map(|session| match &session.forwarded {
                Some(forwarded) => forwarded.condition(),
                None => Some(FdPollCondition::Readable(
                    session.connection.as_ref()?.stream.as_fd(),
                )),
            })
    }

    /// Returns `None` if the server has no sessions.
    pub fn deadline(&self) -> Option<Instant> {
        self.sessions.iter().map(|session| session.deadline).min()
    }

    pub fn serve(&mut self, zone: &dyn DnsZone, now: Instant) {
        let new_session = |client, connection| Session {
            client,
            connection,
            forwarded: None,
            deadline: now + TIMEOUT,
        };
        if let Ok((stream, client)) = self.tcp.accept()
            && stream.set_nonblocking(true).is_ok()
        {
            self.sessions
                .push_back(new_session(client, Some(MessageStream::new(stream))));
        }
        for _ in 0..MAX_QUERIES_PER_CALL {
            let mut packet = vec![0; MAX_PACKET_BYTES];
            let Ok((length, client)) = self.udp.recv_from(&mut packet) else {
                break;
            };
            packet.truncate(length);
            let mut session = new_session(client, None);
            if session.handle_query(packet, zone, &self.udp).is_ok() && session.forwarded.is_some() {
                self.sessions.push_back(session);
            }
        }
        self.sessions
            .drain(..self.sessions.len().saturating_sub(MAX_SESSIONS));
        self.sessions
            .retain_mut(|session| session.advance(zone, &self.udp, now).unwrap_or(false));
    }
}

impl Session {
    fn handle_query(&mut self, packet: Vec<u8>, zone: &dyn DnsZone, udp: &UdpSocket) -> io::Result<()> {
        let query = DnsQuery::parse(&packet).ok_or(ErrorKind::InvalidData)?;
        if let Some(response) = query.resolve(&zone.hosts(self.client.ip())) {
            return self.respond(&response, udp);
        }
        let transport = match self.connection {
            Some(_) => Transport::Tcp,
            None => Transport::Udp,
        };
        self.forwarded = Some(ForwardedQuery::new(
            packet,
            transport,
            zone.upstream(self.client.ip()),
        ));
        Ok(())
    }

    /// Returns whether the session continues.
    fn advance(&mut self, zone: &dyn DnsZone, udp: &UdpSocket, now: Instant) -> io::Result<bool> {
        if let (Some(connection), None) = (&mut self.connection, &self.forwarded) {
            match connection.receive() {
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(now < self.deadline),
                packet => self.handle_query(packet?, zone, udp)?,
            }
        }
        if let Some(forwarded) = &mut self.forwarded {
            let Poll::Ready(response) = forwarded.poll(now, &mut self.deadline) else {
                return Ok(true);
            };
            let code = if zone.is_sealed() {
                NO_SUCH_NAME
            } else {
                SERVER_FAILURE
            };
            let response = response.or_else(|| Some(DnsQuery::parse(forwarded.query())?.failure(code)));
            self.forwarded = None;
            self.respond(&response.ok_or(ErrorKind::InvalidData)?, udp)?;
        }
        self.deadline = now + TIMEOUT;
        Ok(self.connection.is_some())
    }

    fn respond(&mut self, response: &[u8], udp: &UdpSocket) -> io::Result<()> {
        match &mut self.connection {
            Some(connection) => connection.send(response),
            None => udp.send_to(response, self.client).map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpStream;
    use std::time::Duration;

    use super::*;

    struct Zone(&'static str, Vec<SocketAddr>, bool);

    impl DnsZone for Zone {
        fn hosts(&self, _: IpAddr) -> String {
            self.0.into()
        }

        fn upstream(&self, _: IpAddr) -> Vec<SocketAddr> {
            self.1.clone()
        }

        fn is_sealed(&self) -> bool {
            self.2
        }
    }

    const QUERY: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x03api\0\0\x01\0\x01";
    const ANSWER: [u8; 4] = [192, 0, 2, 7];

    fn server(hosts: &'static str, upstream: &[SocketAddr], is_sealed: bool) -> (DnsServer, Zone) {
        let bind = |_| DnsServer::bind(([127, 0, 0, 1], 0).into()).ok();
        (
            (0..9).find_map(bind).unwrap(),
            Zone(hosts, upstream.into(), is_sealed),
        )
    }

    fn address((server, _): &(DnsServer, Zone)) -> SocketAddr {
        server.udp.local_addr().unwrap()
    }

    /// Sends the query to the first server. Time stands still, so no response can come from a timeout.
    fn look_up(servers: &mut [(DnsServer, Zone)], transport: Transport) -> Vec<u8> {
        let mut query = ForwardedQuery::new(QUERY.into(), transport, vec![address(&servers[0])]);
        let (now, mut deadline) = (Instant::now(), Instant::now());
        while now.elapsed() < Duration::from_secs(20) {
            if let Poll::Ready(response) = query.poll(now, &mut deadline) {
                return response.unwrap();
            }
            servers
                .iter_mut()
                .for_each(|(server, zone)| server.serve(zone, now));
        }
        panic!("no response");
    }

    #[test]
    fn a_failing_server_is_skipped_and_a_stalled_client_blocks_nobody() {
        let (failing, working) = (server("", &[], false), server("192.0.2.7 web api", &[], false));
        let first = server("", &[address(&failing), address(&working)], false);
        let mut stalled = TcpStream::connect(address(&first)).unwrap();
        stalled.write_all(&[0, 9, 1]).unwrap();
        let mut servers = [first, failing, working];
        for transport in [Transport::Udp, Transport::Tcp] {
            assert!(look_up(&mut servers, transport).ends_with(&ANSWER));
        }
        let (first, zone) = &mut servers[0];
        first.serve(zone, Instant::now() + TIMEOUT);
        assert_eq!(first.deadline(), None);
    }

    #[test]
    fn only_a_sealed_zone_denies_the_names_that_it_cannot_resolve() {
        for (is_sealed, code) in [(false, SERVER_FAILURE), (true, NO_SUCH_NAME)] {
            assert_eq!(
                look_up(&mut [server("", &[], is_sealed)], Transport::Udp)[3] & 0x0f,
                code
            );
        }
    }

    #[test]
    fn a_silent_server_is_skipped_after_the_timeout() {
        let (silent, mut working) = (server("", &[], false), server("192.0.2.7 api", &[], false));
        let mut query = ForwardedQuery::new(
            QUERY.into(),
            Transport::Udp,
            vec![address(&silent), address(&working)],
        );
        let (now, mut deadline) = (Instant::now(), Instant::now());
        assert!(
            query.poll(now, &mut deadline).is_pending()
                && query.poll(now + TIMEOUT, &mut deadline).is_pending()
        );
        sys::poll::wait(&working.0.listeners(), Some(now + 5 * TIMEOUT)).unwrap();
        working.0.serve(&working.1, now);
        sys::poll::wait_with_conditions(&[], query.condition(), Some(now + 5 * TIMEOUT)).unwrap();
        assert!(
            matches!(query.poll(now, &mut deadline), Poll::Ready(Some(response)) if response.ends_with(&ANSWER))
        );
    }
}
