//! Shared test helpers: temporary directories and process isolation.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

/// A temporary directory that is removed at the end of the test.
pub(crate) struct TestTempDir(pub PathBuf);

impl TestTempDir {
    pub(crate) fn new() -> TestTempDir {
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
        let _ = super::remove_tree(&self.0);
    }
}

/// Runs `body` in a separate process by re-executing the test binary for the single test `name`. `module` is
/// the caller's `module_path!()`.
///
/// Use this for tests that permanently change the process, such as its namespaces, resource limits, seccomp
/// filters or IDs.
pub(crate) fn isolated(module: &str, name: &str, body: impl FnOnce()) {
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
