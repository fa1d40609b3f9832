//! Reports a test that cannot run on this host. The library and the integration tests share this module.
//!
//! Rust's test harness counts such a test as passed. `.ci/test` reads the file `$TEST_SKIPS` and counts it as
//! skipped instead.

use std::fs::OpenOptions;
use std::io::{stderr, Write};

/// Marks the current test as skipped. The caller must return afterwards: `return skip("needs root")`.
pub fn skip(reason: &str) {
    // A test that runs alone in a child process may run on the main thread, which is not named after it.
    let test = match std::thread::current().name() {
        Some("main") | None => std::env::args().skip_while(|arg| arg != "--exact").nth(1),
        Some(name) => Some(name.to_owned()),
    };
    let test = test.expect("skip() must be called on the test's own thread");
    let written = match std::env::var_os("TEST_SKIPS") {
        Some(path) => OpenOptions::new()
            .append(true)
            .open(path)
            .and_then(|mut file| file.write_all(format!("{test}\t{reason}\n").as_bytes())),
        // The harness would hide the output of `eprintln!`.
        None => writeln!(stderr(), "SKIPPED {test}: {reason}"),
    };
    written.expect("cannot record the skipped test");
}
