//! One query for the whole cluster: the agent that receives it asks every machine, and answers for all.
//!
//! Without a query there are no connections, and nothing is kept. A machine that does not answer in time is
//! listed as an error in the answer, which does not fail by that.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::{json, Value as Json};

use crate::http::{Call, CallId, Client, Id, Method, Request, Response};
use crate::sys::poller::{Events, Poller};

/// Longest wait for a machine, milliseconds.
const PATIENCE: u64 = 3000;
/// Largest answer of a machine, and of all together, bytes.
const LARGEST: usize = 4 << 20;
const ALL: usize = 64 << 20;
/// Questions of clients at a time.
const MOST: usize = 20;

/// How long a client wants to wait for each machine, milliseconds, by what follows the `?` of its request. Errors: the answer.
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

/// How the answers are put together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// `{"machines": {ID: {"name": …, "values": …}}}`
    Json,
    /// `{ID: {RULE: answer}}`, as cantal 0.5 answered, in JSON.
    PlainJson,
    /// The same in CBOR.
    Cbor,
}

/// A machine and where it is.
#[derive(Debug, Clone)]
pub struct Machine {
    pub id: String,
    pub name: String,
    pub address: SocketAddr,
}

/// What a machine said: the bytes of its answer, or why there is none.
type Said = Result<Vec<u8>, String>;

/// A client that waits.
struct Question {
    client: Id,
    form: Form,
    waiting: BTreeMap<CallId, Machine>,
    said: Vec<(String, String, Said)>,
}

/// See the module.
pub struct FanOut {
    client: Client,
    questions: Vec<Question>,
}

impl FanOut {
    /// `part`: see [`Client::new`].
    pub fn new(poller: &Poller, part: u8) -> FanOut {
        FanOut {
            client: Client::new(poller, part),
            questions: Vec::new(),
        }
    }

    /// Asks all machines; `own` is what this one says to the same request. Errors: the answer at once.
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

    /// When to call [`FanOut::turn`] though nothing happened.
    pub fn deadline(&self) -> Option<u64> {
        let is_done = self.questions.iter().any(|question| question.waiting.is_empty());
        if is_done {
            Some(0)
        } else {
            self.client.deadline()
        }
    }

    /// Hears what came. Returns answers that are complete.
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
                // There was no place for errors.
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

/// What stands around the answers to the rules in `/query.cbor`: `{"values": …}`.
const WRAPPER: &[u8] = b"\xa1\x66values";

/// The answers to the rules, if they are one whole item: otherwise they would spoil those of others.
fn values(said: &Said) -> Option<&[u8]> {
    let bytes = said.as_ref().ok()?.strip_prefix(WRAPPER)?;
    let mut decoder = minicbor::Decoder::new(bytes);
    (decoder.skip().is_ok() && decoder.position() == bytes.len()).then_some(bytes)
}

/// Puts the answers together as they are.
pub fn cbor(said: &[(String, String, Said)]) -> Vec<u8> {
    let there = said.iter().filter_map(|(id, _, said)| Some((id, values(said)?)));
    let there: Vec<_> = there.collect();
    let mut bytes = Vec::new();
    // Memory takes everything.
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

    /// What cantal 0.5 answered: identities, then the answers of each machine as they are.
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
