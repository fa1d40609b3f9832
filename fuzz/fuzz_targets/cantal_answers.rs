//! Fuzzes the code in the cantal agent that merges responses from other nodes.
//!
//! Run with `cargo +nightly fuzz run cantal_answers`. Add failing inputs to `corpus/cantal_answers`, which a
//! test in `cantal::fuzzing` replays.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| orchestration::cantal::fuzzing::answers(bytes));
