//! Shows the progress bar of an upload and the live line of a rollout on a terminal.

use std::io;
use std::os::fd::AsFd;

use common::cli::output::{print_colored, print_line, print_stderr, replace_line};
use common::cli::progress::ProgressLine;
use common::cli::units::{seconds, size};
use sys::time::{self, MonotonicTime};
use sys::tty;
use verwalter_model::schedule::diff::sanitize_for_terminal;

/// Width of the progress bar in characters.
const BAR_WIDTH: usize = 20;
const DEFAULT_TERMINAL_WIDTH: u16 = 80;

/// A progress bar for an upload. Dropping it ends the terminal line.
pub struct UploadProgressBar {
    total: u64,
    sent: u64,
    started_at: MonotonicTime,
    is_terminal: bool,
    /// Replaces the bar if there is no terminal.
    log: ProgressLine,
}

impl UploadProgressBar {
    /// Creates a progress bar for an upload of `total` bytes.
    pub fn new(total: u64) -> UploadProgressBar {
        UploadProgressBar {
            total,
            sent: 0,
            log: ProgressLine::start(),
            started_at: MonotonicTime::now(),
            is_terminal: tty::is_terminal(io::stderr().as_fd()),
        }
    }

    /// Adds `bytes` to the uploaded amount and redraws the bar.
    pub fn add(&mut self, bytes: u64) {
        self.sent = self.total.min(self.sent + bytes);
        if !self.is_terminal {
            return self
                .log
                .update(|| format!("uploaded {} of {}", size(self.sent), size(self.total)));
        } else if bytes == 0 {
            return;
        }
        let full = BAR_WIDTH.min((self.sent * BAR_WIDTH as u64 / self.total.max(1)) as usize);
        let bar = "█".repeat(full) + &"░".repeat(BAR_WIDTH - full);
        let rate =
            self.sent * 1000 / time::millis(MonotonicTime::now().duration_since(self.started_at)).max(1);
        let remaining = seconds(self.total.saturating_sub(self.sent) / rate.max(1));
        replace_line(&format!(
            "uploading {bar} {} of {}, {}/s, {remaining} left",
            size(self.sent),
            size(self.total),
            size(rate)
        ));
    }
}

impl Drop for UploadProgressBar {
    fn drop(&mut self) {
        if self.is_terminal && self.sent > 0 {
            print_stderr("\n");
        }
    }
}

/// Prints the lines of a rollout. On a terminal, a live line follows them, which is erased on drop.
pub struct RolloutOutput {
    pub is_terminal: bool,
    live_line: Option<String>,
}

impl RolloutOutput {
    pub fn for_stdio() -> RolloutOutput {
        // A program such as `tee` would write its lines into the live line.
        let is_terminal = tty::is_terminal(io::stdout().as_fd()) && tty::is_terminal(io::stderr().as_fd());
        RolloutOutput {
            is_terminal,
            live_line: None,
        }
    }

    pub fn print_line(&mut self, line: &str) {
        self.show_live_line(None);
        print_line(line);
    }

    pub fn print_job_line(&mut self, job: &str, line: &str) {
        self.show_live_line(None);
        // A closed stdout must not end the deployment.
        let _ = print_colored(&format!("  {job} | {line}\n"));
    }

    /// Replaces or erases the live line. The text is cut at the terminal's width, because a wrapped line cannot be erased.
    pub fn show_live_line(&mut self, text: Option<String>) {
        let text = text.map(|text| {
            let width = tty::width(io::stderr().as_fd())
                .filter(|width| *width > 1)
                .unwrap_or(DEFAULT_TERMINAL_WIDTH);
            String::from_iter(sanitize_for_terminal(&text).chars().take(usize::from(width) - 1))
        });
        if text != self.live_line {
            replace_line(text.as_deref().unwrap_or_default());
            self.live_line = text;
        }
    }
}

impl Drop for RolloutOutput {
    fn drop(&mut self) {
        self.show_live_line(None);
    }
}
