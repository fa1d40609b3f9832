//! Writes the two log files of a container. The sandbox log receives the messages of `lithos_knot` itself.
//! The output log receives the service's stdout and stderr, with lines that mark each start and exit.
//!
//! The files are opened before the process switches to the container's root directory, and they stay open.
//! Logging failures never stop a container or prevent it from starting.
//!
//! The arguments of `lithos cmd` and `lithos exec` are not logged, and a secret variable is logged as its
//! reference. The service's own output is not filtered.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::time::Duration;

use common::daemon::journal::DaemonLogger;
use common::lithos_config::log_markers::{PROCESS_MARKER, READINESS_TIMEOUT_MARKER, START_MARKER};
use common::output_log::LineSplitter;
use log::Level;

use crate::config::sandbox::OutputLogFormat;
use crate::knot::message::{ContainerExitStatus, signal_name};
use crate::log::lines::OutputLineFormatter;
use crate::log::reopen::{self, ContainerLogKind};

/// Writes to the two log files of one container: the sandbox log for the messages of `lithos_knot`, and the
/// output log for the service's stdout and stderr.
#[derive(Debug)]
pub struct ContainerLogger {
    formatter: OutputLineFormatter,
    journal: DaemonLogger,
    /// The log file for the service's stdout and stderr, or `None` if it could not be opened.
    output: Option<File>,
    /// Number of output lines dropped since the last successful write.
    dropped_lines: u64,
    release: Option<String>,
    /// Problems that the setup has found, and that may make the process fail.
    pub warnings: Vec<String>,
}

impl ContainerLogger {
    /// Opens the log file `output` for appending, creating it if necessary. If that fails, logs an error and
    /// discards the output.
    pub fn open(formatter: OutputLineFormatter, journal: DaemonLogger, output: &Path) -> ContainerLogger {
        let opened = reopen::open_for_append(output);
        if let Err(e) = &opened {
            let name = &formatter.name;
            journal.error(&format!(
                "{name}: {e}; output is lost until you fix this and run lithos tree --reload"
            ));
        }
        ContainerLogger {
            formatter,
            dropped_lines: 0,
            release: None,
            warnings: Vec::new(),
            journal,
            output: opened.ok(),
        }
    }

    /// Sets the release that the start marker names.
    pub fn with_release(self, release: Option<String>) -> ContainerLogger {
        ContainerLogger { release, ..self }
    }

