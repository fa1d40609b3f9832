//! GraphQL over WebSocket. Both common protocols are supported: the legacy `graphql-ws` protocol from 2018
//! and its successor `graphql-transport-ws`.
//!
//! | Client message (legacy name) | Server response (legacy name) |
//! |---|---|
//! | `connection_init` | `connection_ack` |
//! | `subscribe` (`start`) | `next` (`data`), repeated for a subscription and followed by `complete` otherwise; or `error` |
//! | `complete` (`stop`) | No further messages for this ID |
//! | `ping` | `pong` |
//! | (`connection_terminate`) | The connection is closed |

use std::collections::BTreeMap;

use serde_json::{json, Value as Json};

use super::answer::answer;
use super::plan::{plan, Plan};
use super::{Problem, Schema, Source};
use crate::http::{Id, Message, Request, Server};

/// Limits on the number of active subscriptions, per connection and in total.
const MOST: usize = 100;
const ALL: usize = 1000;

/// Close codes defined by the WebSocket and `graphql-transport-ws` protocols.
mod code {
    pub const NORMAL: u16 = 1000;
    pub const NO_DATA: u16 = 1003;
    pub const INVALID: u16 = 4400;
    pub const UNAUTHORIZED: u16 = 4401;
    pub const SAME_ID: u16 = 4409;
    pub const TWICE: u16 = 4429;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    /// The `graphql-ws` protocol from 2018.
    Old,
    New,
}

impl Protocol {
    const ALL: [(&'static str, Protocol); 2] = [
        ("graphql-transport-ws", Protocol::New),
        ("graphql-ws", Protocol::Old),
    ];

    /// Selects the first supported protocol that the client offers. Defaults to the legacy protocol.
    fn choose(offered: &str) -> (&'static str, Protocol) {
        let known = |offer: &str| Protocol::ALL.into_iter().find(|(name, _)| *name == offer.trim());
        offered.split(',').find_map(known).unwrap_or(Protocol::ALL[1])
    }
}

/// Determines when subscribers are sent an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum News {
    /// Send the result even if it is unchanged.
    All,
    /// Send the result only if it differs from the previous one.
    Changes,
}

/// The GraphQL subscriptions of all WebSocket clients.
#[derive(Debug)]
pub struct Subscriptions {
    schema: &'static Schema,
    clients: BTreeMap<Id, Client>,
}

impl Subscriptions {
    pub fn new(schema: &'static Schema) -> Subscriptions {
        Subscriptions {
            schema,
            clients: BTreeMap::new(),
        }
    }

    /// Returns whether no client has an active subscription.
    pub fn is_empty(&self) -> bool {
        self.clients.values().all(|client| client.running.is_empty())
    }

    /// Upgrades the connection to a WebSocket and registers the client. The caller must first check the
    /// request with [`crate::http::protect`].
    pub fn welcome(&mut self, server: &mut Server, id: Id, request: &Request) {
        let offered = request.headers.list("sec-websocket-protocol").unwrap_or_default();
        let (name, protocol) = Protocol::choose(&offered);
        if server.upgrade(id, Some(name)) {
            self.clients.insert(id, Client::new(protocol));
        }
    }

    /// Removes a disconnected client and its subscriptions.
    pub fn forget(&mut self, id: Id) {
        self.clients.remove(&id);
    }

    /// Handles a WebSocket message from the client `id` and sends the replies.
    pub fn hear(&mut self, server: &mut Server, id: Id, message: &Message, source: &dyn Source) {
        let all: usize = self.clients.values().map(|client| client.running.len()).sum();
        let Some(client) = self.clients.get_mut(&id) else {
            return;
        };
        let said = match message {
            Message::Text(text) => client.hear(text, self.schema, source, ALL - all.min(ALL)),
            Message::Binary(_) => Err(code::NO_DATA),
        };
        match said {
            Ok(texts) => texts.into_iter().for_each(|text| send(server, id, text)),
            Err(code) => {
                server.close(id, code);
                self.forget(id);
            }
        }
    }

    /// Executes all subscriptions again and sends the results according to `policy`. A client that has not
    /// read its previous update is skipped and gets the current state with a later update.
    pub fn tell(&mut self, server: &mut Server, which: News, source: &dyn Source) {
        for (id, client) in &mut self.clients {
            if !server.is_behind(*id) {
                let texts = client.news(self.schema, source, which);
                texts.into_iter().for_each(|text| send(server, *id, text));
            }
        }
    }
}

fn send(server: &mut Server, id: Id, text: String) {
    server.send(id, &Message::Text(text));
}

/// The protocol state of one WebSocket connection. It performs no I/O.
#[derive(Debug)]
struct Client {
    protocol: Protocol,
    /// True once the client has sent `connection_init`.
    is_ready: bool,
    running: Vec<Running>,
}

