//! Parses the input as a template and renders it if it is valid. Both steps must return a result or errors
//! without panicking or hanging.
//!
//! Run with `cargo +nightly fuzz run template`. Add failing inputs to `corpus/template`, which the
//! `template_corpus` test replays.
#![no_main]

use libfuzzer_sys::fuzz_target;
use orchestration::verwalter_node::{TrimmerTemplate, TrimmerVariables};

const VARIABLES: &str = include_str!("../corpus/template.json");

fuzz_target!(|text: &str| {
    let json: serde_json::Map<String, serde_json::Value> =
        serde_json::from_str(VARIABLES).expect("variables");
    let printed = TrimmerTemplate::parse("fuzz.trm", text)
        .and_then(|template| template.render(&TrimmerVariables::new(&json)));
    if let Err(problems) = printed {
        let _ = problems.to_string();
    }
});
