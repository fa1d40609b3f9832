//! A non-blocking connection to one carbon server, with name resolution and automatic reconnection.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::{Child, Stdio};

use nix::sys::socket::{setsockopt, sockopt::TcpUserTimeout};

use crate::sys::poller::{Events, Interest, Poller};
use crate::sys::{connect, names};

/// Initial and maximum delay before a reconnection attempt.
const PAUSE: (u64, u64) = (100, 30_000);
/// Timeout for resolving the host name, for connecting, and for a write that makes no progress.
const PATIENCE: u64 = 30_000;

/// Interval at which the host name of an open connection is resolved again to detect an address change.
const RECHECK: u64 = 60_000;

/// A non-blocking TCP connection to a carbon server that reconnects with exponential backoff.
pub struct Link {
    host: String,
    port: u16,
    poller: Poller,
    token: u64,
    state: State,
    /// Resolved addresses that have not been tried yet. The last element is tried next.
    untried: Vec<IpAddr>,
    /// Data that has not been written to the socket yet.
    rest: Vec<u8>,
    /// Delay before the next connection attempt.
    pause: u64,
    /// The `getent` process, if any, that is resolving the host name again for an open connection.
    recheck: Option<Child>,
    next_recheck: u64,
}

/// The state of a connection to a carbon server. Each variant holds a monotonic time in milliseconds.
enum State {
    /// Waiting until the given time before the next connection attempt.
    Pausing(u64),
    /// Resolving the host name, until the given deadline. The `getent` child process follows the system's
    /// resolver configuration and may be slow.
    Asking(Child, u64),
    Connecting(TcpStream, u64),
    /// Connected. Holds the time at which a write last made progress.
    Open(TcpStream, u64),
}

impl Link {
    /// Creates a connection that starts to connect on the first call to `tick`.
    pub fn new(host: &str, port: u16, poller: &Poller, token: u64, now: u64) -> Link {
        Link {
            host: host.to_string(),
            port,
            poller: poller.clone(),
            token,
            state: State::Pausing(now),
            untried: Vec::new(),
            rest: Vec::new(),
            pause: PAUSE.0,
            recheck: None,
            next_recheck: now + RECHECK,
        }
    }

