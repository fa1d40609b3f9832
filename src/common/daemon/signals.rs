//! Signal handling for the poll loop of a daemon whose forked children always call `exec`. Each signal
//! handler sets a flag and makes a file descriptor readable.
//!
//! Programs whose forked children keep running without `exec`, such as vagga and lithos, use
//! [`sys::poll::SignalReceiver`] instead.

use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::{flag, low_level::pipe};

/// Reports signals through a pollable socket. The handlers stay installed until the process exits.
#[derive(Debug)]
pub struct SignalPipe {
    wakeup_socket: UnixStream,
    pending_flags: Vec<(i32, Arc<AtomicBool>)>,
}

impl SignalPipe {
    /// Installs handlers for `signals`. From then on, these signals have no effect other than being reported
    /// by `drain`.
    ///
    /// Fails if no file descriptors are available. Panics if a signal cannot be caught, such as SIGKILL.
    pub fn new(signals: &[i32]) -> io::Result<SignalPipe> {
        let (wakeup_socket, handler) = UnixStream::pair()?;
        wakeup_socket.set_nonblocking(true)?;
        let mut pending_flags = Vec::new();
        for signal in signals {
            let pending = Arc::new(AtomicBool::new(false));
            // Register the flag first, so that it is already set when the poll loop wakes up.
            flag::register(*signal, Arc::clone(&pending))?;
            pipe::register(*signal, handler.try_clone()?)?;
            pending_flags.push((*signal, pending));
        }
        Ok(SignalPipe {
            wakeup_socket,
            pending_flags,
        })
    }

    /// Returns a descriptor that becomes readable when a signal arrives.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.wakeup_socket.as_fd()
    }

    /// Returns and clears the pending signals. Each signal appears at most once, in the order passed to
    /// `new`.
    pub fn drain(&self) -> Vec<i32> {
        // Drain the socket before reading the flags. A signal that arrives in between then causes an extra
        // wakeup instead of being lost.
        let mut bytes = [0; 64];
        while matches!((&self.wakeup_socket).read(&mut bytes), Ok(n) if n == bytes.len()) {}
        let received = self
            .pending_flags
            .iter()
            .filter(|(_, pending)| pending.swap(false, Ordering::SeqCst));
        received.map(|(signal, _)| *signal).collect()
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::{Signal, raise};
    use sys::poll;

    use super::*;

    #[test]
    fn reports_each_pending_signal_once() {
        let signals = SignalPipe::new(&[libc::SIGUSR1, libc::SIGWINCH]).unwrap();
        assert!(signals.drain().is_empty());
        // `raise` runs the handler before it returns. After `kill`, the harness's main thread could run it later.
        for _ in 0..3 {
            raise(Signal::SIGWINCH).unwrap();
        }
        poll::wait(&[signals.fd()], None).unwrap();
        assert_eq!(signals.drain(), [libc::SIGWINCH]);
        raise(Signal::SIGUSR1).unwrap();
        poll::wait(&[signals.fd()], None).unwrap();
        assert_eq!(signals.drain(), [libc::SIGUSR1]);
    }
}
