//! Unpacks the input as a zip file. Unpacking must not panic, hang or write outside the target directory.
//!
//! Run with `cargo +nightly fuzz run archive_zip`. Add failing inputs to `corpus/archive_zip`, which the
//! `archive_corpus` test replays.
#![no_main]

mod confined;

use std::fs::File;
use std::path::Path;

use libfuzzer_sys::fuzz_target;
use orchestration::vagga_base::archive::{ArchiveEntryWriter, ArchiveUnpackOptions, unpack_zip};

fuzz_target!(|bytes: &[u8]| {
    let place = confined::Confined::new();
    let path = std::env::temp_dir().join(format!("fuzz-zip-{}", std::process::id()));
    std::fs::write(&path, bytes).unwrap();
    let file = File::open(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    let options = ArchiveUnpackOptions::default();
    let root = place.root();
    let writer = ArchiveEntryWriter::new(&root, Path::new("/opt"), &options).unwrap();
    let _ = unpack_zip(file, writer);
    place.check();
});
