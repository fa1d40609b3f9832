//! Connects the standard input and output of an SSH session to a TCP connection on this node.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::sync::mpsc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;
use std::{io, thread};

use sys::poll;
use verwalter_model::failure::CommandResult;

/// Interval at which a session checks that its client is still connected.
pub const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(2);

const COPY_BUFFER_BYTES: usize = 64 << 10;

/// On a node, connects standard input and output to `service`, until either side closes.
/// The process must exit afterwards.
pub fn pipe(service: TcpStream) -> CommandResult {
    let (finished, has_finished) = mpsc::channel();
    // Each direction has a thread, so that a slow reader does not block the other direction.
    let start = || {
        service.set_nodelay(true)?;
        let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let sender = service.try_clone()?;
        thread::Builder::new().spawn(move || {
            copy(&input, &sender);
            sender.shutdown(Shutdown::Write)
        })?;
        thread::Builder::new().spawn(move || {
            copy(&service, &output);
            finished.send(())
        })
    };
    start().map_err(|e| format!("cannot relay the connection: {e}"))?;
    while has_finished.recv_timeout(CONNECTION_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout)
        && !poll::has_hung_up(io::stdout().as_fd())
    {}
    Ok(())
}

/// Unlike `io::copy`, this avoids splice(2), which locks sshd's pipe while it waits for the socket.
fn copy(mut from: impl Read, mut to: impl Write) {
    let mut buffer = vec![0; COPY_BUFFER_BYTES];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if to.write_all(&buffer[..count]).is_err() {
            return;
        }
    }
}
