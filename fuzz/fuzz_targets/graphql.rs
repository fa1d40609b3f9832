//! Fuzzes the GraphQL parser. Every query must produce a JSON result or a JSON error.
//!
//! Run with `cargo +nightly fuzz run graphql`. Add failing inputs to `corpus/graphql`, which a unit test of
//! the GraphQL module replays.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use orchestration::graphql::{Asked, Schema, Source};
use serde_json::{json, Value};

static SCHEMA: LazyLock<Schema> =
    LazyLock::new(|| Schema::new("type Query { a(text: String, number: Float): Query, b: [Int!] }"));

struct Nothing;

impl Source for Nothing {
    fn field(&self, _: &Asked) -> Value {
        json!({"a": {"b": [1, 2]}})
    }
}

fuzz_target!(|text: &str| {
    let (Ok(answer) | Err(answer)) = SCHEMA.answer(&json!({ "query": text }), &Nothing);
    assert!(serde_json::from_str::<Value>(&answer).is_ok());
});
