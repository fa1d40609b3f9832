//! Parses the input as HTTP requests. The result must be the same for every chunk size.
//!
//! Run with `cargo +nightly fuzz run http_server`. Add failing inputs to `corpus/http_server`, which the
//! `http_corpus` test replays.
#![no_main]

#[allow(dead_code)]
mod http;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| http::server(bytes));
