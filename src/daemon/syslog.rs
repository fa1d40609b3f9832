//! Messages to the syslog daemon of the machine: datagrams of the form of RFC 3164 to its local socket, as
//! syslog(3) sends them, or the same on a stream where an old daemon has one. Nothing here waits or is
//! repeated: what the daemon does not take at once is the caller's to keep.

use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;
use std::time::SystemTime;

use log::Level;

use crate::sys::clock;

/// Where daemons listen.
const SOCKETS: [&str; 2] = ["/dev/log", "/var/run/syslog"];
/// Longest datagram, bytes: daemons take at least so much.
const LONGEST: usize = 8192;

/// Names of facilities, at the place of their number (`syslog.h`); the numbers between are not used.
const FACILITIES: [&str; 24] = [
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp", "",
    "", "", "", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
];

/// The number of a facility: any case, with or without `log_` in front.
pub fn facility(name: &str) -> Option<u8> {
    let name = name.to_ascii_lowercase();
    let name = name.strip_prefix("log_").unwrap_or(&name);
    let found = FACILITIES
        .iter()
        .position(|known| !known.is_empty() && *known == name)?;
    u8::try_from(found).ok()
}

#[derive(Debug)]
enum Socket {
    Datagrams(UnixDatagram),
    /// Connected.
    Stream(UnixStream),
}

impl Socket {
    fn datagrams() -> io::Result<Socket> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Socket::Datagrams(socket))
    }

    /// Of whichever kind listens there.
    fn connect(path: &Path) -> io::Result<Socket> {
        let datagrams = Socket::datagrams()?;
        let Socket::Datagrams(socket) = &datagrams else {
            return Ok(datagrams);
        };
        match socket.connect(path) {
            Err(e) if e.raw_os_error() == Some(libc::EPROTOTYPE) => {
                let stream = UnixStream::connect(path)?;
                stream.set_nonblocking(true)?;
                Ok(Socket::Stream(stream))
            }
            connected => connected.map(|()| datagrams),
        }
    }

    /// To whom it is connected.
    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Socket::Datagrams(socket) => socket.send(bytes).map(drop),
            // In one piece; a NUL is the end of each message there.
            Socket::Stream(stream) => (&mut &*stream).write_all(&[bytes, b"\0"].concat()),
        }
    }
}

/// A way to the daemon.
#[derive(Debug)]
pub struct Syslog {
    socket: Socket,
    /// It is looked for at each message, so that a daemon that has started again is found.
    by_path: bool,
    facility: u8,
    tag: String,
}

impl Syslog {
    /// Messages of the facility of this name begin with the tag: by custom `NAME[PID]`.
    ///
    /// Errors: a text that names the key `syslog-facility`.
    pub fn new(name: &str, tag: String) -> Result<Syslog, String> {
        let facility = facility(name).ok_or_else(|| {
            format!("unknown syslog-facility {name:?}, expected a facility such as daemon, user or local0 to local7; \
             logging to files instead")
        })?;
        Ok(Syslog {
            socket: Socket::datagrams()
                .map_err(|e| format!("cannot create a socket for syslog: {e}; logging to files instead"))?,
            by_path: true,
            facility,
            tag,
        })
    }

    /// For a process that leaves the root of the host, where the daemon can be found, and the time zone: now
    /// or never.
    pub fn connected(mut self) -> Syslog {
        let found = SOCKETS
            .iter()
            .find_map(|path| Socket::connect(Path::new(path)).ok());
        if let Some(socket) = found {
            self.socket = socket;
            self.by_path = false;
        }
        clock::look_up_place();
        self
    }

    /// Nothing of the host may be looked for by path any more: this process is going to leave its root.
    pub fn is_connected(&self) -> bool {
        !self.by_path
    }

    /// Sends one line. Errors: no daemon listens, or it has no room at the moment.
    pub fn send(&self, level: Level, line: &str) -> io::Result<()> {
        let bytes = packet(self.facility, level, &self.tag, line, SystemTime::now());
        let socket = match &self.socket {
            Socket::Datagrams(socket) if self.by_path => socket,
            connected => return connected.send(&bytes),
        };
        let mut last = io::Error::from_raw_os_error(libc::ENOENT);
        for path in SOCKETS {
            let sent = match socket.send_to(&bytes, path) {
                // Each message on a stream of its own: the next daemon may be another.
                Err(e) if e.raw_os_error() == Some(libc::EPROTOTYPE) => {
                    Socket::connect(Path::new(path)).and_then(|stream| stream.send(&bytes))
                }
                sent => sent.map(drop),
            };
            match sent {
                Ok(()) => return Ok(()),
                // The error of a socket that exists says more than the absence of another one.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => last = e,
            }
        }
        Err(last)
    }
}

impl AsFd for Syslog {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.socket {
            Socket::Datagrams(socket) => socket.as_fd(),
            Socket::Stream(stream) => stream.as_fd(),
        }
    }
}

/// `<PRIORITY>Mmm dd hh:mm:ss TAG: LINE`, in local time.
fn packet(facility: u8, level: Level, tag: &str, line: &str, now: SystemTime) -> Vec<u8> {
    const MONTHS: [&str; 12] = [
        "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
    ];
    let severity = match level {
        Level::Error => 3,
        Level::Warn => 4,
        Level::Info => 6,
        Level::Debug | Level::Trace => 7,
    };
    let priority = u32::from(facility) * 8 + severity;
    let time = clock::local(now).map_or_else(String::new, |d| {
        let month = MONTHS.get(usize::from(d.month).wrapping_sub(1)).unwrap_or(&"Jan");
        format!(
            "{month} {:2} {:02}:{:02}:{:02} ",
            d.day, d.hour, d.minute, d.second
        )
    });
    let mut text = format!("<{priority}>{time}{tag}: {line}");
    while text.len() > LONGEST {
        text.pop();
    }
    text.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    #[test]
    fn facilities_have_the_numbers_of_syslog_h() {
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
    fn a_daemon_with_a_stream_hears_the_same_with_a_nul_behind_it() {
        use std::io::Read;
        let t = crate::sys::fs::tests::Temp::new();
        let path = t.0.join("log");
        let daemon = std::os::unix::net::UnixListener::bind(&path).unwrap();
        Socket::connect(&path).unwrap().send(b"<28>one").unwrap();
        let mut heard = String::new();
        daemon.accept().unwrap().0.read_to_string(&mut heard).unwrap();
        assert_eq!(heard, "<28>one\0");
    }

    #[test]
    fn packets_are_those_of_syslog() {
        let at = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        let text = String::from_utf8(packet(3, Level::Warn, "lithos[7]", "a text", at)).unwrap();
        let (head, rest) = text.split_at(5);
        assert_eq!(
            (head, text.len()),
            ("<28>N", "<28>Nov 14 22:13:20 lithos[7]: a text".len())
        );
        assert!(
            rest.starts_with("ov 1") && rest.ends_with(" lithos[7]: a text"),
            "{text}"
        );
        let early = packet(
            16,
            Level::Info,
            "x",
            "y",
            UNIX_EPOCH + Duration::from_secs(40 * 86_400),
        );
        assert!(early.starts_with(b"<134>Feb "), "{early:?}");
        let long = packet(3, Level::Error, "x", &"é".repeat(LONGEST), at);
        assert!(long.len() <= LONGEST && String::from_utf8(long).is_ok());
    }
}
