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

use serde_json::{Value as Json, json};

use super::execution::execute_plan;
use super::plan::{GraphqlQueryPlan, plan};
use super::{GraphqlError, GraphqlFieldResolver, GraphqlSchema};
use crate::http::{HttpConnectionId, HttpRequest, HttpServer, WebSocketMessage};

/// Maximum number of active subscriptions on one connection.
const MAX_SUBSCRIPTIONS_PER_CLIENT: usize = 100;
const MAX_TOTAL_SUBSCRIPTIONS: usize = 1000;

/// Close codes defined by the WebSocket and `graphql-transport-ws` protocols.
mod code {
    pub const NORMAL: u16 = 1000;
    pub const UNSUPPORTED_DATA: u16 = 1003;
    pub const INVALID_MESSAGE: u16 = 4400;
    pub const UNAUTHORIZED: u16 = 4401;
    pub const DUPLICATE_ID: u16 = 4409;
    pub const DUPLICATE_INIT: u16 = 4429;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GraphqlWebSocketProtocol {
    /// The `graphql-ws` protocol from 2018.
    Legacy,
    TransportWs,
}

impl GraphqlWebSocketProtocol {
    const ALL: [(&'static str, GraphqlWebSocketProtocol); 2] = [
        ("graphql-transport-ws", GraphqlWebSocketProtocol::TransportWs),
        ("graphql-ws", GraphqlWebSocketProtocol::Legacy),
    ];

    /// Selects the first supported protocol that the client offers. Defaults to the legacy protocol.
    fn negotiate(offered: &str) -> (&'static str, GraphqlWebSocketProtocol) {
        let find_supported = |offer: &str| {
            GraphqlWebSocketProtocol::ALL
                .into_iter()
                .find(|(name, _)| *name == offer.trim())
        };
        offered
            .split(',')
            .find_map(find_supported)
            .unwrap_or(GraphqlWebSocketProtocol::ALL[1])
    }
}

/// Determines whether a GraphQL subscriber is sent a query result that has not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionUpdatePolicy {
    /// Send the result even if it is unchanged.
    Always,
    /// Send the result only if it differs from the previous one.
    OnChange,
}

/// The GraphQL subscriptions of all WebSocket clients.
#[derive(Debug)]
pub struct GraphqlSubscriptions {
    schema: &'static GraphqlSchema,
    clients: BTreeMap<HttpConnectionId, GraphqlWebSocketSession>,
}

impl GraphqlSubscriptions {
    pub fn new(schema: &'static GraphqlSchema) -> GraphqlSubscriptions {
        GraphqlSubscriptions {
            schema,
            clients: BTreeMap::new(),
        }
    }

    /// Returns whether no client has an active subscription.
    pub fn is_empty(&self) -> bool {
        self.clients
            .values()
            .all(|client| client.subscriptions.is_empty())
    }

    /// Upgrades the connection to a WebSocket and registers the client. The caller must first check the
    /// request with [`crate::http::protect()`].
    pub fn accept_client(&mut self, server: &mut HttpServer, id: HttpConnectionId, request: &HttpRequest) {
        let offered = request
            .headers
            .get_joined("sec-websocket-protocol")
            .unwrap_or_default();
        let (name, protocol) = GraphqlWebSocketProtocol::negotiate(&offered);
        if server.upgrade(id, Some(name)) {
            self.clients.insert(id, GraphqlWebSocketSession::new(protocol));
        }
    }

    /// Removes a disconnected client and its subscriptions.
    pub fn remove_client(&mut self, id: HttpConnectionId) {
        self.clients.remove(&id);
    }

    /// Handles a WebSocket message from the client `id` and sends the replies.
    pub fn handle_message(
        &mut self,
        server: &mut HttpServer,
        id: HttpConnectionId,
        message: &WebSocketMessage,
        source: &dyn GraphqlFieldResolver,
    ) {
        let total: usize = self
            .clients
            .values()
            .map(|client| client.subscriptions.len())
            .sum();
        let Some(client) = self.clients.get_mut(&id) else {
            return;
        };
        let replies = match message {
            WebSocketMessage::Text(text) => client.handle_message(
                text,
                self.schema,
                source,
                MAX_TOTAL_SUBSCRIPTIONS - total.min(MAX_TOTAL_SUBSCRIPTIONS),
            ),
            WebSocketMessage::Binary(_) => Err(code::UNSUPPORTED_DATA),
        };
        match replies {
            Ok(texts) => texts.into_iter().for_each(|text| send(server, id, text)),
            Err(code) => {
                server.close(id, code);
                self.remove_client(id);
            }
        }
    }

