//! Waits for the container when `lithos_knot` was started manually, without `lithos_tree`.

use std::os::fd::BorrowedFd;

use sys::poll::{self, SignalReceiver};
use sys::process::{ChildProcess, ChildWaitStatus};

/// Starts receiving the signals that `wait_for` handles. Call this before the container is released, or an
/// early SIGTERM would terminate this process and leave the container running.
pub fn receive_signals() -> Result<SignalReceiver, String> {
    SignalReceiver::new(&[libc::SIGTERM, libc::SIGINT, libc::SIGCHLD])
        .map_err(|e| format!("cannot receive signals: {e}; check the limit on open files"))
}

/// Forwards signals to `child` until it exits, and returns its status, or `None` if waiting fails.
///
/// `before_wait` is called first, with a descriptor that becomes readable when a signal is pending. It must
/// return as soon as that descriptor is readable.
pub fn wait_for(
    child: &ChildProcess,
    signals: &SignalReceiver,
    before_wait: impl FnOnce(BorrowedFd<'_>),
) -> Option<ChildWaitStatus> {
    before_wait(signals.fd());
    loop {
        if let Some(status) = child.try_wait().ok()? {
            return Some(status);
        }
        poll::wait(&[signals.fd()], None).ok()?;
        for signal in signals.drain().unwrap_or_default() {
            if signal != libc::SIGCHLD {
                let _ = child.signal(signal);
            }
        }
    }
}
