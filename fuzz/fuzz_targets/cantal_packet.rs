//! Decodes the input as a cantal gossip packet. Every valid packet must survive an encode and decode round
//! trip.
//!
//! Run with `cargo +nightly fuzz run cantal_packet`. Add failing inputs to `corpus/cantal_packet`, which the
//! unit tests of `cantal::gossip` replay.
#![no_main]

use libfuzzer_sys::fuzz_target;
use orchestration::cantal::GossipPacket;

fuzz_target!(|bytes: &[u8]| GossipPacket::check(bytes));
