//! Tests that run GraphQL queries against a small fake cluster.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::LazyLock;

use serde_json::{Value as Json, json};
use sys::poller::{EpollEventBuffer, EpollPoller};
use sys::time::MonotonicTime;

use super::{
    GraphqlFieldResolver, GraphqlSchema, GraphqlSubscriptions, SelectedGraphqlField, SubscriptionUpdatePolicy,
};
use crate::http::{HttpLimits, HttpServer, HttpServerEvent};

/// A resolver that returns fixed data about a three-node cluster.
pub struct FakeClusterResolver;

const SCHEMA_TEXT: &str = r#"
"What there is."
type Query { status: Status! peers(filter: Filter, most: Int = 9): [Peer!]! }
type Subscription { status: Status! peers(filter: Filter): [Peer!]! }
type Mutation { noop: Okay! }
type Okay { ok: Boolean! }
type Status { name: String! leader: Peer state: State! more: Anything }
type Peer { name: String! errors: Int! status: Status }
enum State { GOOD BAD }
scalar Anything
input Filter { prefix: String! }
"#;

pub fn schema() -> &'static GraphqlSchema {
    static SCHEMA: LazyLock<GraphqlSchema> = LazyLock::new(|| GraphqlSchema::new(SCHEMA_TEXT));
    &SCHEMA
}

impl GraphqlFieldResolver for FakeClusterResolver {
    fn resolve(&self, selected: &SelectedGraphqlField) -> Json {
        match &*selected.name {
            "status" => {
                json!({"name": "alpha", "state": "GOOD", "more": selected.selects("more").then(|| json!([{"a": 1}]))})
            }
            "peers" => json!([{"name": "beta", "errors": 1}, {"name": "gamma", "errors": 0}]),
            _ => json!({"ok": true}),
        }
    }

    fn matches_filter(&self, item: &Json, arguments: &Json) -> bool {
        let prefix = arguments["filter"]["prefix"].as_str().unwrap_or_default();
        item["name"].as_str().is_some_and(|name| name.starts_with(prefix))
    }
}

fn execute(request: Json) -> Json {
    let (Ok(text) | Err(text)) = schema().execute(&request, &FakeClusterResolver);
    serde_json::from_str(&text).unwrap()
}

fn data(query: &str) -> String {
    let response = schema().execute(&json!({"query": query}), &FakeClusterResolver);
    let response = response.unwrap_or_else(|e| panic!("{query}: {e}"));
    response
        .trim_start_matches("{\"data\":")
        .trim_end_matches('}')
        .to_string()
}

fn error(query: &str) -> String {
    let response = execute(json!({"query": query}));
    response["errors"][0]["message"]
        .as_str()
        .unwrap_or_else(|| panic!("{query}: {response}"))
        .to_string()
}

