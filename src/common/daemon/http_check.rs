//! HTTP health checks: the syntax of their target, and a request that never blocks.
//!
//! A check sends `GET PATH` with `Host: localhost` and passes on a status from 200 to 399. It does not follow
//! redirects and does not support TLS.
//!
//! The check of a public service has the headers that the proxy sends. Otherwise a redirect to HTTPS would hide
//! a broken service. If the service rejects that request, the check falls back to `localhost`, because some
//! services hide their health endpoint from visitors.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::str::FromStr;
use std::time::{Duration, Instant};

use sys::connect;
use sys::poll::{FdPollCondition, wait_with_conditions};
use ureq_proto::parser::{try_parse_partial_response, try_parse_response};

/// A request of this size always fits into the send buffer of a new socket.
pub(super) const MAX_PATH_BYTES: usize = 1024;
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const MAX_INTERIM_HEADERS: usize = 256;
/// Time allowed for the rest of the response after the status line. Closing the connection earlier would make
/// many servers log a broken pipe.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// The port and path of an HTTP check, written as `PORT`, `PORT/PATH` or `:PORT/PATH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpCheckTarget {
    pub port: u16,
    /// Starts with `/` and contains only visible ASCII characters, so it cannot add lines to the request.
    path: String,
    /// The domain under which visitors reach the service. It contains only visible ASCII characters too.
    domain: Option<String>,
}

impl FromStr for HttpCheckTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<HttpCheckTarget, String> {
        let target = text.strip_prefix(':').unwrap_or(text);
        let (port, path) = target.split_once('/').unwrap_or((target, ""));
        let is_number = port.bytes().all(|byte| byte.is_ascii_digit());
        let Some(port) = port.parse().ok().filter(|port| is_number && *port > 0) else {
            return Err(format!(
                "{text:?} does not start with a port from 1 to 65535; write PORT or PORT/PATH, such as 8000/health"
            ));
        };
        if path.len() >= MAX_PATH_BYTES || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!(
                "{text:?} has an invalid path; use at most {MAX_PATH_BYTES} characters, and percent-encode spaces \
                 and characters outside ASCII"
            ));
        }
        Ok(HttpCheckTarget {
            port,
            path: format!("/{path}"),
            domain: None,
        })
    }
}

impl HttpCheckTarget {
    pub fn path(&self) -> &str {
        &self.path
    }

    pub fn set_domain(&mut self, domain: &str) {
        let is_valid = domain.len() <= MAX_PATH_BYTES && domain.bytes().all(|byte| byte.is_ascii_graphic());
        self.domain = is_valid.then(|| domain.into());
    }

    fn request(&self) -> String {
        let origin = match &self.domain {
            Some(domain) => {
                format!("Host: {domain}\r\nX-Forwarded-Host: {domain}\r\nX-Forwarded-Proto: https")
            }
            None => "Host: localhost".into(),
        };
        format!(
            "GET {} HTTP/1.1\r\n{origin}\r\nUser-Agent: health-check\r\nAccept: */*\r\nConnection: close\r\n\r\n",
            self.path
        )
    }

    /// Runs the check against `address` and waits for the result.
    pub fn check(&self, address: SocketAddr, timeout: Duration) -> Result<(), HttpCheckError> {
        let mut request = HttpCheckRequest::begin(address, self, Instant::now() + timeout)?;
        loop {
            wait_with_conditions(&[], [request.poll_condition()], Some(request.deadline()))
                .map_err(HttpCheckError::Io)?;
            if let Some(result) = request.poll(Instant::now()) {
                return result;
            }
        }
    }
}

impl fmt::Display for HttpCheckTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, ":{}{}", self.port, self.path)
    }
}

/// The reason why an HTTP check did not pass.
#[derive(Debug)]
pub enum HttpCheckError {
    Status(u16),
    InvalidResponse,
    TimedOut,
    Io(io::Error),
}