    /// Executes the queries of all subscriptions again and sends the results according to `policy`. A client
    /// that has not yet read its previous update gets no new one. It receives the current state in a later
    /// update.
    pub fn publish_updates(
        &mut self,
        server: &mut HttpServer,
        policy: SubscriptionUpdatePolicy,
        source: &dyn GraphqlFieldResolver,
    ) {
        for (id, client) in &mut self.clients {
            if !server.has_pending_output(*id) {
                let texts = client.collect_updates(self.schema, source, policy);
                texts.into_iter().for_each(|text| send(server, *id, text));
            }
        }
    }
}

fn send(server: &mut HttpServer, id: HttpConnectionId, text: String) {
    server.send(id, &WebSocketMessage::Text(text));
}

/// The protocol state of one WebSocket connection. It performs no I/O.
#[derive(Debug)]
struct GraphqlWebSocketSession {
    protocol: GraphqlWebSocketProtocol,
    /// True once the client has sent `connection_init`.
    is_initialized: bool,
    subscriptions: Vec<ActiveGraphqlSubscription>,
}

#[derive(Debug)]
struct ActiveGraphqlSubscription {
    id: Json,
    plan: GraphqlQueryPlan,
    /// The most recently sent result, used to detect changes.
    last_result: String,
}

impl GraphqlWebSocketSession {
    fn new(protocol: GraphqlWebSocketProtocol) -> GraphqlWebSocketSession {
        GraphqlWebSocketSession {
            protocol,
            is_initialized: false,
            subscriptions: Vec::new(),
        }
    }

    /// Handles a client message and returns the replies. `remaining_capacity` is the number of further
    /// subscriptions that the server accepts. On error, returns the WebSocket close code with which the
    /// connection must be closed.
    fn handle_message(
        &mut self,
        text: &str,
        schema: &GraphqlSchema,
        source: &dyn GraphqlFieldResolver,
        remaining_capacity: usize,
    ) -> Result<Vec<String>, u16> {
        let message: Json = serde_json::from_str(text).unwrap_or_default();
        let kind = message["type"].as_str().unwrap_or_default();
        match (self.protocol, kind) {
            (GraphqlWebSocketProtocol::TransportWs, "connection_init") if self.is_initialized => {
                Err(code::DUPLICATE_INIT)
            }
            (_, "connection_init") => {
                self.is_initialized = true;
                Ok(vec![json!({"type": "connection_ack"}).to_string()])
            }
            (GraphqlWebSocketProtocol::Legacy, "start") => {
                // In the legacy `graphql-ws` protocol, starting a subscription with an ID that is in use
                // replaces the earlier subscription.
                self.stop(&message["id"]);
                Ok(self.start(&message, schema, source, remaining_capacity))
            }
            (GraphqlWebSocketProtocol::TransportWs, "subscribe") => {
                let is_duplicate = self
                    .subscriptions
                    .iter()
                    .any(|subscription| subscription.id == message["id"]);
                match message["id"].is_string() && message["payload"]["query"].is_string() {
                    _ if !self.is_initialized => Err(code::UNAUTHORIZED),
                    false => Err(code::INVALID_MESSAGE),
                    true if is_duplicate => Err(code::DUPLICATE_ID),
                    true => Ok(self.start(&message, schema, source, remaining_capacity)),
                }
            }
            (GraphqlWebSocketProtocol::Legacy, "stop")
            | (GraphqlWebSocketProtocol::TransportWs, "complete") => {
                self.stop(&message["id"]);
                Ok(Vec::new())
            }
            (GraphqlWebSocketProtocol::Legacy, "connection_terminate") => Err(code::NORMAL),
            (GraphqlWebSocketProtocol::TransportWs, "ping") => Ok(vec![json!({"type": "pong"}).to_string()]),
            (GraphqlWebSocketProtocol::TransportWs, "pong") => Ok(Vec::new()),
            (GraphqlWebSocketProtocol::TransportWs, _) => Err(code::INVALID_MESSAGE),
            (GraphqlWebSocketProtocol::Legacy, _) => {
                let reason = "unexpected message type; expected connection_init, start or stop";
                let reply = json!({"type": "connection_error", "payload": {"message": reason}});
                Ok(vec![reply.to_string()])
            }
        }
    }

