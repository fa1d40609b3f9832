//! Fuzzes the parser for the metric description and value files that applications write.
//!
//! Run with `cargo +nightly fuzz run cantal_metric_files`. Add failing inputs to
//! `corpus/cantal_metric_files`, which a test in `cantal::fuzzing` replays.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| orchestration::cantal::fuzzing::metric_files(bytes));
