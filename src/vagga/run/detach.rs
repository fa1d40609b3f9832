//! Moves the supervisor of a service group or a command into the background, for `--detach`.
//!
//! The supervisor's stderr is a pipe to the invoking process until the group accepts control requests. The user
//! therefore sees setup errors and warnings, and no background process holds the caller's streams open.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;

use common::cli::output::print_stderr_colored;
use sys::descriptors;
use sys::process::{self, ForkParentOrChild, NamespaceFlags};
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::supervision::control_socket::ServiceGroupControlSocket;

/// Ends the supervisor's messages. Network helpers inherit the pipe, so it may never reach the end of file.
const SETUP_DONE: u8 = 0;
const ACTION: &str = "run in the background";

/// Forks a process that calls `supervise`, and waits until it calls [`finish_setup`]. Returns the exit code of
/// that process if it exits instead.
pub fn spawn(supervise: impl FnOnce() -> Result<u8, VaggaError>) -> Result<Option<u8>, VaggaError> {
    let (reader, writer) = process::pipe().with_action(ACTION)?;
    let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty()).with_action(ACTION)? else {
        let leave_session = || {
            nix::unistd::setsid()?;
            redirect_to_null(&[0, 1])?;
            process::dup_to(writer.as_fd(), 2)?;
            descriptors::close_all_but(3, &[])
        };
        let code = leave_session()
            .with_action(ACTION)
            .and_then(|()| supervise())
            .unwrap_or_else(|failure| {
                common::report!("vagga: {}", failure.report());
                failure.exit
            });
        process::exit_now(code.into())
    };
    drop(writer);
    let mut messages = Vec::new();
    BufReader::new(File::from(reader))
        .read_until(SETUP_DONE, &mut messages)
        .with_action(ACTION)?;
    let warnings = messages.strip_suffix(&[SETUP_DONE]);
    print_stderr_colored(&String::from_utf8_lossy(warnings.unwrap_or(&messages)));
    if warnings.is_some() {
        return Ok(None);
    }
    Ok(Some(child.wait().with_action(ACTION)?.exit_code()))
}

/// Lets [`spawn`] return in the invoking process. Fails if no command could ever stop the group.
pub fn finish_setup(control_socket: Option<&ServiceGroupControlSocket>) -> Result<(), VaggaError> {
    if !control_socket.is_some_and(ServiceGroupControlSocket::is_listening) {
        return Err(VaggaError::new(format!(
            "cannot {ACTION} without a control socket; run it without --detach"
        )));
    }
    release_caller()
}

/// Lets [`spawn`] return in the invoking process.
pub fn release_caller() -> Result<(), VaggaError> {
    let pipe = io::stderr().as_fd().try_clone_to_owned();
    pipe.and_then(|pipe| File::from(pipe).write_all(&[SETUP_DONE]))
        .and_then(|()| redirect_to_null(&[2]))
        .with_action(ACTION)
}

fn redirect_to_null(streams: &[i32]) -> io::Result<()> {
    let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    streams
        .iter()
        .try_for_each(|number| process::dup_to(null.as_fd(), *number))
}
