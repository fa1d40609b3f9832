//! Splits the lines of an instance into its runs, at the markers that lithos logs for each start.

use super::OutputLogLine;
use crate::lithos_config::log_markers::{
    PROCESS_MARKER, READINESS_TIMEOUT_MARKER, START_FAILURE_MARKER, START_MARKER,
};

/// The log of one run of an instance, from its start to its exit.
#[derive(Debug, Default)]
pub struct InstanceRun {
    /// For a run that could not start, this is the marker with the reason.
    pub output: Vec<String>,
    /// The marker of the exit, without the uptime, or that of the failed start.
    pub exit: Option<String>,
    /// The marker with the result of the last readiness check, if the instance missed its timeout.
    pub readiness_failure: Option<String>,
}

/// Returns the runs, oldest first. The first one has the lines that precede all start markers, and may be empty.
pub fn split_into_runs<'a>(lines: impl Iterator<Item = OutputLogLine<'a>>) -> Vec<InstanceRun> {
    let mut runs = Vec::new();
    let mut current = InstanceRun::default();
    for line in lines {
        let text = line.text.into_owned();
        if !line.is_marker {
            // After the exit, a line without a name belongs to another instance.
            if current.exit.is_none() || !line.instance.is_empty() {
                current.output.push(text);
            }
        } else if text.starts_with(START_MARKER) {
            runs.push(std::mem::take(&mut current));
        } else if text.starts_with(START_FAILURE_MARKER) {
            // A run that has failed during its setup has no start marker.
            runs.push(std::mem::take(&mut current));
            current.output.push(text.clone());
            current.exit = Some(text);
        } else if text.starts_with(PROCESS_MARKER) {
            current.exit = text.split(", uptime ").next().map(String::from);
        } else if text.contains(READINESS_TIMEOUT_MARKER) {
            current.readiness_failure = Some(text);
        }
    }
    runs.push(current);
    runs
}
