//! Runs work beside a deployment in a child process, so that it can be abandoned at any time.

use std::io;

use nix::sys::signal::Signal;
use sys::process::{
    self, ChildProcess, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags,
};

/// A child process, which is killed when this value is dropped or vagga exits.
pub struct BackgroundTask {
    child: ChildProcess,
    is_reaped: bool,
}

impl BackgroundTask {
    /// `work` returns the child's exit code. Returns `None` if no process can be started.
    pub fn start(work: impl FnOnce() -> u8) -> Option<BackgroundTask> {
        match process::fork(NamespaceFlags::empty()).ok()? {
            ForkParentOrChild::Parent(child) => Some(BackgroundTask {
                child,
                is_reaped: false,
            }),
            ForkParentOrChild::Child => {
                let _ = process::set_parent_death_signal(Signal::SIGKILL as i32);
                log::set_max_level(log::LevelFilter::Off);
                process::exit_now(work().into())
            }
        }
    }

    /// Returns the exit status if the child has exited.
    pub fn poll(&mut self) -> io::Result<Option<ChildWaitStatus>> {
        let options = ChildWaitOptions {
            nohang: true,
            ..ChildWaitOptions::default()
        };
        let exited = process::wait(Some(self.child.pid), options)?;
        self.is_reaped = exited.is_some();
        Ok(exited.map(|(_, status)| status))
    }
}

impl Drop for BackgroundTask {
    fn drop(&mut self) {
        if !self.is_reaped && self.child.signal(Signal::SIGKILL as i32).is_ok() {
            let _ = process::wait(Some(self.child.pid), ChildWaitOptions::default());
        }
    }
}