    fn stop(&mut self, id: &Json) {
        self.subscriptions.retain(|subscription| subscription.id != *id);
    }

    fn start(
        &mut self,
        message: &Json,
        schema: &GraphqlSchema,
        source: &dyn GraphqlFieldResolver,
        remaining_capacity: usize,
    ) -> Vec<String> {
        let id = &message["id"];
        let begin = || {
            let plan = plan(schema, &message["payload"])?;
            if plan.is_subscription()
                && (remaining_capacity == 0 || self.subscriptions.len() >= MAX_SUBSCRIPTIONS_PER_CLIENT)
            {
                return Err("too many active subscriptions; stop one and try again".into());
            }
            let data = execute_plan(schema, &plan, source)?;
            Ok((plan, data))
        };
        match begin() {
            Err(error) => self.error_messages(id, &error),
            Ok((plan, last_result)) => {
                let data = self.data_message(id, &last_result);
                if !plan.is_subscription() {
                    return vec![data, complete_message(id)];
                }
                let id = id.clone();
                self.subscriptions.push(ActiveGraphqlSubscription {
                    id,
                    plan,
                    last_result,
                });
                vec![data]
            }
        }
    }

    fn collect_updates(
        &mut self,
        schema: &GraphqlSchema,
        source: &dyn GraphqlFieldResolver,
        policy: SubscriptionUpdatePolicy,
    ) -> Vec<String> {
        let mut messages = Vec::new();
        for mut subscription in std::mem::take(&mut self.subscriptions) {
            match execute_plan(schema, &subscription.plan, source) {
                // The subscription's query was valid, but its result has now grown beyond the response size
                // limit.
                Err(error) => {
                    messages.extend(self.error_messages(&subscription.id, &error));
                    continue;
                }
                Ok(data)
                    if policy == SubscriptionUpdatePolicy::OnChange && data == subscription.last_result => {}
                Ok(data) => {
                    messages.push(self.data_message(&subscription.id, &data));
                    subscription.last_result = data;
                }
            }
            self.subscriptions.push(subscription);
        }
        messages
    }

    fn data_message(&self, id: &Json, data_message: &str) -> String {
        let kind = match self.protocol {
            GraphqlWebSocketProtocol::Legacy => "data",
            GraphqlWebSocketProtocol::TransportWs => "next",
        };
        format!("{{\"type\":\"{kind}\",\"id\":{id},\"payload\":{{\"data\":{data_message}}}}}")
    }

