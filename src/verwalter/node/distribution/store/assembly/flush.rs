//! Writes a large image to the disk in a child process, because that can take minutes.

use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use common::image::layout::ImageBlockLayout;

const MIN_BYTES: u64 = 32 << 20;
const MIN_ENTRIES: usize = 5000;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The child's result is not needed. The installation flushes the file system again, which is then quick, and reports errors.
#[derive(Debug)]
pub struct BackgroundFlush(Option<Child>);

impl BackgroundFlush {
    pub fn start(dir: &Path, layout: &ImageBlockLayout) -> BackgroundFlush {
        if layout.size() < MIN_BYTES && layout.entries.len() < MIN_ENTRIES {
            return BackgroundFlush(None);
        }
        let mut sync = sys::host_program::command("sync");
        BackgroundFlush(sync.arg("-f").arg(dir).stdin(Stdio::null()).spawn().ok())
    }

    /// Waits briefly. Returns `true` when the child has exited.
    pub fn step(&mut self) -> bool {
        let is_running = self
            .0
            .as_mut()
            .is_some_and(|child| matches!(child.try_wait(), Ok(None)));
        if is_running {
            std::thread::sleep(POLL_INTERVAL);
        }
        !is_running
    }
}

impl Drop for BackgroundFlush {
    fn drop(&mut self) {
        // A signal cannot interrupt syncfs(2).
        let _ = self.0.as_mut().map(Child::wait);
    }
}
