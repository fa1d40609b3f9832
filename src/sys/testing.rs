//! Helpers for the tests of all crates: temporary directories, process isolation and skips.

use std::fs::OpenOptions;
use std::io::{Write, stderr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// A temporary directory that is removed at the end of the test.
pub struct TestTempDir(pub PathBuf);

impl TestTempDir {
    #[expect(
        clippy::new_without_default,
        reason = "a default value should not create a directory"
    )]
    pub fn new() -> TestTempDir {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let n = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("orchestration-test-{}-{n}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir(&dir).unwrap();
        TestTempDir(dir)
    }
}

impl Drop for TestTempDir {
    fn drop(&mut self) {
        let _ = crate::fs::remove_tree(&self.0);
    }
}

/// Runs `body` in a separate process by re-executing the test binary for the single test `name`. `module` is
/// the caller's `module_path!()`.
///
/// Use this for tests that permanently change the process, such as its namespaces, resource limits, seccomp
/// filters or IDs.
pub fn isolated(module: &str, name: &str, body: impl FnOnce()) {
    const ISOLATED_TEST_ENV: &str = "ORCHESTRATION_ISOLATED_TEST";
    let (_, module) = module.split_once("::").unwrap();
    let test = format!("{module}::{name}");
    if std::env::var(ISOLATED_TEST_ENV).is_ok_and(|value| value == test) {
        return body();
    }
    // Give the child process its own `TMPDIR`, which the parent removes afterwards. The child cannot clean up
    // itself, because some of its directories are mount points in its mount namespace.
    let t = TestTempDir::new();
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &test, "--test-threads=1", "--nocapture"])
        .env(ISOLATED_TEST_ENV, &test)
        .env("TMPDIR", &t.0)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
}

/// Marks the current test as skipped. The caller must then return from the test, as in `return skip("needs
/// root")`.
///
/// Rust's test harness counts the test as passed. `.ci/test` reads the file `$TEST_SKIPS`, and counts the test as
/// skipped instead.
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

/// Returns a command that runs Node.js. Marks the current test as skipped and returns `None` unless version 26 or newer
/// is installed.
pub fn node_command() -> Option<std::process::Command> {
    let node = || std::process::Command::new("node");
    let check = node()
        .args([
            "-e",
            "process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)",
        ])
        .output();
    if check.is_ok_and(|output| output.status.success()) {
        return Some(node());
    }
    skip("needs Node.js 26 or newer, from https://nodejs.org/en/download");
    None
}

/// Returns the checkout, which has the fixtures, the fuzz corpus and the manual.
pub fn repository_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// Reads a file of the checkout. With `include_str!`, every edit of the manual would recompile the tests.
pub fn read_repository_file(path: &str) -> String {
    std::fs::read_to_string(repository_root().join(path))
        .unwrap_or_else(|e| panic!("cannot read {path}: {e}"))
}
