//! A blocking HTTP client with which the command-line tools call the daemons. It can run many requests
//! concurrently.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flate2::read::GzDecoder;
use serde_json::Value;
use sys::poller::{EpollEventBuffer, EpollPoller};
use sys::time::{MonotonicTime, UnixTime};

use crate::auth::{self, SignedRequestParts};
use crate::http::{
    HttpClient, HttpMethod, HttpRequestId, HttpTunnel, OutgoingHttpRequest, ReceivedHttpResponse,
};
use crate::{ClusterSecretKey, read_access};

/// Lifetime of a request signature that contains an expiry time instead of a server challenge. The lifetime
/// is long enough to allow for clock skew.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(60);
/// Idle timeout for GET requests, which a daemon can serve without lengthy work.
const GET_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// Adds an `Authorization` header to a GET request for `path`, if there is a key.
pub fn sign_get(
    call: OutgoingHttpRequest,
    key: Option<&ClusterSecretKey>,
    path: &str,
) -> OutgoingHttpRequest {
    let Some(key) = key else {
        return call;
    };
    let parts = SignedRequestParts {
        method: "GET",
        path,
        body: &[],
    };
    call.header(
        "Authorization",
        &auth::sign_request(key, parts, &signature_expiry()),
    )
}

/// Adds the cluster's read token to a request from one daemon to another, if there is a key.
pub fn with_read_token(call: OutgoingHttpRequest, key: Option<&ClusterSecretKey>) -> OutgoingHttpRequest {
    match key {
        Some(key) => call.header(read_access::READ_TOKEN_HEADER, &read_access::read_token(key)),
        None => call,
    }
}

/// The reason why a request to a daemon failed. Each variant holds the message for the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DaemonApiError {
    /// No program listens at the address. The message starts with the address.
    ConnectionRefused(String),
    /// The connection failed or timed out before a complete response arrived. The message starts with the
    /// address.
    ConnectionFailed(String),
    /// The daemon responded with an error or with invalid JSON, or polling failed. The message does not
    /// contain the address.
    Other(String),
}

impl DaemonApiError {
    /// Converts an error from [`HttpClient::next_result`].
    fn from_connection_error(error: io::Error) -> DaemonApiError {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => DaemonApiError::ConnectionRefused(error.to_string()),
            _ => DaemonApiError::ConnectionFailed(error.to_string()),
        }
    }
}

impl fmt::Display for DaemonApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (DaemonApiError::ConnectionRefused(message)
        | DaemonApiError::ConnectionFailed(message)
        | DaemonApiError::Other(message)) = self;
        f.write_str(message)
    }
}

/// A daemon's response with any HTTP status, or the reason why there is none.
pub type DaemonResponseResult = Result<ReceivedHttpResponse, DaemonApiError>;

/// A blocking client for the HTTP APIs of cantal and verwalter.
pub struct DaemonApiClient {
    poller: EpollPoller,
    client: HttpClient,
    key: Option<ClusterSecretKey>,
    login: Option<String>,
    post_timeout: Duration,
}

impl DaemonApiClient {
    /// Creates a client. `key` signs requests that change state or read secrets. `post_timeout` is the
    /// idle timeout of POST requests.
    ///
    /// Fails if no file descriptor is available.
    pub fn new(key: Option<ClusterSecretKey>, post_timeout: Duration) -> Result<DaemonApiClient, String> {
        let poller = EpollPoller::new().map_err(|e| {
            format!("cannot create an epoll instance: {e}; check the open file limit (`ulimit -n`)")
        })?;
        Ok(DaemonApiClient {
            client: HttpClient::new(&poller, 1),
            poller,
            key,
            login: None,
            post_timeout,
        })
    }

    /// Sends every request through `tunnel`, with the token `login`.
    pub fn through_tunnel(mut self, tunnel: Rc<dyn HttpTunnel>, login: String) -> DaemonApiClient {
        self.client.set_tunnel(tunnel);
        self.login = Some(login);
        self
    }

    /// Sends all requests concurrently and returns the responses in request order.
    pub fn send_all(&mut self, calls: Vec<OutgoingHttpRequest>) -> Vec<DaemonResponseResult> {
        let ids: Vec<_> = calls.into_iter().map(|call| self.send(call)).collect();
        let mut responses = BTreeMap::new();
        while responses.len() < ids.len() {
            match self.receive() {
                Ok((id, response)) => drop(responses.insert(id, response)),
                Err(reason) => responses.extend(
                    ids.iter()
                        .map(|id| (*id, Err(DaemonApiError::Other(reason.clone())))),
                ),
            }
        }
        let response = |id| responses.remove(id).unwrap_or_else(no_response);
        ids.iter().map(response).collect()
    }