#[derive(Debug)]
struct Running {
    id: Json,
    plan: Plan,
    /// The most recently sent result, used to detect changes.
    last: String,
}

impl Client {
    fn new(protocol: Protocol) -> Client {
        Client {
            protocol,
            is_ready: false,
            running: Vec::new(),
        }
    }

    /// Handles a client message and returns the replies. `remaining_capacity` is the number of subscriptions
    /// that the server still accepts. An error is the code with which the connection must be closed.
    fn hear(
        &mut self,
        text: &str,
        schema: &Schema,
        source: &dyn Source,
        room: usize,
    ) -> Result<Vec<String>, u16> {
        let message: Json = serde_json::from_str(text).unwrap_or_default();
        let kind = message["type"].as_str().unwrap_or_default();
        match (self.protocol, kind) {
            (Protocol::New, "connection_init") if self.is_ready => Err(code::TWICE),
            (_, "connection_init") => {
                self.is_ready = true;
                Ok(vec![json!({"type": "connection_ack"}).to_string()])
            }
            (Protocol::Old, "start") => {
                // In the legacy protocol, reusing an ID replaces the earlier subscription.
                self.stop(&message["id"]);
                Ok(self.start(&message, schema, source, room))
            }
            (Protocol::New, "subscribe") => {
                let is_known = self.running.iter().any(|one| one.id == message["id"]);
                match message["id"].is_string() && message["payload"]["query"].is_string() {
                    _ if !self.is_ready => Err(code::UNAUTHORIZED),
                    false => Err(code::INVALID),
                    true if is_known => Err(code::SAME_ID),
                    true => Ok(self.start(&message, schema, source, room)),
                }
            }
            (Protocol::Old, "stop") | (Protocol::New, "complete") => {
                self.stop(&message["id"]);
                Ok(Vec::new())
            }
            (Protocol::Old, "connection_terminate") => Err(code::NORMAL),
            (Protocol::New, "ping") => Ok(vec![json!({"type": "pong"}).to_string()]),
            (Protocol::New, "pong") => Ok(Vec::new()),
            (Protocol::New, _) => Err(code::INVALID),
            (Protocol::Old, _) => {
                let why = "unexpected message type; expected connection_init, start or stop";
                let said = json!({"type": "connection_error", "payload": {"message": why}});
                Ok(vec![said.to_string()])
            }
        }
    }

    fn stop(&mut self, id: &Json) {
        self.running.retain(|one| one.id != *id);
    }

    fn start(&mut self, message: &Json, schema: &Schema, source: &dyn Source, room: usize) -> Vec<String> {
        let id = &message["id"];
        let begin = || {
            let plan = plan(schema, &message["payload"])?;
            if plan.is_subscription() && (room == 0 || self.running.len() >= MOST) {
                return Err("too many active subscriptions; stop one and try again".into());
            }
            let data = answer(schema, &plan, source)?;
            Ok((plan, data))
        };
        match begin() {
            Err(problem) => self.refuse(id, &problem),
            Ok((plan, last)) => {
                let data = self.data(id, &last);
                if !plan.is_subscription() {
                    return vec![data, complete(id)];
                }
                let id = id.clone();
                self.running.push(Running { id, plan, last });
                vec![data]
            }
        }
    }

    fn news(&mut self, schema: &Schema, source: &dyn Source, which: News) -> Vec<String> {
        let mut said = Vec::new();
        for mut one in std::mem::take(&mut self.running) {
            match answer(schema, &one.plan, source) {
                // The response has grown beyond the size limit.
                Err(problem) => {
                    said.extend(self.refuse(&one.id, &problem));
                    continue;
                }
                Ok(data) if which == News::Changes && data == one.last => {}
                Ok(data) => {
                    said.push(self.data(&one.id, &data));
                    one.last = data;
                }
            }
            self.running.push(one);
        }
        said
    }

    fn data(&self, id: &Json, data: &str) -> String {
        let kind = match self.protocol {
            Protocol::Old => "data",
            Protocol::New => "next",
        };
        format!("{{\"type\":\"{kind}\",\"id\":{id},\"payload\":{{\"data\":{data}}}}}")
    }

    fn refuse(&self, id: &Json, problem: &Problem) -> Vec<String> {
        match self.protocol {
            Protocol::Old => {
                let errors = json!({"type": "data", "id": id, "payload": {"errors": [problem.json()]}});
                vec![errors.to_string(), complete(id)]
            }
            Protocol::New => {
                let error = json!({"type": "error", "id": id, "payload": [problem.json()]});
                vec![error.to_string()]
            }
        }
    }
}