    fn error_messages(&self, id: &Json, problem: &GraphqlError) -> Vec<String> {
        match self.protocol {
            GraphqlWebSocketProtocol::Legacy => {
                let errors = json!({"type": "data", "id": id, "payload": {"errors": [problem.to_json()]}});
                vec![errors.to_string(), complete_message(id)]
            }
            GraphqlWebSocketProtocol::TransportWs => {
                let error = json!({"type": "error", "id": id, "payload": [problem.to_json()]});
                vec![error.to_string()]
            }
        }
    }
}

fn complete_message(id: &Json) -> String {
    json!({"type": "complete", "id": id}).to_string()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{FakeClusterResolver, schema};
    use super::*;

    fn send_json(client: &mut GraphqlWebSocketSession, message: Json) -> Result<Vec<Json>, u16> {
        let replies = client.handle_message(&message.to_string(), schema(), &FakeClusterResolver, 2)?;
        Ok(replies
            .iter()
            .map(|text| serde_json::from_str(text).unwrap())
            .collect())
    }

    #[test]
    fn supports_legacy_protocol() {
        let mut client = GraphqlWebSocketSession::new(GraphqlWebSocketProtocol::Legacy);
        let mut exchange = |message| send_json(&mut client, message).unwrap();
        assert_eq!(
            exchange(json!({"type": "connection_init", "payload": {}})),
            [json!({"type": "connection_ack"})]
        );
        let time = json!({"query": "subscription { status { name } peers { name } }"});
        let data = json!({"status": {"name": "alpha"}, "peers": [{"name": "beta"}, {"name": "gamma"}]});
        let expected = json!({"type": "data", "id": "7", "payload": {"data": data}});
        assert_eq!(
            exchange(json!({"type": "start", "id": "7", "payload": time})),
            [expected]
        );
        let once = exchange(json!({"type": "start", "id": 8, "payload": {"query": "{ status { name } }"}}));
        assert_eq!(once[1], json!({"type": "complete", "id": 8}));
        let invalid = exchange(json!({"type": "start", "id": "9", "payload": {"query": "{"}}));
        assert!(
            invalid[0]["payload"]["errors"][0]["message"].is_string() && invalid[1]["type"] == "complete"
        );
        assert_eq!(exchange(json!({"type": "else"}))[0]["type"], "connection_error");
        assert_eq!(exchange(json!({"type": "stop", "id": "7"})), [] as [Json; 0]);
        assert!(
            client
                .collect_updates(schema(), &FakeClusterResolver, SubscriptionUpdatePolicy::Always)
                .is_empty(),
            "nothing more is said after stop"
        );
        assert_eq!(
            client.handle_message(
                r#"{"type": "connection_terminate"}"#,
                schema(),
                &FakeClusterResolver,
                2
            ),
            Err(1000)
        );
    }

    #[test]
    fn supports_graphql_transport_ws_protocol() {
        let mut client = GraphqlWebSocketSession::new(GraphqlWebSocketProtocol::TransportWs);
        let subscribe =
            |id: Json, query: &str| json!({"type": "subscribe", "id": id, "payload": {"query": query}});
        let names = "subscription { status { name } }";
        assert_eq!(
            send_json(&mut client, subscribe(json!("1"), names)),
            Err(code::UNAUTHORIZED)
        );
        let init = json!({"type": "connection_init"});
        assert_eq!(
            send_json(&mut client, init.clone()),
            Ok(vec![json!({"type": "connection_ack"})])
        );
        assert_eq!(send_json(&mut client, init), Err(code::DUPLICATE_INIT));
        assert_eq!(
            send_json(&mut client, json!({"type": "ping"})),
            Ok(vec![json!({"type": "pong"})])
        );
        let next = json!({"type": "next", "id": "1", "payload": {"data": {"status": {"name": "alpha"}}}});
        assert_eq!(
            send_json(&mut client, subscribe(json!("1"), names)),
            Ok(vec![next.clone()])
        );
        assert_eq!(
            send_json(&mut client, subscribe(json!("1"), names)),
            Err(code::DUPLICATE_ID)
        );
        assert_eq!(
            send_json(&mut client, subscribe(json!(1), names)),
            Err(code::INVALID_MESSAGE)
        );
        let invalid = send_json(&mut client, subscribe(json!("2"), "{ bad }")).unwrap();
        assert_eq!((&invalid[0]["type"], invalid.len()), (&json!("error"), 1));
        assert_eq!(
            invalid[0]["payload"][0]["message"],
            "unknown field \"bad\" on type \"Query\""
        );
        let updates =
            client.collect_updates(schema(), &FakeClusterResolver, SubscriptionUpdatePolicy::Always);
        assert_eq!(updates.len(), 1);
        assert_eq!(serde_json::from_str::<Json>(&updates[0]).unwrap(), next);
        assert!(
            client
                .collect_updates(schema(), &FakeClusterResolver, SubscriptionUpdatePolicy::OnChange)
                .is_empty(),
            "it is the same"
        );
        assert_eq!(
            send_json(&mut client, json!({"type": "complete", "id": "1"})),
            Ok(Vec::new())
        );
        assert!(client.subscriptions.is_empty());
    }

    #[test]
    fn limits_number_of_subscriptions() {
        let mut client = GraphqlWebSocketSession::new(GraphqlWebSocketProtocol::Legacy);
        let start =
            json!({"type": "start", "id": "1", "payload": {"query": "subscription { status { name } }"}});
        let replies = client
            .handle_message(&start.to_string(), schema(), &FakeClusterResolver, 0)
            .unwrap();
        assert!(
            replies[0].contains("too many active subscriptions"),
            "{replies:?}"
        );
        for id in 0..=MAX_SUBSCRIPTIONS_PER_CLIENT {
            let start = json!({"type": "start", "id": id, "payload": start["payload"]});
            client
                .handle_message(&start.to_string(), schema(), &FakeClusterResolver, 2)
                .unwrap();
        }
        assert_eq!(client.subscriptions.len(), MAX_SUBSCRIPTIONS_PER_CLIENT);
    }

    #[test]
    fn selects_first_supported_protocol() {
        let choose = |offered| GraphqlWebSocketProtocol::negotiate(offered).0;
        assert_eq!(choose("graphql-ws"), "graphql-ws");
        assert_eq!(
            choose("other, graphql-transport-ws,graphql-ws"),
            "graphql-transport-ws"
        );
        assert_eq!(choose(""), "graphql-ws");
    }
}
