//! Cluster-wide queries. The agent that receives a query forwards it to every node and merges the responses.
//!
//! Connections and state exist only while a query is running. A node that times out is listed as an error in
//! the response and does not fail the query.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::{json, Value as Json};

use crate::http::{Call, CallId, Client, Id, Method, Request, Response};
use crate::sys::poller::{Events, Poller};

/// Default and maximum time to wait for the response of a node.
const PATIENCE: u64 = 3000;
/// Maximum size of the response of a single node.
const LARGEST: usize = 4 << 20;
const ALL: usize = 64 << 20;
const MOST: usize = 20;

/// Returns the per-node timeout in milliseconds from the `wait` parameter of a URL query string. The error is
/// a 400 response.
fn patience(query: &str) -> Result<u64, Response> {
    let Some(wait) = query.split('&').find_map(|pair| pair.strip_prefix("wait=")) else {
        return Ok(PATIENCE);
    };
    let wrong = || {
        Response::error(
            400,
            &format!("the `wait` parameter must be a number of milliseconds from 1 to {PATIENCE}"),
        )
    };
    let wait = wait.parse().ok().filter(|wait| (1..=PATIENCE).contains(wait));
    wait.ok_or_else(wrong)
}

/// The format of the merged response to a cluster-wide query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// JSON of the form `{"machines": {ID: {"name": …, "values": …}}}`.
    Json,
    /// The JSON format of cantal 0.5: `{ID: {RULE: result}}`.
    PlainJson,
    /// The format of cantal 0.5, `{ID: {RULE: result}}`, encoded as CBOR.
    Cbor,
}

/// A node to which a cluster-wide query is forwarded.
#[derive(Debug, Clone)]
pub struct Machine {
    pub id: String,
    pub name: String,
    pub address: SocketAddr,
}

/// The response body from one node, or the reason why its request failed.
type Said = Result<Vec<u8>, String>;

/// A cluster-wide query whose client is still waiting for the response.
struct Question {
    client: Id,
    form: Form,
    waiting: BTreeMap<CallId, Machine>,
    said: Vec<(String, String, Said)>,
}

/// Forwards queries to all nodes and merges their responses.
pub struct FanOut {
    client: Client,
    questions: Vec<Question>,
}

impl FanOut {
    /// Creates a fan-out with no pending queries. `part` is passed to the constructor of the HTTP client.
    pub fn new(poller: &Poller, part: u8) -> FanOut {
        FanOut {
            client: Client::new(poller, part),
            questions: Vec::new(),
        }
    }

    /// Forwards `request` to all `nodes`. `local` holds the ID, name and response of this node.
    ///
    /// Returns an error response if the query cannot be started. Otherwise, a later call to `tick` returns
    /// the response.
    pub fn ask(
        &mut self,
        client: Id,
        form: Form,
        machines: Vec<Machine>,
        own: (String, String, Response),
        request: &Request,
    ) -> Option<Response> {
        let (id, name, response) = own;
        if response.status() != 200 {
            return Some(response);
        }
        let wait = match patience(&request.query) {
            Ok(wait) => wait,
            Err(answer) => return Some(answer),
        };
        let body = &request.body[..];
        if self.questions.len() >= MOST {
            return Some(Response::error(
                503,
                "too many cluster-wide queries are in progress; try again",
            ));
        }
        let path = if form == Form::Cbor {
            "/query.cbor"
        } else {
            "/query.json"
        };
        let ask = |machine: Machine| {
            let call = Call::new(Method::Post, machine.address, path).header("Connection", "close");
            let call = call.body("application/json", body).limit(LARGEST).time(wait);
            (self.client.send(call), machine)
        };
        let waiting = machines.into_iter().map(ask).collect();
        let said = vec![(id, name, Ok(response.body().to_vec()))];
        self.questions.push(Question {
            client,
            form,
            waiting,
            said,
        });
        None
    }

    /// Returns the monotonic time at which `tick` must be called even if there are no I/O events.
    pub fn deadline(&self) -> Option<u64> {
        let is_done = self.questions.iter().any(|question| question.waiting.is_empty());
        if is_done {
            Some(0)
        } else {
            self.client.deadline()
        }
    }