fn complete(id: &Json) -> String {
    json!({"type": "complete", "id": id}).to_string()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{schema, Machine};
    use super::*;

    fn say(client: &mut Client, message: Json) -> Result<Vec<Json>, u16> {
        let said = client.hear(&message.to_string(), schema(), &Machine, 2)?;
        Ok(said
            .iter()
            .map(|text| serde_json::from_str(text).unwrap())
            .collect())
    }

    #[test]
    fn the_protocol_of_2018_is_spoken() {
        let mut client = Client::new(Protocol::Old);
        let mut say = |message| say(&mut client, message).unwrap();
        assert_eq!(
            say(json!({"type": "connection_init", "payload": {}})),
            [json!({"type": "connection_ack"})]
        );
        let time = json!({"query": "subscription { status { name } peers { name } }"});
        let data = json!({"status": {"name": "alpha"}, "peers": [{"name": "beta"}, {"name": "gamma"}]});
        let expected = json!({"type": "data", "id": "7", "payload": {"data": data}});
        assert_eq!(
            say(json!({"type": "start", "id": "7", "payload": time})),
            [expected]
        );
        let once = say(json!({"type": "start", "id": 8, "payload": {"query": "{ status { name } }"}}));
        assert_eq!(once[1], json!({"type": "complete", "id": 8}));
        let wrong = say(json!({"type": "start", "id": "9", "payload": {"query": "{"}}));
        assert!(wrong[0]["payload"]["errors"][0]["message"].is_string() && wrong[1]["type"] == "complete");
        assert_eq!(say(json!({"type": "else"}))[0]["type"], "connection_error");
        assert_eq!(say(json!({"type": "stop", "id": "7"})), [] as [Json; 0]);
        assert!(
            client.news(schema(), &Machine, News::All).is_empty(),
            "nothing more is said after stop"
        );
        assert_eq!(
            client.hear(r#"{"type": "connection_terminate"}"#, schema(), &Machine, 2),
            Err(1000)
        );
    }

    #[test]
    fn its_successor_is_spoken() {
        let mut client = Client::new(Protocol::New);
        let subscribe =
            |id: Json, query: &str| json!({"type": "subscribe", "id": id, "payload": {"query": query}});
        let names = "subscription { status { name } }";
        assert_eq!(
            say(&mut client, subscribe(json!("1"), names)),
            Err(code::UNAUTHORIZED)
        );
        let init = json!({"type": "connection_init"});
        assert_eq!(
            say(&mut client, init.clone()),
            Ok(vec![json!({"type": "connection_ack"})])
        );
        assert_eq!(say(&mut client, init), Err(code::TWICE));
        assert_eq!(
            say(&mut client, json!({"type": "ping"})),
            Ok(vec![json!({"type": "pong"})])
        );
        let next = json!({"type": "next", "id": "1", "payload": {"data": {"status": {"name": "alpha"}}}});
        assert_eq!(
            say(&mut client, subscribe(json!("1"), names)),
            Ok(vec![next.clone()])
        );
        assert_eq!(say(&mut client, subscribe(json!("1"), names)), Err(code::SAME_ID));
        assert_eq!(say(&mut client, subscribe(json!(1), names)), Err(code::INVALID));
        let wrong = say(&mut client, subscribe(json!("2"), "{ bad }")).unwrap();
        assert_eq!((&wrong[0]["type"], wrong.len()), (&json!("error"), 1));
        assert_eq!(
            wrong[0]["payload"][0]["message"],
            "unknown field \"bad\" on type \"Query\""
        );
        let news = client.news(schema(), &Machine, News::All);
        assert_eq!(news.len(), 1);
        assert_eq!(serde_json::from_str::<Json>(&news[0]).unwrap(), next);
        assert!(
            client.news(schema(), &Machine, News::Changes).is_empty(),
            "it is the same"
        );
        assert_eq!(
            say(&mut client, json!({"type": "complete", "id": "1"})),
            Ok(Vec::new())
        );
        assert!(client.running.is_empty());
    }

    #[test]
    fn there_are_not_too_many() {
        let mut client = Client::new(Protocol::Old);
        let start =
            json!({"type": "start", "id": "1", "payload": {"query": "subscription { status { name } }"}});
        let said = client.hear(&start.to_string(), schema(), &Machine, 0).unwrap();
        assert!(said[0].contains("too many active subscriptions"), "{said:?}");
        for id in 0..=MOST {
            let start = json!({"type": "start", "id": id, "payload": start["payload"]});
            client.hear(&start.to_string(), schema(), &Machine, 2).unwrap();
        }
        assert_eq!(client.running.len(), MOST);
    }

    #[test]
    fn a_client_chooses_the_protocol() {
        let choose = |offered| Protocol::choose(offered).0;
        assert_eq!(choose("graphql-ws"), "graphql-ws");
        assert_eq!(
            choose("other, graphql-transport-ws,graphql-ws"),
            "graphql-transport-ws"
        );
        assert_eq!(choose(""), "graphql-ws");
    }
}
