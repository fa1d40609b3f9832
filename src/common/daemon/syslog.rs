//! A client for the local syslog daemon.
//!
//! Messages use the RFC 3164 format and are sent as datagrams, like syslog(3) does, or over a stream socket
//! for old daemons. Sending does not block or retry. The caller must handle messages that the daemon does not
//! accept immediately.

use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;
use std::time::SystemTime;

use log::Level;
use sys::clock;

const SYSLOG_SOCKET_PATHS: [&str; 2] = ["/dev/log", "/var/run/syslog"];
/// Maximum datagram size. Syslog daemons accept at least this many bytes.
const MAX_DATAGRAM_BYTES: usize = 8192;

/// Facility names, indexed by their number in `syslog.h`. Unused numbers have an empty name.
const FACILITIES: [&str; 24] = [
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp", "",
    "", "", "", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
];

/// Returns the number of the syslog facility `name`. The name is case-insensitive and may have a `log_`
/// prefix.
pub fn facility(name: &str) -> Option<u8> {
    let name = name.to_ascii_lowercase();
    let name = name.strip_prefix("log_").unwrap_or(&name);
    let found = FACILITIES
        .iter()
        .position(|known| !known.is_empty() && *known == name)?;
    u8::try_from(found).ok()
}

#[derive(Debug)]
enum SyslogSocket {
    Datagrams(UnixDatagram),
    /// A connected stream socket.
    Stream(UnixStream),
}

impl SyslogSocket {
    fn datagrams() -> io::Result<SyslogSocket> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(SyslogSocket::Datagrams(socket))
    }

    /// Connects to `path` with a datagram or stream socket, depending on the type of the listening socket.
    fn connect(path: &Path) -> io::Result<SyslogSocket> {
        let datagrams = SyslogSocket::datagrams()?;
        let SyslogSocket::Datagrams(socket) = &datagrams else {
            return Ok(datagrams);
        };
        match socket.connect(path) {
            Err(e) if e.raw_os_error() == Some(libc::EPROTOTYPE) => {
                let stream = UnixStream::connect(path)?;
                stream.set_nonblocking(true)?;
                Ok(SyslogSocket::Stream(stream))
            }
            connected => connected.map(|()| datagrams),
        }
    }

    /// Sends one message to the connected peer.
    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        match self {
            SyslogSocket::Datagrams(socket) => socket.send(bytes).map(drop),
            // Messages on a stream are NUL-terminated. Send the message and its terminator in a single write.
            SyslogSocket::Stream(stream) => (&mut &*stream).write_all(&[bytes, b"\0"].concat()),
        }
    }
}

/// A client that sends messages to the local syslog daemon.
#[derive(Debug)]
pub struct SyslogClient {
    socket: SyslogSocket,
    /// If true, each message is sent to the path of the syslog socket instead of over a connection, so that
    /// logging still works after the syslog daemon restarts.
    sends_by_path: bool,
    facility: u8,
    tag: String,
}

impl SyslogClient {
    /// Creates a client that logs to the facility `name`. Each message starts with `tag`, conventionally
    /// `NAME[PID]`.
    ///
    /// If the facility is unknown, the error message names the `syslog-facility` configuration key.
    pub fn new(name: &str, tag: String) -> Result<SyslogClient, String> {
        let facility = facility(name).ok_or_else(|| {
            format!("unknown syslog-facility {name:?}, expected a facility such as daemon, user or local0 to local7; \
             logging to files instead")
        })?;
        Ok(SyslogClient {
            socket: SyslogSocket::datagrams()
                .map_err(|e| format!("cannot create a socket for syslog: {e}; logging to files instead"))?,
            sends_by_path: true,
            facility,
            tag,
        })
    }

    /// Connects to the syslog daemon and loads the time zone. A process must call this before it changes its
    /// root directory to a container, because the syslog socket and the time zone file are unreachable
    /// afterwards.
    pub fn connected(mut self) -> SyslogClient {
        let found = SYSLOG_SOCKET_PATHS
            .iter()
            .find_map(|path| SyslogSocket::connect(Path::new(path)).ok());
        if let Some(socket) = found {
            self.socket = socket;
            self.sends_by_path = false;
        }
        clock::preload_time_zone();
        self
    }

    /// Returns whether the socket is connected, so that sending does not need to resolve a host path.
    pub fn is_connected(&self) -> bool {
        !self.sends_by_path
    }

