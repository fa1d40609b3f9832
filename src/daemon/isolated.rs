//! Work done by a copy of this process: foreign files may be on a file system that does not answer, or crash
//! the process that reads them, and the daemon has to go on.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use nix::fcntl::{fcntl, FcntlArg, OFlag};
use nix::sys::signal::{SigSet, Signal};

use crate::sys::descriptors::close_all_but;
use crate::sys::process::{self, Child, Fork, Namespaces, WaitOptions};
use crate::sys::{pidfd, poll};

/// Longest wait for the end of one that was killed.
const END: Duration = Duration::from_millis(100);

/// A copy at work.
#[derive(Debug)]
pub struct Isolated {
    child: Child,
    output: File,
    /// What it has written so far.
    pub text: Vec<u8>,
}

impl Isolated {
    /// Lets a copy of this process do the work, under a kernel name of its own, at most 15 bytes: it is not a
    /// daemon. Of what is open it has the standard descriptors and what it writes its result to.
    ///
    /// Errors: no processes or descriptors left.
    pub fn start(name: &CStr, work: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<Isolated> {
        Isolated::sharing(None, name, work)
    }

    /// The same with one more descriptor.
    pub fn sharing(
        fd: Option<BorrowedFd<'_>>,
        name: &CStr,
        work: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> io::Result<Isolated> {
        let (read, write) = process::pipe()?;
        let Fork::Parent(child) = process::fork(Namespaces::empty())? else {
            let _ = nix::sys::prctl::set_name(name);
            hold_signals();
            // Above all the lock of the daemon: this process may outlive it.
            let kept: Vec<_> = fd.into_iter().chain([write.as_fd()]).collect();
            let done = close_all_but(3, &kept).and_then(|()| work(&mut File::from(write)));
            process::exit_now(i32::from(done.is_err()));
        };
        fcntl(&read, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        Ok(Isolated {
            child,
            output: read.into(),
            text: Vec::new(),
        })
    }

    /// Its process id.
    pub fn pid(&self) -> i32 {
        self.child.pid
    }

    /// Readable when it has written something, or ended.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.output.as_fd()
    }

    /// Takes what it has written. `true`: that was all.
    pub fn take(&mut self) -> bool {
        match self.output.read_to_end(&mut self.text) {
            Err(e) => e.kind() != io::ErrorKind::WouldBlock,
            Ok(_) => true,
        }
    }

    /// It has ended, and waits to be reaped.
    #[cfg(test)]
    pub fn is_over(&self) -> bool {
        let fd = self.child.pidfd.as_ref().map(AsFd::as_fd);
        fd.is_none_or(|fd| poll::wait(&[fd], Some(Instant::now())).is_ok_and(|ready| ready == [true]))
    }

    /// Ends it, whatever it is doing. One that the kernel does not let go is reaped later.
    pub fn end(self) {
        // Without a descriptor it may have been reaped already, and the number be another's. It ends when it
        // wants to write.
        if let Some(fd) = &self.child.pidfd {
            let _ = pidfd::send_signal(fd.as_fd(), libc::SIGKILL);
            let _ = poll::wait(&[fd.as_fd()], Some(Instant::now() + END));
        }
        let nohang = WaitOptions {
            nohang: true,
            ..WaitOptions::default()
        };
        let _ = process::wait(Some(self.child.pid), nohang);
    }
}

/// Handlers of the daemon write to descriptors that the copy does not have, or has for something else. Faults
/// still end it.
fn hold_signals() {
    let mut held = SigSet::all();
    let faults = [
        Signal::SIGSEGV,
        Signal::SIGBUS,
        Signal::SIGILL,
        Signal::SIGFPE,
        Signal::SIGABRT,
    ];
    faults.into_iter().for_each(|fault| held.remove(fault));
    let _ = held.thread_block();
}

/// Writes a value as a line of JSON.
pub fn say(output: &mut File, value: &impl serde::Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    output.write_all(&line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_arrives_and_nothing_is_waited_for() {
        let mut all = Isolated::start(c"a_helper", |output| say(output, &"word")).unwrap();
        while !all.take() {
            poll::wait(&[all.fd()], None).unwrap();
        }
        assert_eq!(all.text, b"\"word\"\n");
        let _file = File::open("/dev/null").unwrap();
        let held = |pid: i32| std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
        let mut hangs = Isolated::start(c"a_helper", |output| {
            say(output, &1)?;
            std::thread::sleep(Duration::from_secs(1000));
            Ok(())
        })
        .unwrap();
        poll::wait(&[hangs.fd()], None).unwrap();
        assert!(!hangs.take() && hangs.text == b"1\n");
        assert_eq!(held(hangs.pid()), 4, "the standard ones and the result");
        let pid = hangs.pid();
        hangs.end();
        assert!(crate::sys::proc::running_name(pid).is_none());
    }
}
