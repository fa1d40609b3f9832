//! Unpacks the input as a tar archive, which may be compressed. Unpacking must not panic, hang or write
//! outside the target directory.
//!
//! Run with `cargo +nightly fuzz run archive_tar`. Add failing inputs to `corpus/archive_tar`, which the
//! `archive_corpus` test replays.
#![no_main]

mod confined;

use std::io::{Cursor, Read};
use std::path::Path;

use libfuzzer_sys::fuzz_target;
use orchestration::vagga_base::archive::{ArchiveEntryWriter, ArchiveUnpackOptions, decompress, unpack_tar};

/// Maximum number of decompressed bytes to unpack, so that a small input cannot fill the disk.
const LIMIT: u64 = 4 << 20;

fuzz_target!(|bytes: &[u8]| {
    let place = confined::Confined::new();
    let options = ArchiveUnpackOptions::default();
    let root = place.root();
    let writer = ArchiveEntryWriter::new(&root, Path::new("/opt"), &options).unwrap();
    if let Ok(stream) = decompress(Cursor::new(bytes.to_vec())) {
        let _ = unpack_tar(stream.take(LIMIT), writer);
    }
    place.check();
});