    /// Returns the descriptor of the log file for the service's stdout and stderr.
    pub fn output(&self) -> Option<BorrowedFd<'_>> {
        self.output.as_ref().map(AsFd::as_fd)
    }

    /// Returns the logger's file descriptors, which the caller must keep open.
    pub fn fds(&self) -> Vec<BorrowedFd<'_>> {
        self.journal.fds().chain(self.output()).collect()
    }

    /// Writes a message of `lithos_knot` itself to the sandbox's log file.
    pub fn log(&self, level: Level, text: &str) {
        self.journal.log(level, text);
    }

    /// Replaces the log file that `kind` identifies with `file`, which was newly opened after a log rotation.
    pub fn replace(&mut self, kind: ContainerLogKind, file: File) {
        match kind {
            ContainerLogKind::Output => self.output = Some(file),
            ContainerLogKind::Own => self.journal.set_file(file),
        }
    }

    /// Stops further attempts to connect to syslog. Call this before switching to the container's root
    /// directory, because the syslog socket path would then resolve inside the container.
    pub fn leave_root(&mut self) {
        self.journal.leave_host_root();
    }

    /// Logs that the process is about to start.
    pub fn log_start(&self, program: &str, arguments: &[String]) {
        let name = &self.formatter.name;
        let release = match &self.release {
            Some(release) => format!(" (release {})", release.escape_debug()),
            None => String::new(),
        };
        let mut text = format!("{START_MARKER}{name:?}{release}: {program:?}");
        for argument in arguments {
            text.push_str(&format!(" {argument:?}"));
        }
        self.marker(&text);
        self.log(Level::Info, &format!("Starting {name:?}"));
        for warning in &self.warnings {
            self.marker(&format!("Warning for {name:?}: {warning}"));
        }
    }

    /// Repeats the warnings as the last output of a failing process, because failure reports show only that output.
    fn repeat_warnings(&self) {
        for warning in &self.warnings {
            self.add_to_stderr(warning);
        }
    }

    /// Writes a message of lithos among the service's own error output.
    pub fn add_to_stderr(&self, message: &str) {
        let (time, text) = (self.formatter.timestamp(), format!("lithos: {message}"));
        let line = self.formatter.line(&time, "stderr", text.as_bytes(), false);
        let _ = self.append(&line);
    }

    /// Logs the exit of the process.
    pub fn log_exit(&self, outcome: &ContainerExitStatus) {
        let (name, uptime) = (&self.formatter.name, outcome.uptime as u64);
        if !outcome.normal {
            self.repeat_warnings();
        }
        let oom = if outcome.oom { ", out of memory" } else { "" };
        let health = if outcome.unhealthy { ", unhealthy" } else { "" };
        let text = format!("{PROCESS_MARKER}{name:?} {outcome}{oom}{health}, uptime {uptime}s");
        self.marker(&text);
        let level = if outcome.normal { Level::Info } else { Level::Error };
        self.log(level, &text);
    }

    /// Logs that the process missed its readiness timeout. The `reason` for the latest failed probe also goes to
    /// the output log, where developers can see it.
    pub fn log_readiness_timeout(&self, reason: Option<&str>) {
        self.repeat_warnings();
        let mut text = format!("{}{READINESS_TIMEOUT_MARKER}", self.formatter.name);
        if let Some(reason) = reason {
            text = format!("{text}: {reason}");
            self.marker(&text);
        }
        self.log(Level::Warn, &text);
    }

    /// Logs that the process received `signal` but did not exit within the timeout `after`.
    pub fn log_stop_timeout(&self, signal: i32, after: Duration, uptime: Duration) {
        let (name, uptime) = (&self.formatter.name, uptime.as_secs());
        let signal = signal_name(signal);
        let text = format!(
            "{PROCESS_MARKER}{name:?} did not respond to {signal} in {after:?}, uptime {uptime}s. Killing.."
        );
        self.marker(&text);
        self.log(Level::Error, &text);
    }

    fn marker(&self, text: &str) {
        let line = self.formatter.marker(&self.formatter.timestamp(), text);
        let _ = self.append(&line);
    }

    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let mut output = self.output.as_ref().ok_or(io::ErrorKind::NotFound)?;
        output.write_all(bytes)
    }

    /// Returns `true` if output lines are reformatted rather than written unchanged.
    pub fn formats_lines(&self) -> bool {
        self.formatter.format != OutputLogFormat::Plain
    }

    /// Writes a chunk of the service's output to the output log.
    ///
    /// With the plain format, `bytes` is written unchanged. Otherwise `lines` buffers the chunk, and each
    /// complete line is formatted and written.
    pub fn relay(&mut self, stream: &str, lines: &mut LineSplitter, bytes: &[u8]) {
        if !self.formats_lines() {
            return self.write(bytes);
        }
        let text = self
            .formatter
            .lines(&self.formatter.timestamp(), stream, lines, bytes);
        self.write(&text);
    }

    /// Writes a final line that has no trailing newline.
    pub fn flush_partial_line(&mut self, stream: &str, lines: &mut LineSplitter) {
        if let Some(line) = lines.finish() {
            self.write(
                &self
                    .formatter
                    .line(&self.formatter.timestamp(), stream, &line, false),
            );
        }
    }

    fn write(&mut self, text: &[u8]) {
        if text.is_empty() {
            return;
        }
        if self.dropped_lines > 0 {
            let note = format!(
                "{} lines of output were lost: the log could not be written",
                self.dropped_lines
            );
            // An earlier failed write may have left an incomplete line in the log. The leading newline
            // terminates that line.
            let note = [
                b"\n".as_slice(),
                &self.formatter.marker(&self.formatter.timestamp(), &note),
            ]
            .concat();
            if self.append(&note).is_ok() {
                self.log(
                    Level::Warn,
                    &format!(
                        "{}: {} lines of output were lost because the log could not be written; logging \
                         works again, but check the free disk space",
                        self.formatter.name, self.dropped_lines
                    ),
                );
                self.dropped_lines = 0;
            }
        }
        if self.dropped_lines > 0 || self.append(text).is_err() {
            self.dropped_lines += text.iter().filter(|b| **b == b'\n').count() as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn formats_markers_and_log_lines() {
        let t = TestTempDir::new();
        let (log, output) = (t.0.join("log"), t.0.join("out"));
        let formatter = OutputLineFormatter {
            format: OutputLogFormat::Plain,
            name: "app/web.0".into(),
        };
        let journal = DaemonLogger::open(&log, "warn", false).unwrap();
        let report = ContainerLogger::open(formatter, journal, &output);
        report.log_start("/bin/x", &["a b".into(), "\n".into()]);
        let text = std::fs::read_to_string(&output).unwrap();
        assert!(
            text.ends_with("Z: ----- Starting \"app/web.0\": \"/bin/x\" \"a b\" \"\\n\" -----\n"),
            "{text}"
        );
        report.log(Level::Info, "not shown");
        report.log(Level::Error, "two\nlines");
        let text = std::fs::read_to_string(&log).unwrap();
        assert!(
            text.ends_with("Z][ERROR] two; lines\n") && text.lines().count() == 1,
            "{text}"
        );
    }
}
