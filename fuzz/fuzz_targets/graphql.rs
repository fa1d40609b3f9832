//! Fuzzes the GraphQL parser. Every query must produce a JSON result or a JSON error.
//!
//! Run with `cargo +nightly fuzz run graphql`. Add failing inputs to `corpus/graphql`, which a unit test of
//! the GraphQL module replays.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use orchestration::cluster::graphql::{GraphqlFieldResolver, GraphqlSchema, SelectedGraphqlField};
use serde_json::{Value, json};

static SCHEMA: LazyLock<GraphqlSchema> =
    LazyLock::new(|| GraphqlSchema::new("type Query { a(text: String, number: Float): Query, b: [Int!] }"));

struct ConstantResolver;

impl GraphqlFieldResolver for ConstantResolver {
    fn resolve(&self, _: &SelectedGraphqlField) -> Value {
        json!({"a": {"b": [1, 2]}})
    }
}

fuzz_target!(|text: &str| {
    let (Ok(response) | Err(response)) = SCHEMA.execute(&json!({ "query": text }), &ConstantResolver);
    assert!(serde_json::from_str::<Value>(&response).is_ok());
});