    /// Starts a request without waiting for the response.
    pub fn send(&mut self, call: OutgoingHttpRequest) -> HttpRequestId {
        self.client.send(match &self.login {
            Some(login) => call.header(auth::LOGIN_HEADER, login),
            None => call,
        })
    }

    /// Waits for the next response. At least one request must be in flight. Fails if polling fails.
    pub fn receive(&mut self) -> Result<(HttpRequestId, DaemonResponseResult), String> {
        loop {
            if let Some(received) = self.receive_until(None)? {
                return Ok(received);
            }
        }
    }

    /// Like `receive`, but returns `None` at `deadline`. The requests stay in flight.
    pub fn receive_until(
        &mut self,
        deadline: Option<MonotonicTime>,
    ) -> Result<Option<(HttpRequestId, DaemonResponseResult)>, String> {
        let mut events = EpollEventBuffer::new();
        loop {
            if let Some((id, response)) = self.client.next_result() {
                return Ok(Some((
                    id,
                    response.map_err(DaemonApiError::from_connection_error),
                )));
            }
            if deadline.is_some_and(|deadline| MonotonicTime::now() >= deadline) {
                return Ok(None);
            }
            self.poller
                .wait(
                    &mut events,
                    self.client.deadline().into_iter().chain(deadline).min(),
                )
                .map_err(|e| {
                    format!("cannot wait for a response: {e}; try again, and report a bug if this repeats")
                })?;
            self.client.process_events(&events);
        }
    }

    /// Builds a signed GET request for `path`, which must not be percent-encoded.
    ///
    /// The request is signed because the response may contain secrets. The signature can be replayed, but
    /// that is harmless: an eavesdropper who captured the request has also seen the response.
    pub fn signed_get_request(&self, address: SocketAddr, path: &str) -> OutgoingHttpRequest {
        sign_get(get_request(address, path), self.key.as_ref(), path)
    }

    /// Fetches `path` and returns the JSON response.
    pub fn get(&mut self, address: SocketAddr, path: &str) -> Result<Value, DaemonApiError> {
        parse_json_response(self.send_and_wait(self.signed_get_request(address, path))?)
            .map_err(DaemonApiError::Other)
    }

    /// Posts `body` to `path`, which must not be percent-encoded, and returns the JSON response.
    pub fn post(&mut self, address: SocketAddr, path: &str, body: &Value) -> Result<Value, DaemonApiError> {
        let body = body.to_string().into_bytes();
        let call = OutgoingHttpRequest::new(HttpMethod::Post, address, &percent_encode_path(path))
            .idle_timeout(self.post_timeout)
            .max_response_bytes(MAX_RESPONSE_BYTES);
        let mut response = self.send_and_wait(call.clone().body("application/json", body.clone()))?;
        let challenge = response
            .headers
            .get("www-authenticate")
            .and_then(auth::parse_challenge);
        if let (401, Some(key), Some(challenge)) = (response.status, &self.key, challenge) {
            let parts = SignedRequestParts {
                method: "POST",
                path,
                body: &body,
            };
            let call = call.header("Authorization", &auth::sign_request(key, parts, challenge));
            response = self.send_and_wait(call.body("application/json", body))?;
        }
        parse_json_response(response).map_err(DaemonApiError::Other)
    }

    /// Sends one request and waits for its response.
    pub fn send_and_wait(&mut self, call: OutgoingHttpRequest) -> DaemonResponseResult {
        self.send_all(vec![call]).pop().unwrap_or_else(no_response)
    }
}

fn no_response() -> DaemonResponseResult {
    Err(DaemonApiError::Other("no response".into()))
}

/// Returns the expiry of a request that is signed now, as Unix time in seconds.
fn signature_expiry() -> String {
    (UnixTime::now() + SIGNATURE_LIFETIME).as_secs().to_string()
}

/// Builds a POST request with a JSON body from one daemon to another, signed if there is a key. The signature
/// can be replayed until it expires, so the request must be idempotent, and its receiver must use
/// [`auth::authenticate`].
pub fn signed_post(
    address: SocketAddr,
    path: &str,
    body: Vec<u8>,
    key: Option<&ClusterSecretKey>,
) -> OutgoingHttpRequest {
    let mut call = OutgoingHttpRequest::new(HttpMethod::Post, address, path);
    if let Some(key) = key {
        let parts = SignedRequestParts {
            method: "POST",
            path,
            body: &body,
        };
        call = call.header(
            "Authorization",
            &auth::sign_request(key, parts, &signature_expiry()),
        );
    }
    call.body("application/json", body)
}

