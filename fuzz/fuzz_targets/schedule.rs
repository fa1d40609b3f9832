//! Parses the input as a schedule received from a peer. Each input must be rejected or survive a serialize
//! and parse round trip.
//!
//! Run with `cargo +nightly fuzz run schedule`. Add failing inputs to `corpus/schedule`, which a unit test of
//! the schedule module replays.
#![no_main]

use libfuzzer_sys::fuzz_target;
use orchestration::verwalter_model::schedule::ClusterSchedule;

fuzz_target!(|bytes: &[u8]| {
    if let Ok(schedule) = ClusterSchedule::read(bytes) {
        assert_eq!(ClusterSchedule::read(schedule.to_json().as_bytes()), Ok(schedule));
    }
});