impl fmt::Display for HttpCheckError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HttpCheckError::Status(status) => write!(f, "status {status}"),
            HttpCheckError::InvalidResponse => f.write_str("no valid HTTP response"),
            HttpCheckError::TimedOut => f.write_str("timed out"),
            HttpCheckError::Io(e) => e.fmt(f),
        }
    }
}

/// An HTTP check in progress. Wait for `poll_condition` until `deadline`, and call `poll` until it returns a
/// result.
#[derive(Debug)]
pub struct HttpCheckRequest {
    exchange: HttpExchange,
    /// The arguments of `begin` for the check with `localhost`.
    fallback: Option<(SocketAddr, HttpCheckTarget, Instant)>,
}

impl HttpCheckRequest {
    /// Starts connecting to `address`, which replaces the port of `target`. The check fails at `deadline`.
    pub fn begin(
        address: SocketAddr,
        target: &HttpCheckTarget,
        deadline: Instant,
    ) -> Result<HttpCheckRequest, HttpCheckError> {
        let mut local = target.clone();
        let fallback = local.domain.take().map(|_| (address, local, deadline));
        Ok(HttpCheckRequest {
            exchange: HttpExchange::begin(address, target.request(), deadline)?,
            fallback,
        })
    }

    pub fn poll_condition(&self) -> FdPollCondition<'_> {
        self.exchange.poll_condition()
    }

    pub fn deadline(&self) -> Instant {
        self.exchange.deadline
    }

    /// Continues the request. Returns `None` while the result is pending.
    pub fn poll(&mut self, now: Instant) -> Option<Result<(), HttpCheckError>> {
        let result = self.exchange.poll(now)?;
        let is_rejected = match &result {
            Ok(status) => (400..500).contains(status),
            // A service that has refused the connection may listen a moment later, and redirect `localhost` to HTTPS.
            Err(error) => self.exchange.request.is_none() && !matches!(error, HttpCheckError::TimedOut),
        };
        if let Some((address, target, deadline)) = self.fallback.take().filter(|_| is_rejected) {
            return HttpCheckRequest::begin(address, &target, deadline)
                .map(|next| *self = next)
                .err()
                .map(Err);
        }
        Some(result.and_then(|status| match status {
            200..=399 => Ok(()),
            _ => Err(HttpCheckError::Status(status)),
        }))
    }
}

pub trait ByteStream: Read + Write + fmt::Debug {}

impl<T: Read + Write + fmt::Debug> ByteStream for T {}

/// Puts TLS for a host name on top of a connection. The caller provides it, because only verwalter links a TLS library.
pub type TlsConnector = fn(TcpStream, &str) -> io::Result<Box<dyn ByteStream>>;

/// One request and its response, on a connection of their own.
#[derive(Debug)]
pub struct HttpExchange {
    stream: TcpStream,
    /// Replaces `stream` for the request and the response.
    encrypted: Option<Box<dyn ByteStream>>,
    /// The request, until it has been sent.
    request: Option<String>,
    /// The status line, the headers and the start of the body, without interim responses.
    pub response: Vec<u8>,
    pub deadline: Instant,
}

impl HttpExchange {
    pub fn begin(
        address: SocketAddr,
        request: String,
        deadline: Instant,
    ) -> Result<HttpExchange, HttpCheckError> {
        Ok(HttpExchange {
            stream: connect::begin(address).map_err(HttpCheckError::Io)?,
            encrypted: None,
            request: Some(request),
            response: Vec::new(),
            deadline,
        })
    }

    /// The caller must then call `poll` at intervals, because `poll_condition` does not cover the handshake.
    pub fn encrypt(&mut self, connect: TlsConnector, host: &str) -> Result<(), HttpCheckError> {
        let encrypted = self.stream.try_clone().and_then(|stream| connect(stream, host));
        self.encrypted = Some(encrypted.map_err(HttpCheckError::Io)?);
        Ok(())
    }

