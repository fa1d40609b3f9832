//! Loads the input as a snapshot of the metric history. Each snapshot must be rejected or produce a usable
//! history.
//!
//! Run with `cargo +nightly fuzz run cantal_snapshot`. Add failing inputs to `corpus/cantal_snapshot`, which
//! a test in `cantal::fuzzing` replays.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| orchestration::cantal::fuzzing::snapshot(bytes));
