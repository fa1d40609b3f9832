//! Logging for supervisors. Messages are appended to a file as `[TIME][LEVEL] TEXT` lines or are sent to
//! syslog. Write errors are ignored.

use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use log::{Level, LevelFilter};
use sys::calendar::UtcDateTime;
use sys::error_hint::with_os_error_hint;
use sys::poll;

use super::syslog::SyslogClient;
use crate::cli::output::print_stderr;

/// Number of bytes that a writable pipe accepts without blocking (`PIPE_BUF` in pipe(7)).
const PIPE_BUF_BYTES: usize = 4096;

/// A logger that writes to a file or to syslog, and optionally to stderr.
#[derive(Debug)]
pub struct DaemonLogger {
    file: Option<File>,
    level: LevelFilter,
    stderr: bool,
    syslog: Option<SyslogClient>,
    /// True if the last message could not be sent to syslog.
    syslog_failed: Cell<bool>,
}

impl DaemonLogger {
    /// Opens the log file for appending and creates it if necessary. An unknown `level` is treated as `warn`,
    /// as the user documentation specifies.
    pub fn open(path: &Path, level: &str, stderr: bool) -> io::Result<DaemonLogger> {
        let file = OpenOptions::new().append(true).create(true).open(path)?;
        Ok(DaemonLogger {
            file: Some(file),
            ..DaemonLogger::stderr(level, stderr)
        })
    }

    /// Opens the log file like `open`, but falls back to stderr if the file cannot be opened.
    pub fn open_or_stderr(path: &Path, level: &str, stderr: bool) -> DaemonLogger {
        DaemonLogger::open(path, level, stderr).unwrap_or_else(|_| DaemonLogger::stderr(level, true))
    }

    /// Creates a logger without a log file.
    pub fn stderr(level: &str, stderr: bool) -> DaemonLogger {
        DaemonLogger {
            file: None,
            level: level.parse().unwrap_or(LevelFilter::Warn),
            stderr,
            syslog: None,
            syslog_failed: Cell::new(false),
        }
    }

    /// Makes the logger send messages to syslog instead of the log file. The file still receives the messages
    /// that syslog does not accept. If the `syslog` argument is an error, that error is logged as a warning.
    pub fn with_syslog(mut self, syslog: Result<Option<SyslogClient>, String>) -> DaemonLogger {
        match syslog {
            Ok(syslog) => self.syslog = syslog,
            Err(reason) => {
                if !self.stderr {
                    print_stderr(&format!("Warning: {reason}\n"));
                }
                self.warn(&reason);
            }
        }
        self
    }

    /// Makes the logger also write to stderr if that is connected to journald. Call this after `with_syslog`,
    /// because journald already receives the messages that go to syslog.
    pub fn with_journald(mut self) -> DaemonLogger {
        self.stderr |= self.syslog.is_none() && is_stderr_journald();
        self
    }

    /// Returns the file descriptors that must stay open for logging.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let syslog = self.syslog.iter().map(AsFd::as_fd);
        self.file.iter().map(AsFd::as_fd).chain(syslog)
    }

    /// Writes all further messages to `file`.
    pub fn set_file(&mut self, file: File) {
        self.file = Some(file);
    }

    /// Disables logging to syslog unless the syslog socket is already connected. Call this when the process
    /// changes its root directory to a container, because the socket's path would then resolve inside the
    /// container.
    pub fn leave_host_root(&mut self) {
        if let Some(lost) = self.syslog.take_if(|syslog| !syslog.is_connected()) {
            drop(lost);
        }
    }

    /// Logs `text` as a single line if `level` is enabled.
    pub fn log(&self, level: Level, text: &str) {
        if level > self.level {
            return;
        }
        let text = with_os_error_hint(text);
        let text = sanitize(&text);
        if self.syslog.is_none() || !self.send_to_syslog(level, &text) {
            self.append(level, &text);
        }
        if self.stderr {
            write_stderr_nonblocking(&format!(
                "{}{}",
                journald_prefix(level),
                format_line(level, &text)
            ));
        }
    }

    /// Sends `text` to syslog and returns whether that succeeded. A failure is reported in the log file,
    /// unless the previous message failed too.
    fn send_to_syslog(&self, level: Level, text: &str) -> bool {
        let sent = self.syslog.as_ref().map(|syslog| syslog.send(level, text));
        match sent {
            Some(Ok(())) => self.syslog_failed.set(false),
            Some(Err(e)) if !self.syslog_failed.replace(true) => {
                self.append(
                    Level::Warn,
                    &format!(
                        "cannot connect to syslog ({e}); logging to this file instead; check that a \
                         syslog daemon is running"
                    ),
                );
            }
            _ => {}
        }
        !self.syslog_failed.get()
    }

    fn append(&self, level: Level, text: &str) {
        if let Some(mut file) = self.file.as_ref() {
            let _ = file.write_all(format_line(level, text).as_bytes());
        }
    }

    /// Logs a problem that needs an operator's attention.
    pub fn error(&self, text: &str) {
        self.log(Level::Error, text);
    }

    /// Logs an unexpected condition.
    pub fn warn(&self, text: &str) {
        self.log(Level::Warn, text);
    }

    /// Logs a routine event.
    pub fn info(&self, text: &str) {
        self.log(Level::Info, text);
    }
}

/// Writes as much of `line` to stderr as possible without blocking. The reader of stderr may have stalled,
/// and the daemon must not wait for it.
fn write_stderr_nonblocking(line: &str) {
    let mut stderr = io::stderr().lock();
    for part in line.as_bytes().chunks(PIPE_BUF_BYTES) {
        if !poll::is_writable(stderr.as_fd()) || stderr.write_all(part).is_err() {
            return;
        }
    }
}

/// The environment variable in which systemd passes the device and inode of the journal's socket.
pub const JOURNAL_STREAM_VARIABLE: &str = "JOURNAL_STREAM";

/// Returns whether stderr is connected to journald.
pub fn is_stderr_journald() -> bool {
    std::env::var(JOURNAL_STREAM_VARIABLE).is_ok_and(|journal_stream| {
        let stderr = sys::at::fstat(io::stderr().as_fd());
        stderr.is_ok_and(|stat| journal_stream == format!("{}:{}", stat.dev, stat.ino))
    })
}

/// Returns the line prefix from which journald reads the log level (see sd-daemon(3)). The prefix is empty if
/// stderr is not connected to journald.
pub fn journald_prefix(level: Level) -> &'static str {
    match level {
        _ if !is_stderr_journald() => "",
        Level::Error => "<3>",
        Level::Warn => "<4>",
        Level::Info => "<6>",
        Level::Debug | Level::Trace => "<7>",
    }
}

fn format_line(level: Level, text: &str) -> String {
    format!("[{}][{level}] {text}\n", UtcDateTime::now())
}

/// Replaces newlines and control characters, so that text from configurations and images cannot forge log
/// lines or control a terminal.
fn sanitize(text: &str) -> String {
    let clean = |c: char| if c.is_control() { ' ' } else { c };
    text.trim_end().replace('\n', "; ").chars().map(clean).collect()
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn formats_lines_and_filters_by_level() {
        let t = TestTempDir::new();
        let path = t.0.join("log");
        let journal = DaemonLogger::open(&path, "warn", false).unwrap();
        journal.info("not shown");
        journal.error("two\nlines\x1b");
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(
            text.ends_with("Z][ERROR] two; lines \n") && text.lines().count() == 1,
            "{text}"
        );
        assert!(DaemonLogger::open(&t.0.join("no/log"), "warn", false).is_err());
    }
}
