//! Passes a stop signal down a tree of processes, one level at a time.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;

use super::kill;
use crate::proc::ProcfsReader;

/// Signals the processes that a container's init process has adopted.
///
/// A process whose parent still runs gets no signal, because that parent may need it to finish its work.
#[derive(Debug)]
pub struct OrphanSignaller {
    signal: i32,
    signalled: BTreeSet<i32>,
}

impl OrphanSignaller {
    pub fn new(signal: i32) -> OrphanSignaller {
        OrphanSignaller {
            signal,
            signalled: BTreeSet::new(),
        }
    }

    /// Signals each child of this process once. Call it whenever a child has exited, and may have left orphans.
    pub fn signal_new_orphans(&mut self) -> io::Result<()> {
        let pids = ProcfsReader::open(Path::new("/proc"))?.pids()?.into_iter();
        let children = BTreeSet::from_iter(pids.map(|pid| pid as i32).filter(|pid| is_child(*pid)));
        for child in children.difference(&self.signalled) {
            // A suspended process handles the signal only after SIGCONT. Both calls fail only if it has exited.
            let _ = kill(*child, self.signal).and_then(|()| kill(*child, libc::SIGCONT));
        }
        self.signalled = children;
        Ok(())
    }
}

/// Many kernels lack `/proc/PID/task/TID/children`.
fn is_child(pid: i32) -> bool {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    waitid(Id::Pid(Pid::from_raw(pid)), flags).is_ok()
}
