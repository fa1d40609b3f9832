//! A blocking HTTP client with which the command-line tools call the daemons. It can run many requests
//! concurrently.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use flate2::read::GzDecoder;
use serde_json::Value;

use super::pass::{self, Asked};
use super::Key;
use crate::http::{Answer, Call, CallId, Client, Method};
use crate::sys::poller::{Events, Poller};

/// Lifetime of a signature that has no challenge. It allows for clock skew.
const VALID: u64 = 60;
/// Idle timeout for GET requests, which a daemon can serve without lengthy work.
const SOON: u64 = 5000;
const LARGEST: usize = 256 << 20;

/// Adds an `Authorization` header to a GET request for `path`, if there is a key.
pub fn with_pass(call: Call, key: Option<&Key>, path: &str) -> Call {
    let Some(key) = key else {
        return call;
    };
    let asked = Asked {
        method: "GET",
        path,
        body: &[],
    };
    call.header("Authorization", &pass::for_request(key, asked, &end()))
}

/// A blocking client for the HTTP APIs of cantal and verwalter.
pub struct Remote {
    poller: Poller,
    client: Client,
    key: Option<Key>,
    time: u64,
}

impl Remote {
    /// Creates a client. `key` signs requests that change state or read secrets. `post_timeout_ms` is the
    /// idle timeout of POST requests.
    ///
    /// Fails if no file descriptor is available.
    pub fn new(key: Option<Key>, time: u64) -> Result<Remote, String> {
        let poller = Poller::new().map_err(|e| e.to_string())?;
        Ok(Remote {
            client: Client::new(&poller, 1),
            poller,
            key,
            time,
        })
    }

    /// Sends all requests concurrently and returns the responses in request order.
    pub fn ask(&mut self, calls: Vec<Call>) -> Vec<Result<Answer, String>> {
        let ids: Vec<_> = calls.into_iter().map(|call| self.send(call)).collect();
        let mut answers = BTreeMap::new();
        while answers.len() < ids.len() {
            match self.receive() {
                Ok((id, answer)) => drop(answers.insert(id, answer)),
                Err(why) => answers.extend(ids.iter().map(|id| (*id, Err(why.clone())))),
            }
        }
        let answer = |id| answers.remove(id).unwrap_or_else(|| Err("no response".into()));
        ids.iter().map(answer).collect()
    }

    /// Starts a request without waiting for the response.
    pub fn send(&mut self, call: Call) -> CallId {
        self.client.send(call)
    }

    /// Waits for the next response. At least one request must be in flight. Fails if polling fails.
    pub fn receive(&mut self) -> Result<(CallId, Result<Answer, String>), String> {
        let mut events = Events::new();
        loop {
            if let Some((id, answer)) = self.client.result() {
                return Ok((id, answer.map_err(|e| e.to_string())));
            }
            self.poller
                .wait(&mut events, self.client.deadline())
                .map_err(|e| e.to_string())?;
            self.client.turn(&events);
        }
    }

    /// Builds a signed GET request for `path`, which must not be percent-encoded.
    ///
    /// The request is signed because the response may contain secrets. Replay is harmless, because an
    /// eavesdropper has already seen the response.
    pub fn question(&self, address: SocketAddr, path: &str) -> Call {
        with_pass(get(address, path), self.key.as_ref(), path)
    }

    /// Fetches `path` and returns the JSON response. The error is the daemon's error message or the
    /// connection error.
    pub fn get(&mut self, address: SocketAddr, path: &str) -> Result<Value, String> {
        value(self.one(self.question(address, path))?)
    }

