//! What a knot writes: the log of the sandbox, and the markers around the output of processes.
//!
//! Files are opened before the switch of roots and kept; nothing here can stop a container, nor keep one from
//! starting.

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

/// Both files of one container.
#[derive(Debug)]
pub struct Report {
    form: Form,
    journal: Journal,
    /// `None`: it could not be opened.
    output: Option<File>,
    /// Lines of output that could not be written since the last one that could.
    lost: u64,
}

impl Report {
    /// Opens the file of the output for appending and makes a missing one. Without it the output is lost, and
    /// the log says so.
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

    /// The file of the output.
    pub fn output(&self) -> Option<BorrowedFd<'_>> {
        self.output.as_ref().map(AsFd::as_fd)
    }

    /// Descriptors to keep.
    pub fn fds(&self) -> Vec<BorrowedFd<'_>> {
        self.journal.fds().chain(self.output()).collect()
    }

    /// A line of the log.
    pub fn say(&self, level: Level, text: &str) {
        self.journal.say(level, text);
    }

    /// The log is another file from here on.
    pub fn replace(&mut self, which: Which, file: File) {
        match which {
            Which::Output => self.output = Some(file),
            Which::Own => self.journal.replace(file),
        }
    }

    /// See [`Journal::leave_root`].
    pub fn leave_root(&mut self) {
        self.journal.leave_root();
    }

    /// Before the process is started.
    pub fn starting(&self, program: &str, arguments: &[String]) {
        let name = &self.form.name;
        let mut text = format!("Starting {name:?}: {program:?}");
        for argument in arguments {
            text.push_str(&format!(" {argument:?}"));
        }
        self.marker(&text);
        self.say(Level::Info, &format!("Starting {name:?}"));
    }

    /// After it ended.
    pub fn ended(&self, outcome: &Outcome) {
        let (name, uptime) = (&self.form.name, outcome.uptime as u64);
        let oom = if outcome.oom { ", out of memory" } else { "" };
        let health = if outcome.unhealthy { ", unhealthy" } else { "" };
        let text = format!("Process {name:?} {outcome}{oom}{health}, uptime {uptime}s");
        self.marker(&text);
        let level = if outcome.normal { Level::Info } else { Level::Error };
        self.say(level, &text);
    }

    /// It did not stop in its time, though it was sent this signal.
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

    /// The lines of the process have another form than it writes them in.
    pub fn has_form(&self) -> bool {
        self.form.format != OutputFormat::Plain
    }

    /// Writes the lines that are complete with these bytes; without a form, the bytes.
    pub fn relay(&mut self, lines: &mut Lines, bytes: &[u8]) {
        if !self.has_form() {
            return self.write(bytes);
        }
        let text = lines.take(bytes, &self.form, &self.form.timestamp());
        self.write(&text);
    }

    /// Writes a last line that has no end.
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
            // The end of what was written by halves.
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
