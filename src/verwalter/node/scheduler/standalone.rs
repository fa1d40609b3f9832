//! Runs a scheduler outside the daemon. `verwalter --try-scheduler` uses this to let scheduler authors test
//! against a saved input.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use common::cli::output::{print, print_stderr};
use serde_json::Value;
use sys::inotify::InotifyWatcher;
use sys::poller::{EpollEventBuffer, EpollPoller};
use sys::time::MonotonicTime;

use super::frame::SchedulerWorkerMessageKind;
use super::process::{SchedulerWorkerCommand, SchedulerWorkerProcess};
use super::worker::SchedulerRunReport;
use super::{SchedulerResourceLimits, timeout};

/// Runs the scheduler in `config` with the input in `file`, or with standard input if `file` is `-`.
///
/// The schedule is printed to standard output, and the scheduler's own output to standard error. Returns the
/// exit code, which is 1 on error.
pub fn main(config: &Path, file: &Path) -> i32 {
    let limits = SchedulerResourceLimits::default();
    let state = read_input(file).map_err(|e| format!("{}: {e}", file.display()));
    let report =
        match state.and_then(|state| StandaloneScheduler::new(config, limits)?.run(&state.to_string())) {
            Ok(report) => report,
            Err(e) => {
                print_stderr(&format!("verwalter: {e}\n"));
                return 1;
            }
        };
    print_stderr(&report.log);
    if let Some(error) = report.error {
        print_stderr(&format!("verwalter: {error}\n"));
        return 1;
    }
    let schedule = Value::from(report.schedule.unwrap_or_default());
    i32::from(print(&format!("{schedule:#}\n")).is_err())
}

/// Reads a saved scheduler input from `file`, or from standard input if `file` is `-`. Fails if the file is
/// unreadable or is not a scheduler input.
pub fn read_input(file: &Path) -> Result<Value, String> {
    let text = match file.to_str() {
        Some("-") => common::text::read(io::stdin()),
        _ => File::open(file).and_then(common::text::read),
    };
    let text = text.map_err(|e| e.to_string())?;
    parse_input(&text).map_err(|reason| {
        format!(
            "{reason}; to save the input, request /v1/scheduler_input from the leader, as `man verwalter_plan` \
             shows"
        )
    })
}

fn parse_input(text: &str) -> Result<Value, String> {
    match serde_json::from_str(text) {
        Ok(Value::Object(fields)) if fields.contains_key("hash") && fields.contains_key("data") => {
            Err("expected the scheduler input, but found a schedule".into())
        }
        Ok(state @ Value::Object(_)) => Ok(state),
        Ok(_) => Err("expected the scheduler input, which is a JSON object".into()),
        Err(e) => Err(format!("invalid scheduler input: {e}")),
    }
}

/// A blocking scheduler runner for use outside the daemon. It uses the same worker process and limits as the
/// daemon, and supports any number of runs.
pub struct StandaloneScheduler {
    poller: EpollPoller,
    process: SchedulerWorkerProcess,
    limits: SchedulerResourceLimits,
    /// The application metadata from the `runtime/` directory, as JSON.
    pub runtime: String,
    /// The errors from reading the metadata, one per line.
    pub problems: String,
}

impl StandaloneScheduler {
    /// Loads the scheduler from the configuration directory `config`. Fails if the code cannot be loaded.
    pub fn new(config: &Path, limits: SchedulerResourceLimits) -> Result<StandaloneScheduler, String> {
        let mut command = SchedulerWorkerCommand::current_exe(config, limits);
        // The built-in scheduler fails if it later gets an input without applications.
        command.allow_builtin(config.is_dir());
        StandaloneScheduler::start(&command, limits)
    }

    pub(super) fn start(
        command: &SchedulerWorkerCommand,
        limits: SchedulerResourceLimits,
    ) -> Result<StandaloneScheduler, String> {
        let start = || {
            let poller = EpollPoller::new()?;
            let process = SchedulerWorkerProcess::start(command, InotifyWatcher::new()?.as_fd(), &poller, 0)?;
            Ok((poller, process))
        };
        let (poller, process) = start().map_err(|e: io::Error| e.to_string())?;
        let mut scheduler = StandaloneScheduler {
            poller,
            process,
            limits,
            runtime: String::new(),
            problems: String::new(),
        };
        scheduler.wait_for_message(SchedulerWorkerMessageKind::Loaded)?;
        Ok(scheduler)
    }

    /// Runs the scheduler with the JSON input `state`. Fails if the worker process exits or times out. An
    /// error in the scheduler's own code does not fail this function, and is returned in the report instead.
    pub fn run(&mut self, state: &str) -> Result<SchedulerRunReport, String> {
        self.process
            .send(SchedulerWorkerMessageKind::Run, state)
            .map_err(|e| {
                format!(
                    "cannot send the input to the scheduler process: {e}; the process probably \
                crashed, so check the kernel log for an out-of-memory kill"
                )
            })?;
        serde_json::from_str(&self.wait_for_message(SchedulerWorkerMessageKind::Result)?).map_err(|e| {
            format!(
                "the scheduler process sent an invalid result: {e}; this is a bug in \
                verwalter, please report it"
            )
        })
    }

    /// Waits for the next message of the given `kind` and returns its payload.
    fn wait_for_message(&mut self, kind: SchedulerWorkerMessageKind) -> Result<String, String> {
        let limit = timeout(self.limits);
        let deadline = MonotonicTime::now() + limit;
        loop {
            match self.process.next_message()? {
                Some(frame) if frame.kind == kind => return Ok(frame.text),
                Some(frame) if frame.kind == SchedulerWorkerMessageKind::Failed => return Err(frame.text),
                Some(frame) if frame.kind == SchedulerWorkerMessageKind::Runtime => self.runtime = frame.text,
                Some(frame) if frame.kind == SchedulerWorkerMessageKind::Problems => {
                    self.problems = frame.text
                }
                Some(_) => {}
                None if MonotonicTime::now() >= deadline => {
                    return Err(format!(
                        "the scheduler timed out after {} s and was killed; check it for an infinite \
                         loop or too much input data",
                        limit.as_secs()
                    ));
                }
                None => (self.poller.wait(&mut EpollEventBuffer::new(), Some(deadline))).map_err(|e| {
                    format!(
                        "cannot wait for the scheduler process: {e}; this is an internal \
                        error, please report it"
                    )
                })?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rejects_json_that_is_not_scheduler_input() {
        assert_eq!(parse_input("{\"now\":\r\n1}\r\n"), Ok(json!({"now": 1})));
        for (text, part) in [
            ("", "invalid scheduler input: EOF"),
            ("[]", "a JSON object"),
            (r#"{"hash": "0", "data": {}}"#, "a schedule"),
        ] {
            let error = parse_input(text).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