    /// Posts `body` to `path`, which must not be percent-encoded, and returns the JSON response. Fails like
    /// [`DaemonApiClient::get`].
    pub fn post(&mut self, address: SocketAddr, path: &str, body: &Value) -> Result<Value, String> {
        let body = body.to_string().into_bytes();
        let call = Call::new(Method::Post, address, &escaped(path))
            .silence(self.time)
            .limit(LARGEST);
        let mut answer = self.one(call.clone().body("application/json", body.clone()))?;
        if let (401, Some(key)) = (answer.status, &self.key) {
            let challenge = answer.headers.get("www-authenticate").and_then(pass::challenge);
            // A release 0.9 daemon sends no challenge, so sign an expiry time instead.
            let terms = challenge.map_or_else(end, String::from);
            let method = "POST";
            let asked = Asked {
                method,
                path,
                body: &body,
            };
            let call = call.header("Authorization", &pass::for_request(key, asked, &terms));
            answer = self.one(call.body("application/json", body))?;
        }
        value(answer)
    }

    fn one(&mut self, call: Call) -> Result<Answer, String> {
        let answer = self.ask(vec![call]).pop();
        answer.unwrap_or_else(|| Err("no response".into()))
    }
}

/// Returns the expiry of a request that is signed now, as Unix time in seconds.
fn end() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    (now.as_secs() + VALID).to_string()
}

/// Builds an unsigned GET request for `path`, which must not be percent-encoded.
pub fn get(address: SocketAddr, path: &str) -> Call {
    Call::new(Method::Get, address, &escaped(path))
        .silence(SOON)
        .limit(LARGEST)
}

/// Parses the JSON body of a response, or returns null for status 204. Fails on an error status or invalid
/// JSON.
pub fn value(mut answer: Answer) -> Result<Value, String> {
    if answer.headers.get("content-encoding") == Some("gzip") {
        let mut text = Vec::new();
        let mut packed = GzDecoder::new(answer.body.as_slice()).take(LARGEST as u64);
        packed.read_to_end(&mut text).map_err(|e| {
            format!(
                "cannot decompress the response: {e}; try again, and check any proxy between this \
                 host and the node"
            )
        })?;
        answer.body = text;
    }
    match answer.status {
        204 => Ok(Value::Null),
        200 => serde_json::from_slice(&answer.body).map_err(|e| {
            format!(
                "the response is not valid JSON: {e}; check that the address and port belong to the \
                 right daemon"
            )
        }),
        _ => Err(refusal(&answer)),
    }
}

/// Returns the daemon's error message from a failed response, or a generic message with the HTTP status.
pub fn refusal(answer: &Answer) -> String {
    let value: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    match value.get("error").and_then(Value::as_str) {
        Some(sentence) => sentence.to_string(),
        None => format!(
            "the server responded with HTTP status {}; check the address and port, and see the log of \
             the daemon on that node",
            answer.status
        ),
    }
}

/// Percent-encodes every byte of `path` except `/` and unreserved characters.
fn escaped(path: &str) -> String {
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
            escaped("/v1/log/role/a b?#é/latest"),
            "/v1/log/role/a%20b%3F%23%C3%A9/latest"
        );
    }

    #[test]
    fn a_daemon_without_challenges_gets_the_pass_that_it_knows() {
        use std::io::Write;
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let daemon = std::thread::spawn(move || {
            let (mut client, _) = server.accept().unwrap();
            let mut heads = Vec::new();
            for answer in ["401 Unauthorized", "200 OK"] {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n5") {
                    let mut byte = [0];
                    client.read_exact(&mut byte).unwrap();
                    head.extend(byte);
                }
                heads.push(String::from_utf8(head).unwrap());
                write!(client, "HTTP/1.1 {answer}\r\nContent-Length: 1\r\n\r\n7").unwrap();
            }
            heads
        });
        let mut remote = Remote::new(Some(Key::new(b"correct horse battery")), 5000).unwrap();
        assert_eq!(remote.post(address, "/v1/action", &5.into()), Ok(7.into()));
        let heads = daemon.join().unwrap();
        assert!(!heads[0].contains("Authorization"));
        let pass = heads[1].split_once("Authorization: Cluster ").unwrap().1;
        let (end, code) = pass.split_once("\r\n").unwrap().0.split_once('.').unwrap();
        assert!(end.parse::<u64>().is_ok() && code.len() == 2 * super::super::CODE);
    }
}