    /// Sends one line. Fails if no daemon is listening or if its queue is full.
    pub fn send(&self, level: Level, line: &str) -> io::Result<()> {
        let bytes = format_packet(self.facility, level, &self.tag, line, SystemTime::now());
        let socket = match &self.socket {
            SyslogSocket::Datagrams(socket) if self.sends_by_path => socket,
            connected => return connected.send(&bytes),
        };
        let mut last_error = io::Error::from_raw_os_error(libc::ENOENT);
        for path in SYSLOG_SOCKET_PATHS {
            let sent = match socket.send_to(&bytes, path) {
                // Open a new connection for each message, because the daemon may be restarted between
                // messages.
                Err(e) if e.raw_os_error() == Some(libc::EPROTOTYPE) => {
                    SyslogSocket::connect(Path::new(path)).and_then(|stream| stream.send(&bytes))
                }
                sent => sent.map(drop),
            };
            match sent {
                Ok(()) => return Ok(()),
                // Several socket paths are tried. Report an error from a socket that exists rather than
                // `ENOENT` from a path that does not.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => last_error = e,
            }
        }
        Err(last_error)
    }
}

impl AsFd for SyslogClient {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.socket {
            SyslogSocket::Datagrams(socket) => socket.as_fd(),
            SyslogSocket::Stream(stream) => stream.as_fd(),
        }
    }
}

/// Formats a message as `<PRIORITY>Mmm dd hh:mm:ss TAG: LINE`, in local time.
fn format_packet(facility: u8, level: Level, tag: &str, line: &str, now: SystemTime) -> Vec<u8> {
    let severity = match level {
        Level::Error => 3,
        Level::Warn => 4,
        Level::Info => 6,
        Level::Debug | Level::Trace => 7,
    };
    let priority = u32::from(facility) * 8 + severity;
    let time =
        clock::local(now).map_or_else(String::new, |time| time.strftime("%b %e %H:%M:%S ").to_string());
    let mut text = format!("<{priority}>{time}{tag}: {line}");
    while text.len() > MAX_DATAGRAM_BYTES {
        text.pop();
    }
    text.into_bytes()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn facility_numbers_match_syslog_h() {
        let number =
            |name: &str, number: libc::c_int| assert_eq!(facility(name), Some((number >> 3) as u8), "{name}");
        number("daemon", libc::LOG_DAEMON);
        number("LOG_DAEMON", libc::LOG_DAEMON);
        number("Log_Local7", libc::LOG_LOCAL7);
        number("local0", libc::LOG_LOCAL0);
        number("ftp", libc::LOG_FTP);
        number("authpriv", libc::LOG_AUTHPRIV);
        for bad in ["", "log_", "local8", "daemon ", "3"] {
            assert_eq!(facility(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn terminates_messages_with_nul_on_stream_socket() {
        use std::io::Read;
        let t = sys::testing::TestTempDir::new();
        let path = t.0.join("log");
        let daemon = std::os::unix::net::UnixListener::bind(&path).unwrap();
        SyslogSocket::connect(&path).unwrap().send(b"<28>one").unwrap();
        let mut received = String::new();
        daemon.accept().unwrap().0.read_to_string(&mut received).unwrap();
        assert_eq!(received, "<28>one\0");
    }

    #[test]
    fn formats_packets_like_syslog() {
        let at = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        let text = String::from_utf8(format_packet(3, Level::Warn, "lithos[7]", "a text", at)).unwrap();
        let (head, rest) = text.split_at(5);
        assert_eq!(
            (head, text.len()),
            ("<28>N", "<28>Nov 14 22:13:20 lithos[7]: a text".len())
        );
        assert!(
            rest.starts_with("ov 1") && rest.ends_with(" lithos[7]: a text"),
            "{text}"
        );
        let early = format_packet(
            16,
            Level::Info,
            "x",
            "y",
            UNIX_EPOCH + Duration::from_secs(40 * 86_400),
        );
        assert!(early.starts_with(b"<134>Feb "), "{early:?}");
        let long = format_packet(3, Level::Error, "x", &"é".repeat(MAX_DATAGRAM_BYTES), at);
        assert!(long.len() <= MAX_DATAGRAM_BYTES && String::from_utf8(long).is_ok());
    }
}
