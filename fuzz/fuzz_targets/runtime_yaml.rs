//! Fuzzes the YAML parser for verwalter's runtime metadata. It must return a value or an error that starts
//! with a source position.
//!
//! Run with `cargo +nightly fuzz run runtime_yaml`. Add failing inputs to `corpus/runtime_yaml`, which a unit
//! test of the runtime metadata module replays.
#![no_main]

use libfuzzer_sys::fuzz_target;
use orchestration::verwalter_node::runtime_yaml as yaml;

fuzz_target!(|text: &str| {
    if let Err(problem) = yaml::read(text) {
        assert!(problem.starts_with(|c: char| c.is_ascii_digit()), "{problem}");
    }
});
