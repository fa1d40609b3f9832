//! Fuzzes the `alerts.yaml` parser.
//!
//! Run with `cargo +nightly fuzz run cantal_alerts`. Add failing inputs to `corpus/cantal_alerts`, which a
//! test in `cantal::fuzzing` replays.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| orchestration::cantal::fuzzing::alerts(bytes));
