//! Parses the input as a Debian package. The parser must not panic or hang.
//!
//! Run with `cargo +nightly fuzz run archive_deb`. Add failing inputs to `corpus/archive_deb`, which the
//! `archive_corpus` test replays.
#![no_main]

use std::io::{self, Read};

use libfuzzer_sys::fuzz_target;
use orchestration::vagga_project::images::build::debian::deb::DebPackageFile;

/// Maximum number of decompressed bytes to read, because a small input can expand to a huge size.
const LIMIT: u64 = 4 << 20;

fuzz_target!(|bytes: &[u8]| {
    let path = std::env::temp_dir().join(format!("fuzz-deb-{}", std::process::id()));
    std::fs::write(&path, bytes).unwrap();
    if let Ok(deb) = DebPackageFile::open(&path) {
        let _ = deb.control();
        if let Ok(data) = deb.data() {
            let _ = io::copy(&mut data.take(LIMIT), &mut io::sink());
        }
    }
    std::fs::remove_file(&path).unwrap();
});
