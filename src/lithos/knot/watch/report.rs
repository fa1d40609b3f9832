//! Writes the logs of `lithos_knot`: its own messages to the sandbox log, and the service's output with start
//! and exit markers to the output log.
//!
//! The files are opened before the root is switched and stay open. Logging failures never stop a container or
//! prevent it from starting.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::time::Duration;

use log::Level;

use crate::daemon::journal::Journal;
use crate::lithos::config::sandbox::OutputFormat;
use crate::lithos::knot::message::{signal_name, Outcome};
use crate::lithos::log::lines::{Form, Lines};
use crate::lithos::log::renewal::{self, Which};

/// Writes to the sandbox log and the output log of one container.
#[derive(Debug)]
pub struct Report {
    form: Form,
    journal: Journal,
    /// The output log, or `None` if it could not be opened.
    output: Option<File>,
    /// Number of output lines dropped since the last successful write.
    lost: u64,
}

impl Report {
    /// Opens the log file `output` for appending, creating it if necessary. If that fails, logs an error and
    /// discards the output.
    pub fn open(form: Form, journal: Journal, output: &Path) -> Report {
        let opened = renewal::append(output);
        if let Err(e) = &opened {
            let name = &form.name;
            journal.error(&format!(
                "{name}: {e}; output is lost until you fix this and run lithos tree --reload"
            ));
        }
        Report {
            form,
            lost: 0,
            journal,
            output: opened.ok(),
        }
    }

    /// Returns the descriptor of the output log.
    pub fn output(&self) -> Option<BorrowedFd<'_>> {
        self.output.as_ref().map(AsFd::as_fd)
    }

    /// Returns the descriptors that must stay open.
    pub fn fds(&self) -> Vec<BorrowedFd<'_>> {
        self.journal.fds().chain(self.output()).collect()
    }

    /// Writes a message to the sandbox log.
    pub fn say(&self, level: Level, text: &str) {
        self.journal.say(level, text);
    }

    /// Replaces one of the two log files with a reopened `file`.
    pub fn replace(&mut self, which: Which, file: File) {
        match which {
            Which::Output => self.output = Some(file),
            Which::Own => self.journal.replace(file),
        }
    }

    /// Stops connection attempts to syslog before the root is switched, because the socket path would then
    /// resolve inside the container.
    pub fn leave_root(&mut self) {
        self.journal.leave_root();
    }

    /// Logs that the process is about to start.
    pub fn starting(&self, program: &str, arguments: &[String]) {
        let name = &self.form.name;
        let mut text = format!("Starting {name:?}: {program:?}");
        for argument in arguments {
            text.push_str(&format!(" {argument:?}"));
        }
        self.marker(&text);
        self.say(Level::Info, &format!("Starting {name:?}"));
    }

    /// Logs the exit of the process.
    pub fn ended(&self, outcome: &Outcome) {
        let (name, uptime) = (&self.form.name, outcome.uptime as u64);
        let oom = if outcome.oom { ", out of memory" } else { "" };
        let health = if outcome.unhealthy { ", unhealthy" } else { "" };
        let text = format!("Process {name:?} {outcome}{oom}{health}, uptime {uptime}s");
        self.marker(&text);
        let level = if outcome.normal { Level::Info } else { Level::Error };
        self.say(level, &text);
    }

    /// Logs that the process did not exit within `after` of receiving `signal`.
    pub fn overdue(&self, signal: i32, after: Duration, uptime: Duration) {
        let (name, uptime) = (&self.form.name, uptime.as_secs());
        let signal = signal_name(signal);
        let text =
            format!("Process {name:?} did not respond to {signal} in {after:?}, uptime {uptime}s. Killing..");
        self.marker(&text);
        self.say(Level::Error, &text);
    }

    fn marker(&self, text: &str) {
        let line = self.form.marker(&self.form.timestamp(), text);
        let _ = self.append(&line);
    }

    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let mut output = self.output.as_ref().ok_or(io::ErrorKind::NotFound)?;
        output.write_all(bytes)
    }

    /// Returns `true` if output lines are reformatted rather than written unchanged.
    pub fn has_form(&self) -> bool {
        self.form.format != OutputFormat::Plain
    }

    /// Formats and writes the lines that `bytes` completes. With the plain format, writes `bytes` unchanged.
    pub fn relay(&mut self, lines: &mut Lines, bytes: &[u8]) {
        if !self.has_form() {
            return self.write(bytes);
        }
        let text = lines.take(bytes, &self.form, &self.form.timestamp());
        self.write(&text);
    }

    /// Writes a final line that has no trailing newline.
    pub fn relay_end(&mut self, lines: &mut Lines) {
        let text = lines.end(&self.form, &self.form.timestamp());
        self.write(&text);
    }

    fn write(&mut self, text: &[u8]) {
        if text.is_empty() {
            return;
        }
        if self.lost > 0 {
            let note = format!(
                "{} lines of output were lost: the log could not be written",
                self.lost
            );
            // The leading newline terminates a partially written line.
            let note = [b"\n".as_slice(), &self.form.marker(&self.form.timestamp(), &note)].concat();
            if self.append(&note).is_ok() {
                self.say(
                    Level::Warn,
                    &format!("{}: {} lines of output were lost", self.form.name, self.lost),
                );
                self.lost = 0;
            }
        }
        if self.lost > 0 || self.append(text).is_err() {
            self.lost += text.iter().filter(|b| **b == b'\n').count() as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn markers_and_log_lines_have_their_form() {
        let t = Temp::new();
        let (log, output) = (t.0.join("log"), t.0.join("out"));
        let form = Form {
            format: OutputFormat::Plain,
            name: "app/web.0".into(),
        };
        let journal = Journal::open(&log, "warn", false).unwrap();
        let report = Report::open(form, journal, &output);
        report.starting("/bin/x", &["a b".into(), "\n".into()]);
        let text = std::fs::read_to_string(&output).unwrap();
        assert!(
            text.ends_with("Z: ----- Starting \"app/web.0\": \"/bin/x\" \"a b\" \"\\n\" -----\n"),
            "{text}"
        );
        report.say(Level::Info, "not shown");
        report.say(Level::Error, "two\nlines");
        let text = std::fs::read_to_string(&log).unwrap();
        assert!(
            text.ends_with("Z][ERROR] two; lines\n") && text.lines().count() == 1,
            "{text}"
        );
    }
}