    /// Returns true if the connection is established.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open(..))
    }

    /// Returns true if the connection is open and all buffered data has been written.
    pub fn wants_more(&self) -> bool {
        self.is_open() && self.rest.is_empty()
    }

    /// Returns the monotonic time at which `tick` must be called even if there are no I/O events.
    pub fn deadline(&self) -> Option<u64> {
        match self.state {
            State::Pausing(until) | State::Asking(_, until) | State::Connecting(_, until) => Some(until),
            State::Open(_, moved) => (!self.rest.is_empty()).then_some(moved + PATIENCE),
        }
    }

    /// Starts sending `data`. Call this only if `is_ready_to_write` returns true.
    pub fn write(&mut self, text: Vec<u8>, now: u64) {
        self.rest = text;
        if let State::Open(_, moved) = &mut self.state {
            *moved = now;
        }
        // A write error recurs in the next tick and is handled there.
        let _ = self.flush(now);
    }

    /// Advances the connection state machine. If the connection failed and must be reopened, returns the
    /// reason.
    pub fn turn(&mut self, events: &Events, now: u64) -> Option<String> {
        let event = events.iter().find(|event| event.token == self.token);
        let result = match &self.state {
            State::Pausing(until) if now >= *until => self.look_up(now),
            State::Asking(..) | State::Connecting(..) if event.is_some() => self.go_on(now),
            State::Asking(_, until) | State::Connecting(_, until) if now >= *until => Err(
                "the connection attempt timed out; check `host`, `port` and any firewall between \
                     this node and the server"
                    .into(),
            ),
            State::Open(..) if event.is_some_and(|event| event.readable) => self.heard(),
            State::Open(_, moved) if !self.rest.is_empty() && now >= moved + PATIENCE => Err(
                "timed out while sending: the server is not reading data; check its load and its log".into(),
            ),
            State::Open(..) => self.flush(now).map_err(|e| e.to_string()),
            _ => Ok(()),
        };
        let moved = || "the host name now resolves to a different address".to_string();
        let mut why = result.err().or_else(|| self.has_moved(now).then(moved))?;
        while let Some(address) = self.untried.pop() {
            why = self.connect(address, now).err()?;
        }
        self.rest.clear();
        self.stop_asking();
        self.state = State::Pausing(now + self.pause);
        self.pause = (self.pause * 2).min(PAUSE.1);
        Some(why)
    }

    /// Returns true if the host name no longer resolves to the connected address.
    ///
    /// This check is needed because the old server may keep accepting data. A failed lookup does not count as
    /// a change.
    fn has_moved(&mut self, now: u64) -> bool {
        let State::Open(stream, _) = &self.state else {
            return false;
        };
        let done = self
            .recheck
            .take_if(|child| !matches!(child.try_wait(), Ok(None)));
        if let Some(output) = done.and_then(|child| child.wait_with_output().ok()) {
            let all = names::listed(&String::from_utf8_lossy(&output.stdout));
            return !all.is_empty() && stream.peer_addr().is_ok_and(|peer| !all.contains(&peer.ip()));
        }
        if now >= self.next_recheck && self.host.parse::<IpAddr>().is_err() {
            self.stop_asking();
            self.next_recheck = now + RECHECK;
            self.recheck = names::getent(&self.host).stdout(Stdio::piped()).spawn().ok();
        }
        false
    }

    fn stop_asking(&mut self) {
        let mut recheck = self.recheck.take();
        let asking = match &mut self.state {
            State::Asking(child, _) => Some(child),
            _ => None,
        };
        for child in asking.into_iter().chain(&mut recheck) {
            // The process may already have exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    fn look_up(&mut self, now: u64) -> Result<(), String> {
        if let Ok(address) = self.host.parse() {
            return self.connect(address, now);
        }
        let child = names::getent(&self.host).stdout(Stdio::piped()).spawn();
        let child = child.map_err(|e| {
            format!("cannot run getent to resolve the host name: {e}; use an IP address instead")
        })?;
        let added = child
            .stdout
            .as_ref()
            .map(|output| self.poller.add(output, self.token, Interest::Read));
        self.state = State::Asking(child, now + PATIENCE);
        added.transpose().map(drop).map_err(|e| e.to_string())
    }

    fn connect(&mut self, address: IpAddr, now: u64) -> Result<(), String> {
        let stream = connect::begin(SocketAddr::new(address, self.port)).map_err(|e| e.to_string())?;
        // Without this timeout, the kernel retransmits to a dead server for about 15 minutes.
        let _ = setsockopt(&stream, TcpUserTimeout, &(PATIENCE as u32));
        let added = self.poller.add(&stream, self.token, Interest::Write);
        self.state = State::Connecting(stream, now + PATIENCE);
        added.map_err(|e| e.to_string())
    }

    /// Handles an I/O event while the host name is being resolved or the connection is being established.
    fn go_on(&mut self, now: u64) -> Result<(), String> {
        match std::mem::replace(&mut self.state, State::Pausing(now)) {
            State::Asking(child, _) => {
                // `getent` writes all of its output just before it exits, so this wait is short.
                let output = child.wait_with_output().map_err(|e| e.to_string())?;
                let text = String::from_utf8_lossy(&output.stdout);
                self.untried = names::listed(&text).into_iter().rev().collect();
                let address = self.untried.pop().ok_or(
                    "cannot resolve the host name; check `host` in the carbon configuration and the DNS \
                     settings of this node",
                )?;
                self.connect(address, now)
            }
            State::Connecting(stream, until) => match connect::is_connected(&stream) {
                Ok(true) => {
                    self.poller
                        .change(&stream, self.token, Interest::Read)
                        .map_err(|e| e.to_string())?;
                    self.state = State::Open(stream, now);
                    self.untried.clear();
                    Ok(())
                }
                Ok(false) => {
                    self.state = State::Connecting(stream, until);
                    Ok(())
                }
                Err(e) => Err(e.to_string()),
            },
            state => {
                self.state = state;
                Ok(())
            }
        }
    }

    /// Handles a readable socket. carbon never sends data, so both data and end of file are errors.
    fn heard(&mut self) -> Result<(), String> {
        let State::Open(stream, _) = &mut self.state else {
            return Ok(());
        };
        match stream.read(&mut [0; 512]) {
            Ok(0) => Err(
                "the server closed the connection; the agent will reconnect, but check the server's log \
                 if this repeats"
                    .into(),
            ),
            Ok(_) => {
                Err("the server sent data, so it is not a carbon server; check `host` and `port`".into())
            }
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(e) => Err(e.to_string()),
        }
    }

    fn flush(&mut self, now: u64) -> io::Result<()> {
        let State::Open(stream, moved) = &mut self.state else {
            return Ok(());
        };
        let waited = !self.rest.is_empty();
        while !self.rest.is_empty() {
            match stream.write(&self.rest) {
                Ok(count) => {
                    self.rest.drain(..count);
                    (*moved, self.pause) = (now, PAUSE.0);
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) => return Err(e),
            }
        }
        if waited {
            let wish = Interest::of(true, !self.rest.is_empty());
            self.poller.change(&*stream, self.token, wish)?;
        }
        Ok(())
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.stop_asking();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_connection_is_left_when_its_name_has_another_address() {
        let poller = Poller::new().unwrap();
        for (address, moved) in [("127.0.0.1:0", false), ("127.0.0.2:0", true)] {
            let server = TcpListener::bind(address).unwrap();
            let address = server.local_addr().unwrap();
            let mut link = Link::new("localhost", address.port(), &poller, 1, 0);
            link.state = State::Open(TcpStream::connect(address).unwrap(), 0);
            assert!(link.turn(&Events::new(), RECHECK - 1).is_none() && link.recheck.is_none());
            assert_eq!(link.turn(&Events::new(), RECHECK), None);
            link.recheck.as_mut().unwrap().wait().unwrap();
            assert_eq!(link.turn(&Events::new(), RECHECK).is_some(), moved);
            assert_eq!(link.is_open(), !moved);
        }
    }
}
