//! Decodes the input as a verwalter election packet. Each input must be rejected or survive an encode and
//! decode round trip.
//!
//! Run with `cargo +nightly fuzz run election_packet`. Add failing inputs to `corpus/election_packet`, which
//! a unit test of the election module replays.
#![no_main]

use libfuzzer_sys::fuzz_target;
use orchestration::verwalter_decisions::election::ElectionPacketCodec;

fuzz_target!(|bytes: &[u8]| {
    let codec = ElectionPacketCodec::default();
    if let Ok(packet) = codec.decode(bytes) {
        assert_eq!(codec.decode(&codec.encode(&packet)), Ok(packet));
    }
});
