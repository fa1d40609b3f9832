//! Runs a task in a forked child process, to protect the daemon when it reads files of other programs. Such
//! files may be on an unresponsive file system, or may crash the process that reads them.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::{SigSet, Signal};
use sys::descriptors::close_all_but;
use sys::process::{self, ChildProcess, ForkParentOrChild, NamespaceFlags};
use sys::{pidfd, poll};

/// Maximum time to wait for a worker to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_millis(100);

/// A forked child process that runs a closure and sends its output through a pipe.
#[derive(Debug)]
pub struct ForkedWorkerProcess {
    child: ChildProcess,
    output: File,
    /// The output received from the worker so far.
    pub received: Vec<u8>,
}

impl ForkedWorkerProcess {
    /// Forks a worker that runs `work`. The worker keeps only the standard descriptors and its output pipe
    /// open.
    ///
    /// `name` becomes the worker's process name (at most 15 bytes), so that the worker is not mistaken for
    /// the daemon. Fails if the process or file descriptor limit is reached.
    pub fn start(
        name: &CStr,
        work: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> io::Result<ForkedWorkerProcess> {
        ForkedWorkerProcess::start_with_fd(None, name, work)
    }

    /// Forks a worker that runs `work`. In addition to the standard descriptors and its output pipe, the
    /// worker keeps `fd` open. See `start` for `name` and the possible errors.
    pub fn start_with_fd(
        fd: Option<BorrowedFd<'_>>,
        name: &CStr,
        work: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> io::Result<ForkedWorkerProcess> {
        let (read, write) = process::pipe()?;
        let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty())? else {
            let _ = nix::sys::prctl::set_name(name);
            block_signals();
            // Close the descriptors inherited from the daemon. This is especially important for the daemon's
            // lock file, because the worker process may outlive the daemon and would keep the lock held.
            let keep_open: Vec<_> = fd.into_iter().chain([write.as_fd()]).collect();
            let result = close_all_but(3, &keep_open).and_then(|()| work(&mut File::from(write)));
            process::exit_now(i32::from(result.is_err()));
        };
        fcntl(&read, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        Ok(ForkedWorkerProcess {
            child,
            output: read.into(),
            received: Vec::new(),
        })
    }

    /// Returns the worker's PID.
    pub fn pid(&self) -> i32 {
        self.child.pid
    }

    /// Returns a descriptor that becomes readable when the worker writes output or exits.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.output.as_fd()
    }

    /// Appends the worker's available output to `received` without blocking. Returns `true` if the output is
    /// complete.
    pub fn read_output(&mut self) -> bool {
        match self.output.read_to_end(&mut self.received) {
            Err(e) => e.kind() != io::ErrorKind::WouldBlock,
            Ok(_) => true,
        }
    }

    /// Returns whether the worker has exited and is waiting to be reaped.
    pub fn has_exited(&self) -> bool {
        let fd = self.child.pidfd.as_ref().map(AsFd::as_fd);
        fd.is_none_or(|fd| poll::wait(&[fd], Some(Instant::now())).is_ok_and(|ready| ready == [true]))
    }

    /// Kills the worker process. If it is stuck in the kernel and does not exit in time, it is reaped later.
    pub fn kill(self) {
        // Send SIGKILL only through a pidfd. Without one, the worker may already have been reaped and its PID
        // reused by another process. An unsignalled worker exits on its next write to the closed pipe.
        if let Some(fd) = &self.child.pidfd {
            let _ = pidfd::send_signal(fd.as_fd(), libc::SIGKILL);
            let _ = poll::wait(&[fd.as_fd()], Some(Instant::now() + KILL_TIMEOUT));
        }
        let _ = self.child.try_wait();
    }
}

/// Blocks all signals in the worker process, except for fault signals such as SIGSEGV, which still terminate
/// it. The signal handlers inherited from the daemon must not run, because they write to descriptors that the
/// worker has closed or reused.
fn block_signals() {
    let mut blocked = SigSet::all();
    let faults = [
        Signal::SIGSEGV,
        Signal::SIGBUS,
        Signal::SIGILL,
        Signal::SIGFPE,
        Signal::SIGABRT,
    ];
    faults.into_iter().for_each(|fault| blocked.remove(fault));
    let _ = blocked.thread_block();
}

/// Writes `value` as one line of JSON.
pub fn write_json_line(output: &mut File, value: &impl serde::Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    output.write_all(&line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receives_output_without_blocking_on_hung_worker() {
        let mut completing =
            ForkedWorkerProcess::start(c"a_helper", |output| write_json_line(output, &"word")).unwrap();
        while !completing.read_output() {
            poll::wait(&[completing.fd()], None).unwrap();
        }
        assert_eq!(completing.received, b"\"word\"\n");
        let _file = File::open("/dev/null").unwrap();
        let open_fd_count = |pid: i32| std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
        let mut hanging = ForkedWorkerProcess::start(c"a_helper", |output| {
            write_json_line(output, &1)?;
            std::thread::sleep(Duration::from_secs(1000));
            Ok(())
        })
        .unwrap();
        poll::wait(&[hanging.fd()], None).unwrap();
        assert!(!hanging.read_output() && hanging.received == b"1\n");
        assert_eq!(
            open_fd_count(hanging.pid()),
            4,
            "the standard ones and the result"
        );
        let pid = hanging.pid();
        hanging.kill();
        assert!(sys::proc::running_name(pid).is_none());
    }
}
