//! Parses the input as WebSocket frames. The result must be the same for every chunk size.
//!
//! Run with `cargo +nightly fuzz run http_websocket`. Add failing inputs to `corpus/http_websocket`, which
//! the `http_corpus` test replays.
#![no_main]

#[allow(dead_code)]
mod http;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| http::websocket(bytes));
