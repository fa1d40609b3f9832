//! Fuzzes the configuration loader, which must return a value or errors without panicking or hanging.
//!
//! Run with `cargo +nightly fuzz run config_load`. Add failing inputs to `corpus/config_load`, which the
//! `config` test replays.
#![no_main]

use libfuzzer_sys::fuzz_target;
use orchestration::common::config::YamlDocument;
use orchestration::vagga_project::config::schema::CONFIG;
use orchestration::vagga_project::config::settings::USER_SETTINGS;

fuzz_target!(|bytes: &[u8]| {
    for kind in [CONFIG, USER_SETTINGS] {
        if let Err(problems) =
            YamlDocument::parse_bytes("fuzz.yaml", bytes).decode::<serde_json::Value>(&kind)
        {
            let _ = problems.to_string();
        }
    }
});
