//! Reopens logs that were deleted or renamed while containers write to them, for example by logrotate(8) or
//! by an operator freeing disk space.
//!
//! The `lithos_knot` process inside a container cannot access the host's file system. `lithos_tree` therefore
//! opens the new file and passes the descriptor.
//!
//! `lithos_knot` holds both ends of a socket pair for this purpose, so `lithos_tree` needs no state per
//! container. To send a file, `lithos_tree` duplicates one end with pidfd_getfd(2), which only the host's
//! root can do. `lithos exec` sends its requests in the same way.
//!
//! Where pidfd_getfd(2) is unavailable, as in some outer containers, a container keeps its old file until it
//! restarts. `master.log` lists such containers.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use sys::fd_passing::FdPassingSocket;
use sys::pidfd;

use super::umask;

/// The log files that a container's `lithos_knot` process writes to. They are listed in the container's
/// `.exit` status file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerLogPaths {
    /// Descriptor number, in `lithos_knot`, of the socket that accepts reopened log files.
    #[serde(rename = "by")]
    pub sender_fd: i32,
    /// The output log, which holds the process's stdout and stderr.
    pub output: PathBuf,
    /// The log file of the sandbox (application), which holds the messages of `lithos_knot` itself.
    #[serde(rename = "own")]
    pub sandbox_log: PathBuf,
}

/// Identifies one of a container's two log files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ContainerLogKind {
    /// The output log, which holds the process's stdout and stderr.
    Output,
    /// The log file of the sandbox (application), which holds the messages of `lithos_knot` itself.
    Own,
}

/// Receives reopened log files from `lithos_tree` inside `lithos_knot`.
#[derive(Debug)]
pub struct ReopenedLogFdReceiver {
    receiver: FdPassingSocket,
    /// The socket end that `lithos_tree` duplicates to send files.
    sender: FdPassingSocket,
    output: PathBuf,
    sandbox_log: PathBuf,
}

impl ReopenedLogFdReceiver {
    /// Creates a receiver for the logs at the given paths. Fails if no file descriptors are available.
    pub fn new(output: PathBuf, sandbox_log: PathBuf) -> io::Result<ReopenedLogFdReceiver> {
        let (receiver, sender) = FdPassingSocket::pair()?;
        Ok(ReopenedLogFdReceiver {
            receiver,
            sender,
            output,
            sandbox_log,
        })
    }

    /// Returns the log paths and the number of the socket descriptor that accepts new log files. They are
    /// written to the container's `.exit` status file for `lithos_tree`.
    pub fn logs(&self) -> ContainerLogPaths {
        ContainerLogPaths {
            sender_fd: self.sender.as_fd().as_raw_fd(),
            output: self.output.clone(),
            sandbox_log: self.sandbox_log.clone(),
        }
    }

    /// Returns the descriptor that becomes readable when log files have arrived.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.receiver.as_fd()
    }

    /// Returns both ends of the receiver's socket pair, which the caller must keep open.
    pub fn fds(&self) -> [BorrowedFd<'_>; 2] {
        [self.receiver.as_fd(), self.sender.as_fd()]
    }

    /// Returns the next packet with its descriptors.
    pub fn receive(&self) -> Option<(Vec<u8>, Vec<OwnedFd>)> {
        self.receiver.receive().ok()?
    }
}

/// Returns the reopened log files in a received packet.
pub fn parse_log_files(packet: &[u8], fds: Vec<OwnedFd>) -> Vec<(ContainerLogKind, File)> {
    let kinds: Vec<ContainerLogKind> = serde_json::from_slice(packet).unwrap_or_default();
    kinds.into_iter().zip(fds.into_iter().map(File::from)).collect()
}

/// Makes the `lithos_knot` process `pid` switch to new log files if its logs were deleted or renamed. For
/// each log path that no longer refers to a file that the process has open, this function opens the path and
/// sends the descriptor to the process. Missing files are created.
///
/// Fails if a log cannot be opened or the process has exited. Also fails if pidfd_getfd(2) is denied, which
/// can happen when lithos itself runs in a restricted container.
pub fn reopen_logs(pid: i32, logs: &ContainerLogPaths) -> io::Result<()> {
    let open_files = open_inodes(pid);
    let (mut kinds, mut files) = (Vec::new(), Vec::new());
    for (log, path) in [
        (ContainerLogKind::Output, &logs.output),
        (ContainerLogKind::Own, &logs.sandbox_log),
    ] {
        if !fs::metadata(path).is_ok_and(|metadata| open_files.contains(&(metadata.dev(), metadata.ino()))) {
            files.push(open_for_append(path)?);
            kinds.push(log);
        }
    }
    if files.is_empty() {
        return Ok(());
    }
    let knot = pidfd::open(pid)?;
    let sender = FdPassingSocket::inherited(pidfd::get_fd(knot.as_fd(), logs.sender_fd)?)?;
    let files: Vec<_> = files.iter().map(AsFd::as_fd).collect();
    sender.send(&serde_json::to_vec(&kinds)?, &files)
}

/// Opens a log for appending, creating it if necessary. Error messages include the path.
pub fn open_for_append(path: &Path) -> io::Result<File> {
    let opened = umask::with_log_file_umask(|| OpenOptions::new().append(true).create(true).open(path));
    opened.map_err(|e| io::Error::new(e.kind(), format!("cannot open log {}: {e}", path.display())))
}

/// Returns the device and inode numbers of all files that process `pid` has open.
fn open_inodes(pid: i32) -> Vec<(u64, u64)> {
    let open = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let metadata = open.filter_map(|entry| fs::metadata(entry.path()).ok());
    metadata
        .map(|metadata| (metadata.dev(), metadata.ino()))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn renamed_log_is_recreated_and_sent_once() {
        let t = TestTempDir::new();
        let (output, sandbox_log) = (t.0.join("out"), t.0.join("own"));
        let _open_logs = [
            open_for_append(&output).unwrap(),
            open_for_append(&sandbox_log).unwrap(),
        ];
        let receiver = ReopenedLogFdReceiver::new(output.clone(), sandbox_log).unwrap();
        let pid = std::process::id() as i32;
        reopen_logs(pid, &receiver.logs()).unwrap();
        fs::rename(&output, t.0.join("out.1")).unwrap();
        match reopen_logs(pid, &receiver.logs()) {
            Ok(()) => {}
            // If the tests run in a restricted container, access to another process's descriptors may be
            // denied.
            Err(e) => return assert_eq!(e.raw_os_error(), Some(libc::EPERM), "{e}"),
        }
        let (packet, fds) = receiver.receive().unwrap();
        let mut new = parse_log_files(&packet, fds);
        assert_eq!(new.len(), 1, "what it has already does not come");
        let (kind, mut file) = new.remove(0);
        file.write_all(b"again").unwrap();
        assert_eq!(
            (kind, fs::read(&output).unwrap()),
            (ContainerLogKind::Output, b"again".to_vec())
        );
    }
}
