//! The result of the supervisor's latest configuration reload, stored in `RUNTIME/taken.json`.
//!
//! `lithos_switch` waits for this report, so that its exit code shows whether the new processes file is
//! active. The supervisor never bases a decision on the report.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_derive::{Deserialize, Serialize};

use crate::lithos::tree::lifecycle::{Entries, Reading, Readings};
use crate::sys::fs::replace;
use crate::sys::poll;

/// The maximum size of a report file. Larger files are ignored.
const LARGEST: u64 = 1 << 20;

/// The result of one configuration reload of `lithos_tree`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The time at which reading started, in milliseconds of the monotonic clock, which all processes on the
    /// host share.
    pub begun: u64,
    /// The errors, keyed by sandbox name. Errors that affect all sandboxes have the empty string as their
    /// key.
    pub problems: BTreeMap<String, Vec<String>>,
}

impl Report {
    /// Returns the errors that affect `sandbox`, including the global errors.
    pub fn of(&self, sandbox: &str) -> Vec<String> {
        let both = [self.problems.get(""), self.problems.get(sandbox)];
        both.into_iter().flatten().flatten().cloned().collect()
    }
}

fn path(runtime: &Path) -> PathBuf {
    runtime.join("taken.json")
}

/// Atomically replaces the report file.
pub fn write(runtime: &Path, report: &Report) -> io::Result<()> {
    // Use mode 0600, because an error message may quote the value of a template variable.
    replace(&path(runtime), &serde_json::to_vec(report)?, 0o600)
}

/// Reads the report file. Returns `None` if it is missing or invalid, which callers treat as an unconfirmed
/// reload.
pub fn read(runtime: &Path) -> Option<Report> {
    let path = path(runtime);
    let about = std::fs::symlink_metadata(&path).ok()?;
    if !about.is_file() || about.len() > LARGEST {
        return None;
    }
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// Waits for a report that differs from `previous` and whose reload started after `since` (monotonic
/// milliseconds). `tree` is a pidfd of `lithos_tree`.
pub fn wait_for_next(
    runtime: &Path,
    tree: &OwnedFd,
    since: u64,
    previous: Option<&Report>,
    timeout: Duration,
) -> Result<Report, String> {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if let Some(report) = read(runtime).filter(|report| report.begun > since && Some(report) != previous)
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
                )
            }
            Ok(_) => {}
            Err(e) => {
                return Err(format!(
                    "waiting for the supervisor failed: {e}; check its log to see whether it reloaded"
                ))
            }
        }
    }
    Err(format!(
        "the supervisor did not confirm the reload within {timeout:?}; check its log"
    ))
}

/// Builds the reload report from the errors in `readings`.
pub fn of(readings: &Readings, begun: u64) -> Report {
    let mut problems: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut say = |sandbox: &str, text: &String| {
        problems.entry(sandbox.into()).or_default().push(text.clone());
    };
    match readings {
        Reading::Broken(text) => say("", text),
        Reading::Good(sandboxes) => {
            for (name, sandbox) in sandboxes {
                refused(sandbox).for_each(|text| say(name, text));
            }
        }
    }
    Report { begun, problems }
}

fn refused(sandbox: &Reading<Entries>) -> Box<dyn Iterator<Item = &String> + '_> {
    match sandbox {
        Reading::Broken(text) => Box::new(std::iter::once(text)),
        Reading::Good(entries) => Box::new(entries.values().filter_map(|entry| match entry {
            Reading::Broken(text) => Some(text),
            Reading::Good(_) => None,
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sandbox_has_its_problems_and_those_of_all() {
        let problems = [("", "x"), ("app", "y"), ("other", "z")];
        let problems = problems.map(|(name, text)| (name.to_string(), vec![text.to_string()]));
        let report = Report {
            begun: 1,
            problems: problems.into(),
        };
        assert_eq!(report.of("app"), ["x", "y"]);
        assert_eq!(report.of("none"), ["x"]);
    }
}
