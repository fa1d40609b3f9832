//! What the tree says about the configuration it read last, `RUNTIME/taken.json`: `lithos_switch` waits for
//! it, so that its exit code tells whether the new file is in force. The file is only news: nothing is
//! decided by it.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_derive::{Deserialize, Serialize};

use crate::lithos::tree::lifecycle::{Entries, Reading, Readings};
use crate::sys::fs::replace;
use crate::sys::poll;

/// Largest file that is read, bytes.
const LARGEST: u64 = 1 << 20;

/// One reading of the configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// When reading began: milliseconds of the monotonic clock, which all processes of the machine share.
    pub begun: u64,
    /// What was refused, by sandbox. Under the empty name: what concerns all.
    pub problems: BTreeMap<String, Vec<String>>,
}

impl Report {
    /// What was refused of this sandbox.
    pub fn of(&self, sandbox: &str) -> Vec<String> {
        let both = [self.problems.get(""), self.problems.get(sandbox)];
        both.into_iter().flatten().flatten().cloned().collect()
    }
}

fn path(runtime: &Path) -> PathBuf {
    runtime.join("taken.json")
}

/// Replaces the file.
pub fn write(runtime: &Path, report: &Report) -> io::Result<()> {
    // What is refused may be the value of a variable.
    replace(&path(runtime), &serde_json::to_vec(report)?, 0o600)
}

/// `None` where there is none that can be read: a tree that never said so has not confirmed.
pub fn read(runtime: &Path) -> Option<Report> {
    let path = path(runtime);
    let about = std::fs::symlink_metadata(&path).ok()?;
    if !about.is_file() || about.len() > LARGEST {
        return None;
    }
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// Waits for a report that differs from `previous` and whose reading began after `since`, in milliseconds of the monotonic clock.
/// `tree` is a pidfd.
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

/// What was refused of a configuration, for those who wait for the reload.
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