    pub fn poll_condition(&self) -> FdPollCondition<'_> {
        match self.request {
            Some(_) => FdPollCondition::Connected(self.stream.as_fd()),
            None => FdPollCondition::Readable(self.stream.as_fd()),
        }
    }

    /// Returns the status of the response, or `None` while it is pending.
    pub fn poll(&mut self, now: Instant) -> Option<Result<u16, HttpCheckError>> {
        let transferred = self.transfer();
        let is_pending = matches!(&transferred, Err(e) if e.kind() == io::ErrorKind::WouldBlock);
        let status = final_status(&mut self.response);
        if is_pending && now < self.deadline {
            if status.is_some() {
                self.deadline = self.deadline.min(now + DRAIN_TIMEOUT);
            }
            return None;
        }
        Some(match (status, transferred) {
            (Some(status), _) => Ok(status),
            (None, _) if is_pending => Err(HttpCheckError::TimedOut),
            (None, Ok(())) => Err(HttpCheckError::InvalidResponse),
            (None, Err(e)) => Err(HttpCheckError::Io(e)),
        })
    }

    /// Sends the request and reads the response to its end or to the size limit. Fails with `WouldBlock` until
    /// then.
    fn transfer(&mut self) -> io::Result<()> {
        if self.request.is_some() && !connect::is_connected(&self.stream)? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let stream: &mut dyn ByteStream = match &mut self.encrypted {
            Some(encrypted) => encrypted,
            None => &mut self.stream,
        };
        if let Some(request) = &self.request {
            stream.write_all(request.as_bytes())?;
            self.request = None;
        }
        let remaining = MAX_RESPONSE_BYTES.saturating_sub(self.response.len());
        stream
            .take(remaining as u64)
            .read_to_end(&mut self.response)
            .map(drop)
    }
}