    /// Processes the responses of nodes. Returns the merged response of each query that has completed.
    pub fn turn(&mut self, events: &Events) -> Vec<(Id, Response)> {
        self.client.turn(events);
        while let Some((call, result)) = self.client.result() {
            let asked = self
                .questions
                .iter_mut()
                .find(|question| question.waiting.contains_key(&call));
            let Some(question) = asked else { continue };
            let Some(machine) = question.waiting.remove(&call) else {
                continue;
            };
            let size: usize = question
                .said
                .iter()
                .flat_map(|(.., said)| said)
                .map(Vec::len)
                .sum();
            let said = match result {
                Ok(answer) if answer.status != 200 => {
                    Err(format!("the node responded with HTTP status {}; send the query directly to that node to see the error", answer.status))
                }
                Ok(answer) if size + answer.body.len() > ALL => {
                    Err("the combined response of all nodes is too large; query fewer series or a shorter time range".into())
                }
                Ok(answer) => Ok(answer.body),
                Err(e) => Err(e.to_string()),
            };
            question.said.push((machine.id, machine.name, said));
        }
        let (done, waiting) = std::mem::take(&mut self.questions)
            .into_iter()
            .partition(|q| q.waiting.is_empty());
        self.questions = waiting;
        let done: Vec<Question> = done;
        done.into_iter()
            .map(|question| (question.client, question.form.answer(question.said)))
            .collect()
    }
}

impl Form {
    fn answer(self, said: Vec<(String, String, Said)>) -> Response {
        if self == Form::Cbor {
            return Response::bytes(200, "application/cbor", cbor(&said));
        }
        let mut all = serde_json::Map::new();
        for (id, name, said) in said {
            let values =
                said.and_then(|body| serde_json::from_slice::<Json>(&body).map_err(|e| e.to_string()));
            let values = values.map(|mut answer| answer["values"].take());
            match (self, values) {
                (Form::Json, Ok(values)) => drop(all.insert(id, json!({"name": name, "values": values}))),
                (Form::Json, Err(why)) => drop(all.insert(id, json!({"name": name, "error": why}))),
                (_, Ok(values)) => drop(all.insert(id, values)),
                // The cantal 0.5 format cannot represent errors.
                (_, Err(_)) => {}
            }
        }
        Response::json(&if self == Form::Json {
            json!({ "machines": all })
        } else {
            Json::Object(all)
        })
    }
}

/// The CBOR prefix `{"values":` that precedes the results in a `/query.cbor` response.
const WRAPPER: &[u8] = b"\xa1\x66values";

/// Extracts the results from a node's CBOR response. Returns `None` unless they are exactly one well-formed
/// item, because anything else would corrupt the merged response.
fn values(said: &Said) -> Option<&[u8]> {
    let bytes = said.as_ref().ok()?.strip_prefix(WRAPPER)?;
    let mut decoder = minicbor::Decoder::new(bytes);
    (decoder.skip().is_ok() && decoder.position() == bytes.len()).then_some(bytes)
}

/// Merges the CBOR results of all nodes into one map, keyed by machine ID, without re-encoding them.
pub fn cbor(said: &[(String, String, Said)]) -> Vec<u8> {
    let there = said.iter().filter_map(|(id, _, said)| Some((id, values(said)?)));
    let there: Vec<_> = there.collect();
    let mut bytes = Vec::new();
    // Writing to a `Vec` cannot fail.
    let _ = minicbor::Encoder::new(&mut bytes).map(there.len() as u64);
    for (id, values) in there {
        let _ = minicbor::Encoder::new(&mut bytes).str(id);
        bytes.extend(values);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cantal 0.5 format maps each machine ID to that node's unmodified results.
    #[test]
    fn answers_are_put_together() {
        let said = |id: &str, said: Said| (id.to_string(), format!("{id}.lan"), said);
        let all = || {
            vec![
                said("a", Ok(b"\xa1\x66values\xa1\x61q\x81\x19\x03\xe6".to_vec())),
                said("b", Err("it is silent".into())),
                said("c", Ok(b"\xa1\x66values\xa0".to_vec())),
            ]
        };
        assert_eq!(cbor(&all()), b"\xa2\x61a\xa1\x61q\x81\x19\x03\xe6\x61c\xa0");
        let json = vec![
            said("a", Ok(br#"{"values": {"q": 5}}"#.to_vec())),
            said("b", Err("it is silent".into())),
        ];
        let text = |form: Form| String::from_utf8(form.answer(json.clone()).body().to_vec()).unwrap();
        assert_eq!(
            text(Form::Json),
            r#"{"machines":{"a":{"name":"a.lan","values":{"q":5}},"b":{"error":"it is silent","name":"b.lan"}}}"#
        );
        assert_eq!(text(Form::PlainJson), r#"{"a":{"q":5}}"#);
    }
}
