//! Fuzzes the `index.ds1` parser with the input as is, and with a valid checksum line appended. The parser
//! must not panic or hang.
//!
//! Run with `cargo +nightly fuzz run image_index`. Add failing inputs to `corpus/image_index`, which a
//! regular test replays.
#![no_main]

use libfuzzer_sys::fuzz_target;
use orchestration::common::image::index::ImageIndex;

fuzz_target!(|bytes: &[u8]| {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let _ = ImageIndex::parse(text);
    let _ = ImageIndex::parse(&ImageIndex::with_valid_footer(text));
});
