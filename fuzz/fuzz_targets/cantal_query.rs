//! Runs the input as a query against a small metric history. Each query must be rejected or produce a valid
//! result.
//!
//! Run with `cargo +nightly fuzz run cantal_query`. Add failing inputs to `corpus/cantal_query`, which a test
//! in `cantal::fuzzing` replays.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| orchestration::cantal::fuzzing::query(bytes));
