//! Lets a test report that it was skipped because it cannot run on this host.
//!
//! Rust's test harness counts such a test as passed. The script `.ci/test` reads the skipped tests from the
//! file `$TEST_SKIPS`, and counts them as skipped instead.

use std::fs::OpenOptions;
use std::io::{stderr, Write};

/// Marks the current test as skipped. The caller must then return from the test, as in `return skip("needs
/// root")`.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let test = thread.name().expect("skip() must run on the test's own thread");
    let written = match std::env::var_os("TEST_SKIPS") {
        Some(path) => OpenOptions::new()
            .append(true)
            .open(path)
            .and_then(|mut file| file.write_all(format!("{test}\t{reason}\n").as_bytes())),
        // Write to standard error directly, because the test harness would hide the output of `eprintln!`.
        None => writeln!(stderr(), "SKIPPED {test}: {reason}"),
    };
    written.expect("cannot record the skipped test");
}