#[test]
fn returns_selected_fields_in_query_order() {
    for (query, expected) in [
        (
            "{ it: status { state name } }",
            r#"{"it":{"state":"GOOD","name":"alpha"#,
        ),
        (
            "{ status { ...a } } fragment a on Status { __typename more }",
            r#"{"status":{"__typename":"Status","more":[{"a":1}]"#,
        ),
        (
            "{ status { name } status { ... on Status { state } } }",
            r#"{"status":{"name":"alpha","state":"GOOD""#,
        ),
        (
            "{ peers(filter: {prefix: \"b\"}) { name } }",
            r#"{"peers":[{"name":"beta"}]"#,
        ),
        ("{ status { leader { name } } }", r#"{"status":{"leader":null"#),
        (
            "{ status { name @skip(if: true) state @include(if: true) } }",
            r#"{"status":{"state":"GOOD""#,
        ),
        (
            "{ status { ...a @skip(if: true) } } fragment a on Status { name }",
            r#"{"status":{"#,
        ),
        ("mutation { noop { ok } }", r#"{"noop":{"ok":true"#),
        (
            "query A { peers { errors } } query B { status { name } }",
            r#"{"peers":[{"errors":1},{"errors":0}]"#,
        ),
    ] {
        let data = data(query);
        assert!(
            data.starts_with(expected.trim_end_matches('"')),
            "{query}: {data}"
        );
    }
}

/// The GraphQL specification forbids two kinds of query: several operations without an `operationName`, and a
/// field of object type without subfields. This server accepts both, because existing scripts rely on them.
#[test]
fn defaults_to_first_operation_and_to_all_subfields() {
    let first = execute(json!({"query": "query a { status { name } } query b { peers { name } }"}));
    assert_eq!(first, json!({"data": {"status": {"name": "alpha"}}}));
    let whole = execute(json!({"query": "{ status }"}));
    assert_eq!(whole["data"]["status"]["state"], "GOOD");
}

#[test]
fn substitutes_and_validates_variables() {
    let query = "query A($f: Filter = {prefix: \"g\"}, $no: Boolean!) { peers(filter: $f) { name errors @skip(if: $no) } }";
    let with =
        |variables: Json| execute(json!({"query": query, "variables": variables, "operationName": "A"}));
    assert_eq!(
        with(json!({"no": true}))["data"],
        json!({"peers": [{"name": "gamma"}]})
    );
    let beta = with(json!({"no": false, "f": {"prefix": "b"}}));
    assert_eq!(beta["data"], json!({"peers": [{"name": "beta", "errors": 1}]}));
    for (variables, expected) in [
        (json!({}), "variable \"$no\" is missing: expected Boolean!"),
        (
            json!({"no": 5}),
            "variable \"$no\" has the invalid value 5: expected Boolean",
        ),
        (
            json!({"no": true, "f": {}}),
            "\"prefix\" of variable \"$f\" is missing: expected String!",
        ),
        (
            json!({"no": true, "f": {"prefix": "", "x": 1}}),
            "unknown argument \"x\" of variable \"$f\"",
        ),
    ] {
        assert_eq!(with(variables)["errors"][0]["message"], expected);
    }
}

#[test]
fn errors_include_message_and_location() {
    assert_eq!(
        execute(json!({"query": "{status{bad}}"})),
        json!({"errors": [{"message": "unknown field \"bad\" on type \"Status\"", "locations": [{"line": 1, "column": 9}]}]})
    );
    let syntax = execute(json!({"query": "{\n status ( }"}));
    assert_eq!(syntax["errors"][0]["locations"][0]["line"], 2, "{syntax}");
    for (query, expected) in [
        ("{ status { name { x } } }", "has no subfields"),
        ("{ status { ...b } }", "unknown fragment \"b\""),
        (
            "{ status { ... on Peer { name } } }",
            "cannot be used in \"Status\"",
        ),
        ("{ peers(fitler: 1) { name } }", "unknown argument \"fitler\""),
        ("{ peers(most: \"1\") { name } }", "expected Int"),
        ("{ peers(most: $x) { name } }", "\"$x\" is not declared"),
        ("{ status { name @upper } }", "unknown directive \"@upper\""),
        ("{ status { name @skip } }", "expected @skip(if: Boolean!)"),
        ("{ status { a: name a: state } }", "give one of them an alias"),
        (
            "subscription { noop { ok } }",
            "unknown field \"noop\" on type \"Subscription\"",
        ),
    ] {
        let error = error(query);
        assert!(error.contains(expected), "{query}: {error}");
    }
    assert_eq!(
        execute(json!({"query": "{ status { name } }", "operationName": "x"}))["errors"][0]["message"],
        "unknown operation \"x\""
    );
    assert_eq!(
        execute(json!(5))["errors"][0]["message"],
        "the request must have the form {\"query\": TEXT}"
    );
}

#[test]
fn rejects_malicious_queries() {
    let recursive = "{ status { ...a } } fragment a on Status { ...a }";
    // A chain of fragments that each include the next one twice, so the expansion is exponential.
    let fragment = |n: usize| format!("fragment f{n} on Status {{ ...f{0} ...f{0} }} ", n + 1);
    let double = format!(
        "{{ status {{ ...f0 }} }} {} fragment f28 on Status {{ name }}",
        (0..28).map(fragment).collect::<String>()
    );
    let deep = "{a".repeat(10_000);
    let many = format!(
        "{{ {} }}",
        (0..200)
            .map(|n| format!("a{n}: status {{ name }} "))
            .collect::<String>()
    );
    for (query, expected) in [
        (recursive, "deeper than"),
        (&double, "more than 5000 fields"),
        (&deep, "deeper than"),
        (&many, "more than 100 top-level fields"),
        (
            "{ peers(filter: {prefix: \"\"\"x\n a\n\u{3000}b\"\"\"}) { name } }",
            "non-ASCII whitespace",
        ),
        ("{ peers(most: 99999999999999999999) { name } }", ""),
        ("{ peers(filter: {prefix: \"\\", ""),
        ("", "end of input"),
        ("{", "end of input"),
    ] {
        let error = error(query);
        assert!(error.contains(expected), "{query:.50}: {error}");
    }
}

/// The introspection query that GraphiQL and code generators send first.
const INTROSPECTION: &str = include_str!("../../../fuzz/corpus/graphql/introspection");

#[test]
fn supports_introspection() {
    let response = execute(json!({"query": INTROSPECTION, "operationName": "IntrospectionQuery"}));
    let schema = &response["data"]["__schema"];
    assert_eq!(
        schema["subscriptionType"],
        json!({"name": "Subscription", "kind": "OBJECT"}),
        "{response}"
    );
    let types = schema["types"].as_array().unwrap();
    let find = |name: &str| types.iter().find(|type_json| type_json["name"] == name).unwrap();
    let peers = &find("Query")["fields"][1];
    assert_eq!(peers["type"]["kind"], "NON_NULL");
    assert_eq!(
        peers["type"]["ofType"]["ofType"]["ofType"],
        json!({"kind": "OBJECT", "name": "Peer", "ofType": null})
    );
    assert_eq!(
        (&peers["args"][1]["name"], &peers["args"][1]["defaultValue"]),
        (&json!("most"), &json!("9"))
    );
    assert_eq!(find("State")["enumValues"][0]["name"], "GOOD");
    assert_eq!(
        (
            &find("Filter")["inputFields"][0]["name"],
            &find("Filter")["fields"]
        ),
        (&json!("prefix"), &Json::Null)
    );
    assert_eq!(find("Query")["description"], "What there is.");
    assert_eq!(find("__Type")["kind"], "OBJECT");
    assert!(types.iter().all(|type_json| type_json["name"] != "__Query"));
    // Check that the response contains a plausible number of names.
    let named = |text: &str| {
        text.split("\"name\":\"")
            .skip(1)
            .filter_map(|rest| rest.split('"').next().map(str::to_string))
            .collect::<Vec<_>>()
    };
    assert!(named(&response.to_string()).len() > 100);
    let directives: Vec<&Json> = schema["directives"]
        .as_array()
        .unwrap()
        .iter()
        .map(|directive| &directive["name"])
        .collect();
    assert_eq!(directives, ["skip", "include"]);
    let single_type = execute(
        json!({"query": "{ __type(name: \"Peer\") { fields { name type { ofType { name fields { name } } } } } none: __type(name: \"x\") { name } }"}),
    );
    assert_eq!(single_type["data"]["__type"]["fields"][2]["name"], "status");
    assert_eq!(single_type["data"]["none"], Json::Null);
}

/// Runs the fuzzer corpus and a few thousand random mutations of it.
#[test]
fn handles_mutated_fuzz_corpus() {
    const PIECES: [&str; 16] = [
        "\"\"\"",
        "\"",
        "\\",
        "\u{3000}",
        "\n",
        "{",
        "}",
        "...",
        "$",
        "-0.",
        "1e",
        "\u{feff}",
        "é",
        "(",
        ":",
        "@skip(if: ",
    ];
    let corpus = sys::testing::repository_root().join("fuzz/corpus/graphql");
    let files = std::fs::read_dir(corpus)
        .unwrap()
        .map(|file| file.unwrap().path());
    let texts: Vec<String> = files.map(|path| std::fs::read_to_string(path).unwrap()).collect();
    assert!(texts.len() > 5);
    let mut random = crate::SeededRng::new(7);
    let mut below = |limit: usize| random.next_u64() as usize % limit.max(1);
    for round in 0..4000 {
        let mut chars: Vec<char> = texts[round % texts.len()].chars().collect();
        for _ in 0..round / texts.len() % 5 {
            let from = below(chars.len());
            let to = (from + below(9)).min(chars.len());
            let piece = PIECES[below(PIECES.len())].chars();
            chars.splice(from..to, piece);
        }
        let text: String = chars.into_iter().collect();
        let response = execute(json!({"query": text, "variables": {"no": true}}));
        assert!(
            response["data"].is_object() || response["errors"][0]["message"].is_string(),
            "{text}"
        );
    }
}

/// The server must skip updates for a client that does not read them. Otherwise, the 200 kB updates in this
/// test would overflow any send queue.
#[test]
fn skips_updates_for_slow_client() {
    struct LargeResponseResolver;
    impl GraphqlFieldResolver for LargeResponseResolver {
        fn resolve(&self, _: &SelectedGraphqlField) -> Json {
            json!({ "name": "x".repeat(200_000) })
        }
    }
    let poller = EpollPoller::new().unwrap();
    let mut server = HttpServer::new(&poller, 1, HttpLimits::default());
    let address = server.listen("127.0.0.1:0".parse().unwrap()).unwrap();
    let mut client = TcpStream::connect(address).unwrap();
    let handshake = "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
        Sec-WebSocket-Key: MDEyMzQ1Njc4OTAxMjM0NQ==\r\n\r\n";
    let start = r#"{"type": "start", "id": 1, "payload": {"query": "subscription { status { name } }"}}"#;
    let frame = [&[0x81, 0x80 | start.len() as u8, 0, 0, 0, 0], start.as_bytes()].concat();
    client
        .write_all(&[handshake.as_bytes(), &frame].concat())
        .unwrap();
    let (mut subscriptions, mut events, mut id) =
        (GraphqlSubscriptions::new(schema()), EpollEventBuffer::new(), None);
    while subscriptions.is_empty() {
        poller.wait(&mut events, server.deadline()).unwrap();
        server.process_events(&events);
        while let Some((from, event)) = server.next_event() {
            id = Some(from);
            match event {
                HttpServerEvent::Request(request) => subscriptions.accept_client(&mut server, from, &request),
                HttpServerEvent::Message(message) => {
                    subscriptions.handle_message(&mut server, from, &message, &LargeResponseResolver)
                }
                HttpServerEvent::Closed => panic!("the client is there"),
            }
        }
    }
    for _ in 0..200 {
        subscriptions.publish_updates(
            &mut server,
            SubscriptionUpdatePolicy::Always,
            &LargeResponseResolver,
        );
    }
    let id = id.unwrap();
    assert!(server.has_pending_output(id) && server.connection_count() == 1);
    let mut buffer = vec![0; 1 << 20];
    let mut read = 0;
    while server.has_pending_output(id) {
        read += client.read(&mut buffer).unwrap();
        poller.wait(&mut events, Some(MonotonicTime::ZERO)).unwrap();
        server.process_events(&events);
    }
    assert!((200_000..30_000_000).contains(&read), "{read}");
}
