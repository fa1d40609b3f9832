//! Shows an upload progress bar when stderr is a terminal.

use std::io;
use std::os::fd::AsFd;

use crate::cli::output::{complain, replace_line};
use crate::cli::units::{seconds, size};
use crate::sys::{monotonic, tty};

/// Width of the progress bar in characters.
const BAR: usize = 20;

/// A progress bar for an upload. Dropping it ends the terminal line.
pub struct Progress {
    total: u64,
    sent: u64,
    begun: u64,
    is_live: bool,
}

impl Progress {
    /// Creates a progress bar for an upload of `total` bytes.
    pub fn new(total: u64) -> Progress {
        Progress {
            total,
            sent: 0,
            begun: monotonic::millis(),
            is_live: tty::is_terminal(io::stderr().as_fd()),
        }
    }

    /// Adds `bytes` to the uploaded amount and redraws the bar.
    pub fn add(&mut self, bytes: u64) {
        self.sent = self.total.min(self.sent + bytes);
        if !self.is_live || bytes == 0 {
            return;
        }
        let full = BAR.min((self.sent * BAR as u64 / self.total.max(1)) as usize);
        let bar = "█".repeat(full) + &"░".repeat(BAR - full);
        let rate = self.sent * 1000 / (monotonic::millis() - self.begun).max(1);
        let left = seconds(self.total.saturating_sub(self.sent) / rate.max(1));
        replace_line(&format!(
            "uploading {bar} {} of {}, {}/s, {left} left",
            size(self.sent),
            size(self.total),
            size(rate)
        ));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_live && self.sent > 0 {
            complain("\n");
        }
    }
}