/// Builds an unsigned GET request for `path`, which must not be percent-encoded.
pub fn get_request(address: SocketAddr, path: &str) -> OutgoingHttpRequest {
    OutgoingHttpRequest::new(HttpMethod::Get, address, &percent_encode_path(path))
        .idle_timeout(GET_IDLE_TIMEOUT)
        .max_response_bytes(MAX_RESPONSE_BYTES)
}

/// Parses the JSON body of a response, or returns null for status 204. Fails on an error status or invalid
/// JSON.
pub fn parse_json_response(mut response: ReceivedHttpResponse) -> Result<Value, String> {
    if response.headers.get("content-encoding") == Some("gzip") {
        let mut text = Vec::new();
        let mut decoder = GzDecoder::new(response.body.as_slice()).take(MAX_RESPONSE_BYTES as u64);
        decoder.read_to_end(&mut text).map_err(|e| {
            format!(
                "cannot decompress the response: {e}; try again, and check any proxy between this \
                 host and the node"
            )
        })?;
        response.body = text;
    }
    match response.status {
        204 => Ok(Value::Null),
        200 => serde_json::from_slice(&response.body).map_err(|e| {
            format!(
                "the response is not valid JSON: {e}; check that the address and port belong to the \
                 right daemon"
            )
        }),
        _ => Err(error_message(&response)),
    }
}

/// Returns the daemon's error message from a failed response, or a generic message with the HTTP status.
pub fn error_message(response: &ReceivedHttpResponse) -> String {
    error_in_body(response.status, &response.body)
}

pub fn error_in_body(status: u16, body: &[u8]) -> String {
    let value: Value = serde_json::from_slice(body).unwrap_or_default();
    match value.get("error").and_then(Value::as_str) {
        Some(message) => message.to_string(),
        None => format!(
            "the server responded with HTTP status {status}; check the address and port, and see the log of \
             the daemon on that node"
        ),
    }
}

/// Percent-encodes every byte of `path` except `/` and unreserved characters.
pub fn percent_encode_path(path: &str) -> String {
    let escape = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'/' | b'-' | b'_' | b'.' | b'~' => {
            char::from(byte).to_string()
        }
        byte => format!("%{byte:02X}"),
    };
    path.bytes().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_escaped() {
        assert_eq!(
            percent_encode_path("/v1/log/role/a b?#é/latest"),
            "/v1/log/role/a%20b%3F%23%C3%A9/latest"
        );
    }

    #[test]
    fn errors_are_classified_by_cause_and_not_by_text() {
        use std::io::Write;
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let daemon = std::thread::spawn(move || {
            let (mut client, _) = server.accept().unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                let mut byte = [0];
                client.read_exact(&mut byte).unwrap();
                head.extend(byte);
            }
            let body = r#"{"error": "Connection refused"}"#;
            write!(
                client,
                "HTTP/1.1 500 Error\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
            .unwrap();
            client
        });
        let get = |address| {
            DaemonApiClient::new(None, GET_IDLE_TIMEOUT)
                .unwrap()
                .get(address, "/")
        };
        assert_eq!(
            get(address),
            Err(DaemonApiError::Other("Connection refused".into()))
        );
        drop(daemon.join().unwrap());
        // The local port of a connected socket is reserved, but nothing listens on it.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let connected = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let refused = get(connected.local_addr().unwrap());
        assert!(
            matches!(refused, Err(DaemonApiError::ConnectionRefused(_))),
            "{refused:?}"
        );
    }

    #[test]
    fn a_post_signs_the_challenge_of_the_daemon() {
        use std::io::Write;
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let daemon = std::thread::spawn(move || {
            let (mut client, _) = server.accept().unwrap();
            let mut heads = Vec::new();
            for response in ["401 Unauthorized\r\nWWW-Authenticate: Cluster 1-a", "200 OK"] {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n5") {
                    let mut byte = [0];
                    client.read_exact(&mut byte).unwrap();
                    head.extend(byte);
                }
                heads.push(String::from_utf8(head).unwrap());
                write!(client, "HTTP/1.1 {response}\r\nContent-Length: 1\r\n\r\n7").unwrap();
            }
            heads
        });
        let mut remote = DaemonApiClient::new(
            Some(ClusterSecretKey::new(b"correct horse battery")),
            Duration::from_secs(5),
        )
        .unwrap();
        assert_eq!(remote.post(address, "/v1/action", &5.into()), Ok(7.into()));
        let heads = daemon.join().unwrap();
        assert!(!heads[0].contains("authorization"));
        let token = heads[1].split_once("authorization: Cluster ").unwrap().1;
        let (challenge, mac) = token.split_once("\r\n").unwrap().0.split_once('.').unwrap();
        assert!(challenge == "1-a" && mac.len() == 2 * crate::MAC_LEN);
    }
}
