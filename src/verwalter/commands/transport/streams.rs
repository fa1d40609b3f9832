//! Carries a TCP connection over the standard input and output of an SSH session.

use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};
use std::time::Duration;

use sys::{deadline, poll, process};
use verwalter_model::failure::{CommandFailure, CommandResult};

use super::browser::LoginRedirect;
use super::openssh::{failure_reason, spawn_error};

const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// An `ssh` process as a non-blocking stream, whose errors have the message that ssh or the relay printed.
#[derive(Debug)]
pub(super) struct SshProcess {
    child: Child,
    pub stream: UnixStream,
    stderr: UnixStream,
}

impl SshProcess {
    pub fn spawn(mut ssh: Command) -> Result<SshProcess, String> {
        let mut spawn = || {
            let ((stream, remote), (stderr, remote_stderr)) = (UnixStream::pair()?, UnixStream::pair()?);
            stream.set_nonblocking(true)?;
            stderr.set_nonblocking(true)?;
            let child = spawn_on_socket(ssh.stderr(OwnedFd::from(remote_stderr)), remote.into())?;
            Ok(SshProcess {
                child,
                stream,
                stderr,
            })
        };
        spawn().map_err(spawn_error)
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Returns the exit code. ssh closes its output shortly before it exits, so this waits briefly.
    pub fn exit_code(&mut self) -> Option<i32> {
        deadline::wait_until(EXIT_TIMEOUT, EXIT_POLL_INTERVAL, || !self.is_running());
        self.child.try_wait().ok()??.code()
    }

    fn with_reason(&mut self, result: io::Result<usize>) -> io::Result<usize> {
        let has_ended = result
            .as_ref()
            .map_or_else(|e| e.kind() != io::ErrorKind::WouldBlock, |count| *count == 0);
        if !has_ended {
            return result;
        }
        let mut stderr = Vec::new();
        // The read ends with `WouldBlock` if another process still has the socket open.
        let _ = self.stderr.read_to_end(&mut stderr);
        Err(io::Error::other(failure_reason(&stderr)))
    }
}

impl Read for SshProcess {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.stream.read(buffer);
        self.with_reason(result)
    }
}

impl Write for SshProcess {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let flags = nix::sys::socket::MsgFlags::MSG_NOSIGNAL;
        let result = nix::sys::socket::send(self.stream.as_raw_fd(), bytes, flags);
        self.with_reason(result.map_err(io::Error::from))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsFd for SshProcess {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl Drop for SshProcess {
    fn drop(&mut self) {
        if !self.is_running() {
            return;
        }
        // A `ProxyJump` process would keep waiting for an unreachable node for minutes.
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.child.id()));
        for pid in children.unwrap_or_default().split(' ').flat_map(str::parse) {
            let _ = process::kill(pid, libc::SIGTERM);
        }
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn spawn_on_socket(command: &mut Command, socket: OwnedFd) -> io::Result<Child> {
    command.stdin(socket.try_clone()?).stdout(socket).spawn()
}

/// On the workstation, starts one `session` for each client of `listener`, until a signal ends the command. Meanwhile, it
/// also serves `redirect`.
pub fn forward_port(
    listener: &TcpListener,
    redirect: Option<&LoginRedirect>,
    mut session: impl FnMut() -> Result<Command, String>,
) -> CommandResult {
    let failure = |e: io::Error| format!("cannot accept a local connection: {e}");
    let signals = poll::SignalReceiver::with_hangup(&[libc::SIGINT, libc::SIGTERM]).map_err(failure)?;
    let mut children = Vec::<Child>::new();
    let mut fds = vec![listener.as_fd(), signals.fd()];
    fds.extend(redirect.map(LoginRedirect::fd));
    loop {
        let ready = poll::wait(&fds, None).map_err(failure)?;
        if let Some(signal) = signals.drain().map_err(failure)?.first() {
            return Err(CommandFailure::reported(128 + signal));
        }
        if let (Some(redirect), [false, _, true]) = (redirect, &ready[..]) {
            let _ = redirect.serve();
            continue;
        }
        let (client, _) = listener.accept().map_err(failure)?;
        let _ = client.set_nodelay(true);
        children.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        match session().and_then(|mut ssh| spawn_on_socket(&mut ssh, client.into()).map_err(spawn_error)) {
            Ok(child) => children.push(child),
            Err(reason) => common::report!("{reason}"),
        }
    }
}
