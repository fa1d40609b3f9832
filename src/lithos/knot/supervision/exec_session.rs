//! Runs the programs of `lithos exec` as children of the container's init process.
//!
//! Init starts such a program with the code and the settings of the service itself. The program therefore has
//! the same user, environment and confinement, even if the configuration files have changed since.
//! Only the request's overrides differ, which `lithos exec` has checked against the sandbox.

use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use sys::fd_passing::FdPassingSocket;
use sys::process::{self, ChildProcess, ChildWaitStatus};

use crate::knot::message::{ContainerExecRequest, ContainerExecResult};
use crate::knot::planning::spec::{ContainerProcessSpec, ContainerUidGidSettings};
use crate::knot::setup::service::{self, ServiceFileDescriptors, ServiceTerminalMode};

/// One running program of `lithos exec`. Dropping it kills the program's process group.
#[derive(Debug)]
pub struct ContainerExecSession {
    child: ChildProcess,
    has_exited: bool,
    /// Receives the error message if the program cannot be executed.
    exec_errors: UnixStream,
    client: FdPassingSocket,
}

impl ContainerExecSession {
    /// Starts the requested program. Reports a failure to the client and returns `None`.
    pub fn start(
        request: ContainerExecRequest,
        fds: Vec<OwnedFd>,
        service: &ContainerProcessSpec,
        ids: &ContainerUidGidSettings,
    ) -> Option<ContainerExecSession> {
        let [client, stdin, stdout, stderr] = <[OwnedFd; 4]>::try_from(fds).ok()?;
        let client = FdPassingSocket::inherited(client).ok()?;
        let mut process = service.for_other_program(&request.program, &request.arguments);
        let descriptors = ServiceFileDescriptors {
            output: [Some(stdout.as_fd()), Some(stderr.as_fd())],
            sockets: &[(stdin, 0)],
            terminal: match request.terminal {
                Some(_) => ServiceTerminalMode::FromStdin,
                None => ServiceTerminalMode::None,
            },
        };
        process.set_environment(Vec::from_iter(request.terminal.map(|name| ("TERM".into(), name))));
        let mut ids = ids.clone();
        if let Some(overrides) = request.overrides {
            overrides.apply(&mut process, &mut ids);
        }
        match service::start_in_background(&process, &ids, &descriptors) {
            Ok((child, exec_errors)) => Some(ContainerExecSession {
                child,
                has_exited: false,
                exec_errors,
                client,
            }),
            Err(e) => {
                let reason = format!("cannot start a process: {e}; check the container's process limit");
                send_result(&client, &Err(reason));
                None
            }
        }
    }

    /// Returns the descriptor that becomes readable when `forward_signal` has work.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.client.as_fd()
    }

    /// Forwards a pending signal from the client. Returns `false` if the client has exited.
    pub fn forward_signal(&self) -> bool {
        match self.client.receive() {
            Ok(Some((signals, _))) => {
                signals.into_iter().for_each(|signal| self.signal(signal.into()));
                true
            }
            Ok(None) => false,
            Err(e) => e.kind() == io::ErrorKind::WouldBlock,
        }
    }

    /// Reports the exit to the client and returns `true` if `pid` is the session's program.
    pub fn on_child_exit(&mut self, pid: i32, status: ChildWaitStatus) -> bool {
        if pid != self.child.pid {
            return false;
        }
        self.has_exited = true;
        let mut error = String::new();
        if self.exec_errors.set_nonblocking(true).is_ok() {
            let _ = (&self.exec_errors)
                .take(service::MAX_ERROR_BYTES / 2)
                .read_to_string(&mut error);
        }
        if !error.is_empty() {
            send_result(&self.client, &Err(error));
        }
        send_result(&self.client, &Ok(status.exit_code()));
        true
    }

    fn signal(&self, signal: i32) {
        // The program may not have created its process group yet.
        if process::kill_group(self.child.pid, signal).is_err() && !self.has_exited {
            let _ = self.child.signal(signal);
        }
    }
}

impl Drop for ContainerExecSession {
    fn drop(&mut self) {
        self.signal(libc::SIGKILL);
    }
}

fn send_result(client: &FdPassingSocket, result: &ContainerExecResult) {
    // A client that receives no result reports that the program was killed.
    let _ = client.send(&serde_json::to_vec(result).unwrap_or_default(), &[]);
}
