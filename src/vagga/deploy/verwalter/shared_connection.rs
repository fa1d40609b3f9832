//! Shares one SSH connection between the `verwalter` processes of a command.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use common::application::command_line::ConnectOptions;
use common::cli::ToArgs;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};

/// A running `verwalter app connect`, which logs in when the first process needs the connection.
pub struct SharedSshConnection {
    process: Child,
    /// The value of `--to` that selects this connection.
    pub destination: String,
}

impl SharedSshConnection {
    pub fn start(verwalter: &Path, options: &ConnectOptions) -> Result<SharedSshConnection, VaggaError> {
        let mut command = Command::new(verwalter);
        command
            .args(["app", "connect"])
            .args(options.to_args())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = command.spawn().with_path("run", verwalter)?;
        let line = process
            .stdout
            .take()
            .and_then(|output| BufReader::new(output).lines().next()?.ok());
        let connection = SharedSshConnection {
            process,
            destination: line.unwrap_or_default(),
        };
        if connection.destination.is_empty() {
            return Err(
                VaggaError::new("cannot use the SSH destinations; see the error above")
                    .with_exit(exit::CONFIG),
            );
        }
        Ok(connection)
    }
}

impl Drop for SharedSshConnection {
    fn drop(&mut self) {
        // Closing the pipe is not enough, because a forked process may still have it open.
        if let (Ok(None), Some(mut input)) = (self.process.try_wait(), self.process.stdin.take()) {
            let _ = input.write_all(b"\n");
        }
        let _ = self.process.wait();
    }
}
