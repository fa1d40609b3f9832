//! Ties a helper process to the lifetime of a service group's network.

use sys::process::{self, ChildProcess, ChildWaitOptions};

/// A child process that is killed and reaped when this value is dropped.
#[derive(Debug)]
pub struct NetworkHelperProcess(pub(super) ChildProcess);

impl Drop for NetworkHelperProcess {
    fn drop(&mut self) {
        // If the process was already reaped, its PID may belong to another child by now.
        if self.0.signal(libc::SIGKILL).is_ok() {
            let _ = process::wait(Some(self.0.pid), ChildWaitOptions::default());
        }
    }
}
