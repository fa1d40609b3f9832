//! Parses the input as an Alpine package and as a package index. Neither parser may panic or hang.
//!
//! Run with `cargo +nightly fuzz run apk`. Add failing inputs to `corpus/apk`, which the `archive_corpus`
//! test replays.
#![no_main]

use std::io::{self, Read};

use libfuzzer_sys::fuzz_target;
use orchestration::vagga_project::images::build::alpine::apk::ApkPackageFile;
use orchestration::vagga_project::images::build::alpine::index as apk_index;
use orchestration::vagga_project::images::build::alpine::keys::ApkKeyring;

/// Maximum number of decompressed bytes to read, because a small input can expand to a huge size.
const LIMIT: u64 = 4 << 20;

fuzz_target!(|bytes: &[u8]| {
    let path = std::env::temp_dir().join(format!("fuzz-apk-{}", std::process::id()));
    std::fs::write(&path, bytes).unwrap();
    if let Ok(apk) = ApkPackageFile::open(&path)
        && let Ok(data) = apk.data()
    {
        let _ = io::copy(&mut data.take(LIMIT), &mut io::sink());
    }
    std::fs::remove_file(&path).unwrap();
    let _ = apk_index::read(bytes, Some(&ApkKeyring::bundled("x86_64")));
    let _ = apk_index::read(bytes, None);
});
