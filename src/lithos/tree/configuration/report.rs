//! The result of the supervisor's latest configuration reload, stored in `RUNTIME/taken.json`.
//!
//! `lithos_switch` waits for this report, so that its exit code can show whether the new processes file is
//! active. `lithos_tree` only writes the report and never bases a decision on it.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_derive::{Deserialize, Serialize};
use sys::fs::replace;
use sys::time::MonotonicTime;
use sys::{pidfd, poll};

use crate::tree::lifecycle::{ConfigReadResult, DaemonConfigReadResults, SandboxConfigReadResults};

/// The maximum size of a report file. Larger files are ignored.
const MAX_REPORT_BYTES: u64 = 1 << 20;

/// The result of one configuration reload of `lithos_tree`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigReloadReport {
    /// The time at which reading started. All processes on the host share the monotonic clock.
    #[serde(rename = "begun")]
    pub started_at: MonotonicTime,
    /// The errors, keyed by sandbox name. Errors that affect all sandboxes have the empty string as their
    /// key.
    pub problems: BTreeMap<String, Vec<String>>,
}

impl ConfigReloadReport {
    /// Returns the errors that affect `sandbox`, including the global errors.
    pub fn problems_for(&self, sandbox: &str) -> Vec<String> {
        let both = [self.problems.get(""), self.problems.get(sandbox)];
        both.into_iter().flatten().flatten().cloned().collect()
    }
}

fn path(runtime: &Path) -> PathBuf {
    runtime.join("taken.json")
}

/// Atomically replaces the report file.
pub fn write(runtime: &Path, report: &ConfigReloadReport) -> io::Result<()> {
    // Use mode 0600, because an error message may quote the value of a template variable.
    replace(&path(runtime), &serde_json::to_vec(report)?, 0o600)
}

/// Reads the report file. Returns `None` if it is missing or invalid, which callers treat as an unconfirmed
/// reload.
pub fn read(runtime: &Path) -> Option<ConfigReloadReport> {
    let path = path(runtime);
    let metadata = std::fs::symlink_metadata(&path).ok()?;
    if !metadata.is_file() || metadata.len() > MAX_REPORT_BYTES {
        return None;
    }
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// Sends a reload `signal` to `lithos_tree`, whose pidfd is `tree`. Waits for the report of a reload that has started
/// after this call.
pub fn request(
    runtime: &Path,
    tree: &OwnedFd,
    signal: i32,
    timeout: Duration,
) -> Result<ConfigReloadReport, String> {
    let since = MonotonicTime::now();
    let previous = read(runtime);
    // Timestamps have millisecond resolution, and a reload with the same timestamp may have read the old files.
    std::thread::sleep(Duration::from_millis(2));
    pidfd::send_signal(tree.as_fd(), signal).map_err(|e| {
        format!("the supervisor cannot be signalled: {e}; run `lithos tree --reload` as root")
    })?;
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if let Some(report) =
            read(runtime).filter(|report| report.started_at > since && Some(report) != previous.as_ref())
        {
            return Ok(report);
        }
        // A pidfd becomes readable when its process exits (pidfd_open(2)).
        match poll::wait(&[tree.as_fd()], Some(Instant::now() + Duration::from_millis(5))) {
            Ok(exited) if exited.contains(&true) => {
                return Err(
                    "the supervisor exited before reading the configuration; check its log and start it \
                     again"
                        .into(),
                );
            }
            Ok(_) => {}
            Err(e) => {
                return Err(format!(
                    "waiting for the supervisor failed: {e}; check its log to see whether it reloaded"
                ));
            }
        }
    }
    Err(format!(
        "the supervisor did not confirm the reload within {timeout:?}; check its log"
    ))
}

/// Builds the reload report from the errors in `readings`.
pub fn from_read_results(
    readings: &SandboxConfigReadResults,
    started_at: MonotonicTime,
) -> ConfigReloadReport {
    let mut problems: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut add_problem = |sandbox: &str, text: &String| {
        problems.entry(sandbox.into()).or_default().push(text.clone());
    };
    match readings {
        ConfigReadResult::Broken(text) => add_problem("", text),
        ConfigReadResult::Skipped => {}
        ConfigReadResult::Good(sandboxes) => {
            for (name, sandbox) in sandboxes {
                sandbox_errors(sandbox).for_each(|text| add_problem(name, text));
            }
        }
    }
    ConfigReloadReport { started_at, problems }
}

fn sandbox_errors(
    sandbox: &ConfigReadResult<DaemonConfigReadResults>,
) -> Box<dyn Iterator<Item = &String> + '_> {
    match sandbox {
        ConfigReadResult::Skipped => Box::new(std::iter::empty()),
        ConfigReadResult::Broken(text) => Box::new(std::iter::once(text)),
        ConfigReadResult::Good(entries) => Box::new(entries.values().filter_map(|entry| match entry {
            ConfigReadResult::Broken(text) => Some(text),
            _ => None,
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sandbox_problems_include_global_problems() {
        let problems = [("", "x"), ("app", "y"), ("other", "z")];
        let problems = problems.map(|(name, text)| (name.to_string(), vec![text.to_string()]));
        let report = ConfigReloadReport {
            started_at: MonotonicTime::from_millis(1),
            problems: problems.into(),
        };
        assert_eq!(report.problems_for("app"), ["x", "y"]);
        assert_eq!(report.problems_for("none"), ["x"]);
    }
}
