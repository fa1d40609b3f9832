//! Shows an upload progress bar when stderr is a terminal.

use std::io;
use std::os::fd::AsFd;

use common::cli::output::{print_stderr, replace_line};
use common::cli::units::{seconds, size};
use sys::time::{self, MonotonicTime};
use sys::tty;

/// Width of the progress bar in characters.
const BAR_WIDTH: usize = 20;

/// A progress bar for an upload. Dropping it ends the terminal line.
pub struct UploadProgressBar {
    total: u64,
    sent: u64,
    started_at: MonotonicTime,
    is_terminal: bool,
}

impl UploadProgressBar {
    /// Creates a progress bar for an upload of `total` bytes.
    pub fn new(total: u64) -> UploadProgressBar {
        UploadProgressBar {
            total,
            sent: 0,
            started_at: MonotonicTime::now(),
            is_terminal: tty::is_terminal(io::stderr().as_fd()),
        }
    }

    /// Adds `bytes` to the uploaded amount and redraws the bar.
    pub fn add(&mut self, bytes: u64) {
        self.sent = self.total.min(self.sent + bytes);
        if !self.is_terminal || bytes == 0 {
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
