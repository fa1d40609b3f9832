//! Runs a function in a child process, and returns its descriptors or its error.
//!
//! A process cannot leave a user namespace, take back its IDs or write its own ID maps. Every such step in the
//! setup of a container therefore runs in a helper.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use super::{ChildProcess, ForkParentOrChild, NamespaceFlags, exit_now, fork, set_parent_death_signal};
use crate::fd_passing::{FdPassingSocket, MAX_PAYLOAD_BYTES};

/// The first byte of each message. `FAILED` continues with an errno byte and an optional text.
const RESUME: u8 = b'r';
const VALUE: u8 = b'v';
const FINISHED: u8 = b'f';
const FAILED: u8 = b'e';

/// A child process that is killed and reaped when this value is dropped.
#[derive(Debug)]
pub struct ScopedChild(pub ChildProcess);

impl Drop for ScopedChild {
    fn drop(&mut self) {
        // If the process was already reaped, its PID may belong to another child by now.
        if self.0.signal(libc::SIGKILL).is_ok() {
            let _ = self.0.wait();
        }
    }
}

/// A helper, which is killed when this value is dropped or this process exits.
#[derive(Debug)]
pub struct HelperProcess {
    child: ScopedChild,
    socket: FdPassingSocket,
    is_paused: bool,
}

/// The helper's connection to its parent.
#[derive(Debug)]
pub struct HelperChannel(FdPassingSocket);

impl HelperProcess {
    /// Forks a helper into new `namespaces`. It calls `work` only once the caller waits for a result, so the caller
    /// can write its ID maps first. Fails like [`fork()`].
    pub fn start(
        namespaces: NamespaceFlags,
        work: impl FnOnce(&HelperChannel) -> io::Result<()>,
    ) -> io::Result<HelperProcess> {
        let (socket, child_socket) = FdPassingSocket::pair()?;
        let ForkParentOrChild::Parent(child) = fork(namespaces)? else {
            drop(socket);
            let channel = HelperChannel(child_socket);
            let result = channel.wait_for_parent().and_then(|()| work(&channel));
            let message = result.map_or_else(|e| encode_error(&e), |()| vec![FINISHED]);
            exit_now(channel.0.send(&message, &[]).is_err().into())
        };
        Ok(HelperProcess {
            child: ScopedChild(child),
            socket,
            is_paused: true,
        })
    }

    pub fn pid(&self) -> i32 {
        self.child.0.pid
    }

    /// Waits for the helper's next [`HelperChannel::send`], which must have `N` descriptors.
    pub fn receive<const N: usize>(&mut self) -> io::Result<[OwnedFd; N]> {
        let (_, fds) = self.receive_value()?;
        fds.try_into().map_err(|_| {
            io::Error::other("cannot receive descriptors from a helper process; check the open file limit")
        })
    }

    /// Waits for the helper's next [`HelperChannel::send_value`].
    pub fn receive_value(&mut self) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
        self.next_message(VALUE)
    }

    /// Waits until the helper's function has returned, and returns its result.
    pub fn finish(mut self) -> io::Result<()> {
        self.next_message(FINISHED).map(drop)
    }

    /// Closes the connection to a helper that keeps running.
    pub fn into_child(self) -> ScopedChild {
        self.child
    }

    fn next_message(&mut self, expected: u8) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
        if std::mem::take(&mut self.is_paused) {
            // If the helper has exited, its error is still readable.
            let _ = self.socket.send(&[RESUME], &[]);
        }
        let (message, fds) = self.socket.receive()?.unwrap_or_default();
        match message.as_slice() {
            [kind, value @ ..] if *kind == expected => Ok((value.into(), fds)),
            [FAILED, errno, text @ ..] => Err(decode_error(*errno, text)),
            _ => Err(io::Error::other(
                "a helper process exited unexpectedly; check the kernel log for the OOM killer",
            )),
        }
    }
}

impl HelperChannel {
    pub fn send(&self, fds: &[BorrowedFd<'_>]) -> io::Result<()> {
        self.send_value(&[], fds)
    }

    pub fn send_value(&self, value: &[u8], fds: &[BorrowedFd<'_>]) -> io::Result<()> {
        self.0.send(&[&[VALUE], value].concat(), fds)
    }

    fn wait_for_parent(&self) -> io::Result<()> {
        set_parent_death_signal(libc::SIGKILL)?;
        self.0
            .receive()?
            .map(drop)
            .ok_or(io::ErrorKind::BrokenPipe.into())
    }
}

impl AsFd for HelperChannel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// An error of the kernel keeps its errno. Any other error keeps its text, and an errno stands for its kind.
fn encode_error(error: &io::Error) -> Vec<u8> {
    if let Some(errno) = error.raw_os_error() {
        return vec![FAILED, errno as u8];
    }
    let has_same_kind = |errno: &u8| io::Error::from_raw_os_error((*errno).into()).kind() == error.kind();
    let errno = (1..=u8::MAX).find(has_same_kind).unwrap_or(libc::EIO as u8);
    let mut message = [&[FAILED, errno], error.to_string().as_bytes()].concat();
    message.truncate(MAX_PAYLOAD_BYTES);
    message
}

fn decode_error(errno: u8, text: &[u8]) -> io::Error {
    let error = io::Error::from_raw_os_error(errno.into());
    if text.is_empty() {
        return error;
    }
    io::Error::new(error.kind(), String::from_utf8_lossy(text))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use super::*;
    use crate::process::{kill, pipe};

    fn start(work: impl FnOnce(&HelperChannel) -> io::Result<()>) -> HelperProcess {
        HelperProcess::start(NamespaceFlags::empty(), work).unwrap()
    }

    #[test]
    fn values_and_descriptors_arrive_in_order() {
        let mut helper = start(|parent| {
            let (reader, writer) = pipe()?;
            File::from(writer).write_all(b"text")?;
            parent.send_value(b"first", &[])?;
            parent.send(&[reader.as_fd()])
        });
        assert_eq!(helper.receive_value().unwrap().0, b"first");
        let [reader] = helper.receive().unwrap();
        assert_eq!(io::read_to_string(File::from(reader)).unwrap(), "text");
        helper.finish().unwrap();
    }

    #[test]
    fn errors_keep_their_errno_or_their_kind_and_text() {
        let fail = |error: io::Error| start(|_| Err(error)).finish().unwrap_err();
        assert_eq!(fail(nix::Error::EBUSY.into()).raw_os_error(), Some(libc::EBUSY));
        let denied = fail(io::Error::new(io::ErrorKind::PermissionDenied, "x".repeat(9000)));
        assert_eq!(denied.kind(), io::ErrorKind::PermissionDenied);
        assert!(denied.to_string().starts_with("xxx"));
    }

    #[test]
    fn an_early_exit_is_no_success() {
        assert!(start(|_| exit_now(0)).finish().is_err());
        assert!(start(|_| Ok(())).receive::<0>().is_err());
    }

    #[test]
    fn a_dropped_helper_is_reaped_and_has_done_nothing() {
        let dir = crate::testing::TestTempDir::new();
        let helper = start(|_| std::fs::write(dir.0.join("done"), ""));
        let pid = helper.pid();
        drop(helper);
        assert!(kill(pid, 0).is_err() && !dir.0.join("done").exists());
    }
}
