//! Asking daemons, for the programs of the command line: they wait for the answers, to many questions at a
//! time.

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

/// A pass without a challenge is valid so long, seconds; clocks differ.
const VALID: u64 = 60;
/// A daemon that is only asked for what it has says something within so long, milliseconds.
const SOON: u64 = 5000;
/// Largest answer, bytes.
const LARGEST: usize = 256 << 20;

/// A question for `path`, with a pass if there is a key.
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

/// The connections of a program.
pub struct Remote {
    poller: Poller,
    client: Client,
    key: Option<Key>,
    time: u64,
}

impl Remote {
    /// `key`: that of the cluster, for what changes something or has secrets in it. `time`: what is done there is done within so
    /// many milliseconds. Errors: the system has no descriptors left.
    pub fn new(key: Option<Key>, time: u64) -> Result<Remote, String> {
        let poller = Poller::new().map_err(|e| e.to_string())?;
        Ok(Remote {
            client: Client::new(&poller, 1),
            poller,
            key,
            time,
        })
    }

    /// Asks all at the same time; the answers are in the order of the questions.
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

    /// Asks, without waiting.
    pub fn send(&mut self, call: Call) -> CallId {
        self.client.send(call)
    }

    /// Waits for the next answer to what was sent, which has to be something. Errors: the system does not let it wait.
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

    /// A question for a path without percent signs, with a pass: there may be secrets in the answer. An eavesdropper
    /// who repeats it has seen that already.
    pub fn question(&self, address: SocketAddr, path: &str) -> Call {
        with_pass(get(address, path), self.key.as_ref(), path)
    }

    /// What is at a path of the API. Errors: the sentence of the daemon, or why it does not answer.
    pub fn get(&mut self, address: SocketAddr, path: &str) -> Result<Value, String> {
        value(self.one(self.question(address, path))?)
    }

    /// Has something done. `path`: without percent signs. Errors: as for [`Remote::get`].
    pub fn post(&mut self, address: SocketAddr, path: &str, body: &Value) -> Result<Value, String> {
        let body = body.to_string().into_bytes();
        let call = Call::new(Method::Post, address, &escaped(path))
            .silence(self.time)
            .limit(LARGEST);
        let mut answer = self.one(call.clone().body("application/json", body.clone()))?;
        if let (401, Some(key)) = (answer.status, &self.key) {
            let challenge = answer.headers.get("www-authenticate").and_then(pass::challenge);
            // A daemon of 0.9 has none.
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

/// The second until which a request is good that is signed now.
fn end() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    (now.as_secs() + VALID).to_string()
}

/// A question for a path without percent signs.
pub fn get(address: SocketAddr, path: &str) -> Call {
    Call::new(Method::Get, address, &escaped(path))
        .silence(SOON)
        .limit(LARGEST)
}

/// The JSON of an answer, null if there is none. Errors: it is a refusal, or no JSON.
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

/// Why something is not answered: the sentence of the daemon, if it has one.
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

/// With percent signs for what is not a plain part of a path.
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
