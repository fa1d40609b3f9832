//! The exit record of a container, `RUNTIME/knots/SB/PROC.N.exit`: what its init says of it to trees that
//! come later.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use crate::lithos::knot::message::{Living, Outcome};
use crate::sys::monotonic;

/// The record. On a disk that is full it says nothing, as with older versions.
#[derive(Debug)]
pub struct Record {
    /// `None`: there is no tree.
    file: Option<File>,
    living: Living,
}

impl Record {
    /// In a new file: the container is being made.
    pub fn begin(file: Option<File>, living: Living) -> Record {
        if let Some(file) = &file {
            let _ = file.write_all_at(living.to_line().as_bytes(), 0);
        }
        Record { file, living }
    }

    /// To keep.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.file.as_ref().map(AsFd::as_fd)
    }

    /// Stores the baseline that lets the tree detect an OOM kill of the init itself.
    pub fn set_earlier_oom_kills(&mut self, kills: u64) {
        if kills > 0 {
            self.living.earlier_oom_kills = Some(kills);
            self.write(&self.living.to_line());
        }
    }

    /// The process is ready, or was not in its time.
    pub fn ready(&mut self, is: bool) {
        self.living.ready = Some(is);
        self.write(&self.living.to_line());
    }

    /// The process, which was asked to end, has so much time left.
    pub fn ends_within(&mut self, left: Duration) {
        let left = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        self.living.stops_until = Some(monotonic::millis().saturating_add(left));
        self.write(&self.living.to_line());
    }

    /// The process has ended, and may be started again.
    pub fn ended(&mut self, outcome: &Outcome) {
        let mut text = outcome.to_line();
        if outcome.restarts {
            (self.living.ready, self.living.stops_until) = (None, None);
            text += &self.living.to_line();
        }
        self.write(&text);
    }

    /// In place of what was said before. At no moment is there nothing, which a tree would take for the word
    /// of an older version.
    fn write(&self, text: &str) {
        if let Some(file) = &self.file {
            let _ = file.write_all_at(text.as_bytes(), 0);
            let _ = file.set_len(text.len() as u64);
        }
    }
}