/// Removes interim responses such as `103 Early Hints` from `response`, and returns the final status. Returns `None` if
/// its status line is incomplete or invalid.
///
/// The headers are not parsed. ureq-proto rejects some that the proxy accepts, such as folded ones, and a healthy service
/// must not fail its check for them.
fn final_status(response: &mut Vec<u8>) -> Option<u16> {
    loop {
        let line_end = response.iter().position(|byte| *byte == b'\n')?;
        let status = try_parse_partial_response::<0>(&response[..line_end])
            .ok()??
            .status();
        if !status.is_informational() {
            return Some(status.as_u16());
        }
        let (length, _) = try_parse_response::<MAX_INTERIM_HEADERS>(response).ok()??;
        response.drain(..length);
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener};

    use super::*;

    #[test]
    fn parses_targets() {
        for (text, expected) in [
            ("8000", ":8000/"),
            (":80", ":80/"),
            ("80/a/b?c=d", ":80/a/b?c=d"),
            (":80/up", ":80/up"),
        ] {
            assert_eq!(text.parse::<HttpCheckTarget>().unwrap().to_string(), expected);
        }
        let long = format!("80/{}", "a".repeat(MAX_PATH_BYTES));
        for text in [
            "",
            "/up",
            "0",
            "+80",
            "65536",
            "host:80",
            "http://localhost:80/",
            "80/a b",
            "80/\r\nX:1",
            "80/é",
            &long,
        ] {
            assert!(text.parse::<HttpCheckTarget>().is_err(), "{text:?}");
        }
    }

    fn wait(request: &HttpCheckRequest) {
        wait_with_conditions(&[], [request.poll_condition()], Some(request.deadline())).unwrap();
    }

    /// Starts a check and returns it with the server's end of the connection, after the request has arrived.
    fn begin() -> (HttpCheckRequest, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (target, deadline) = ("1/up".parse().unwrap(), Instant::now() + Duration::from_secs(30));
        let mut request = HttpCheckRequest::begin(listener.local_addr().unwrap(), &target, deadline).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        wait(&request);
        assert!(request.poll(Instant::now()).is_none());
        let mut received = [0; 512];
        assert!(server.read(&mut received).unwrap() > 0);
        assert!(received.starts_with(b"GET /up HTTP/1.1\r\nHost: localhost\r\n"));
        (request, server)
    }

    fn finish(mut request: HttpCheckRequest) -> Result<(), String> {
        loop {
            wait(&request);
            if let Some(result) = request.poll(Instant::now()) {
                return result.map_err(|e| e.to_string());
            }
        }
    }

    #[test]
    fn result_depends_on_the_final_status() {
        for (response, expected) in [
            ("HTTP/1.1 200 OK\r\n\r\nbody", Ok(())),
            ("HTTP/1.0 399\n\n", Ok(())),
            ("HTTP/1.1 200 OK\n", Ok(())),
            (
                "HTTP/1.1 200 OK\r\nX: a\r\n folded\r\nnot a header\r\n\r\n",
                Ok(()),
            ),
            ("HTTP/1.1 400 Bad Request\r\n\r\n", Err("status 400")),
            (
                "HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 500 x\r\n\r\n",
                Err("status 500"),
            ),
            ("HTTP/1.1 200", Err("no valid HTTP response")),
            ("-ERR 200 unknown command\r\n", Err("no valid HTTP response")),
            ("", Err("no valid HTTP response")),
        ] {
            let (request, mut server) = begin();
            server.write_all(response.as_bytes()).unwrap();
            server.shutdown(Shutdown::Write).unwrap();
            assert_eq!(finish(request), expected.map_err(String::from), "{response:?}");
        }
    }

    #[test]
    fn a_public_service_gets_the_headers_of_the_proxy() {
        for (to_visitors, to_localhost, expected) in [
            (500, 301, Err("status 500")),
            (200, 400, Ok(())),
            (403, 200, Ok(())),
            (404, 404, Err("status 404")),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let server = std::thread::spawn(move || {
                for _ in 0..1 + usize::from((400..500).contains(&to_visitors)) {
                    let (mut stream, _) = listener.accept().unwrap();
                    let mut received = [0; 512];
                    let length = stream.read(&mut received).unwrap();
                    let request = String::from_utf8_lossy(&received[..length]);
                    let headers = ["\nHost: shop.example.com\r", "\nX-Forwarded-Proto: https\r"];
                    let is_public = headers.iter().all(|header| request.contains(header));
                    let status = if is_public { to_visitors } else { to_localhost };
                    write!(stream, "HTTP/1.1 {status}\r\n\r\n").unwrap();
                }
            });
            let mut target: HttpCheckTarget = "1/up".parse().unwrap();
            target.set_domain("shop.example.com");
            let result = target.check(address, Duration::from_secs(30));
            assert_eq!(result.map_err(|e| e.to_string()), expected.map_err(String::from));
            server.join().unwrap();
        }
    }

    #[test]
    fn a_refused_connection_is_not_repeated_as_localhost() {
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let mut target: HttpCheckTarget = "1/up".parse().unwrap();
        target.set_domain("shop.example.com");
        let deadline = Instant::now() + Duration::from_secs(30);
        let mut request = HttpCheckRequest::begin(address, &target, deadline).unwrap();
        wait(&request);
        let _listener = TcpListener::bind(address).unwrap();
        assert!(matches!(
            request.poll(Instant::now()),
            Some(Err(HttpCheckError::Io(_)))
        ));
    }

    #[test]
    fn silent_server_times_out_and_endless_response_passes() {
        let (mut request, _server) = begin();
        assert!(matches!(
            request.poll(request.deadline()),
            Some(Err(HttpCheckError::TimedOut))
        ));

        let (mut request, mut server) = begin();
        server.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        wait(&request);
        let now = Instant::now();
        assert!(request.poll(now).is_none());
        assert!(matches!(request.poll(now + DRAIN_TIMEOUT), Some(Ok(()))));
    }
}
