//! A helper process for all reads that may block forever:
//!
//! * application metric files, whose disk may have failed
//! * command lines and environments, which are in memory that their process may have locked
//! * sensors, whose drivers access hardware
//! * disks that depend on other hosts
//! * `/proc` files that a FUSE server provides
//!
//! The agent sends requests in sequence and never waits long. If the helper process does not respond, it is
//! killed, and a new one handles the remaining requests.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::applications::opener::Wanted;
use super::attributes::Reading;
use super::program::Program;
use super::{remote, sources};
use crate::sys::passing::{Passage, LONGEST};
use crate::sys::proc::Proc;
use crate::sys::process::{wait, Child, WaitOptions};
use crate::sys::{descriptors, handover, memory, poll};

/// Process name of the helper, which runs the same executable as the agent.
pub const NAME: &str = "cantal_files";
/// File descriptor of the helper's end of the socket pair.
const DESCRIPTOR: i32 = 3;
/// A helper process that takes longer than this for one request is killed.
const PATIENCE: Duration = Duration::from_secs(3);
/// Maximum number of outstanding requests. This many fit into the socket buffer.
const AHEAD: usize = 16;
/// Limits on the number of killed helper processes that are still blocked in a file system or driver,
/// possibly forever. At the first limit, requests that timed out are no longer retried. At the second, no
/// requests are sent at all.
const STUCK: (usize, usize) = (4, 100);
/// Initial and maximum backoff, in scans, for a request that timed out. The backoff doubles after each
/// failure.
const SELDOM: (u64, u64) = (30, 480);
/// Maximum size of the payload of a response.
const LARGEST: u64 = 1 << 24;

/// A request from the agent to the scan helper process.
#[derive(Debug)]
pub enum Question {
    /// Open the metric files of an application.
    Files(Wanted),
    /// Read the command line and environment of a process.
    Program(Program),
    /// Read the attribute files of a device.
    Device(Reading),
    /// Get the usage of the file system at this mount point.
    Disk(PathBuf),
    /// Read `/proc` files that a FUSE server such as lxcfs provides.
    Served(Vec<PathBuf>),
}

/// A response from the scan helper process: a payload and any file descriptors.
#[derive(Debug, Default)]
pub struct Answer {
    pub text: Vec<u8>,
    pub files: Vec<OwnedFd>,
}

/// The agent's client for the scan helper process. It queues requests and replaces the process when it hangs.
#[derive(Debug, Default)]
pub struct Helper {
    running: Option<Running>,
    waiting: VecDeque<Question>,
    /// Requests that are likely to hang. They are sent only after all other requests.
    doubtful: VecDeque<Question>,
    /// Helper processes that were killed but have not exited yet.
    ending: Vec<Child>,
}

#[derive(Debug)]
struct Running {
    child: Child,
    passage: Passage,
    /// Outstanding requests in response order, each with a flag for whether it is likely to hang.
    asked: VecDeque<(Question, bool)>,
    /// Time of the last response, or of the first request after an idle period.
    moved: Instant,
}

/// Returns the next retry backoff in scans for a request that timed out, given the previous backoff.
pub fn longer_pause(pause: u64) -> u64 {
    (pause * 2).clamp(SELDOM.0, SELDOM.1)
}

impl Helper {
    /// Queues a request. Each request gets exactly one response, in this scan or a later one. Set `may_hang`
    /// if the request timed out last time.
    pub fn ask(&mut self, question: Question, is_doubtful: bool) {
        if is_doubtful {
            self.doubtful.push_back(question);
        } else {
            self.waiting.push_back(question);
        }
    }

    /// Returns the next request with its response, if one arrives before `deadline`. The response is a
    /// `NotFound` error if the target does not exist, and a `TimedOut` error if the read hung.
    pub fn answer(&mut self, deadline: Instant) -> Option<(Question, io::Result<Answer>)> {
        if let Err(e) = self.send() {
            let question = self.waiting.pop_front().or_else(|| self.doubtful.pop_front())?;
            let why = format!("cannot start a helper process: {e}");
            return Some((question, Err(io::Error::other(why))));
        }
        let running = self.running.as_mut().filter(|one| !one.asked.is_empty())?;
        let ready = poll::wait(&[running.passage.as_fd()], Some(deadline));
        let is_ready = ready.is_ok_and(|ready| ready == [true]);
        if !is_ready && running.moved.elapsed() < PATIENCE {
            return None;
        }
        let message = is_ready.then(|| running.passage.receive().ok().flatten());
        let (question, _) = running.asked.pop_front()?;
        running.moved = Instant::now();
        if let Some((text, files)) = message.flatten() {
            return Some((question, read_answer(text, files)));
        }
        self.give_up(&question);
        let why = match (is_ready, &question) {
            (true, _) => "the helper process exited unexpectedly",
            (false, Question::Files(_)) => "the file system is not responding",
            (false, Question::Disk(_)) => "the device is not responding",
            (false, Question::Served(_)) => "the read timed out",
            (false, _) => "the kernel is not responding",
        };
        Some((question, Err(io::Error::new(io::ErrorKind::TimedOut, why))))
    }

    /// Reaps the killed helper processes that have exited.
    pub fn reap(&mut self) {
        let options = || WaitOptions {
            nohang: true,
            ..WaitOptions::default()
        };
        let is_there = |child: &Child| wait(Some(child.pid), options()).is_ok_and(|ended| ended.is_none());
        self.ending.retain(is_there);
    }

    /// Sends queued requests up to the in-flight limit, starting a helper process if necessary.
    fn send(&mut self) -> io::Result<()> {
        loop {
            let is_doubtful = self.waiting.is_empty();
            let queue = match is_doubtful {
                true if self.doubtful.is_empty() || self.ending.len() >= STUCK.0 => return Ok(()),
                true => &mut self.doubtful,
                false => &mut self.waiting,
            };
            if self.ending.len() >= STUCK.1 {
                return Err(io::Error::other(
                    "too many helper processes are already blocked on reads; check for an unresponsive \
                     file system, such as an NFS or FUSE mount",
                ));
            }
            let running = match &mut self.running {
                Some(running) => running,
                none => none.insert(Running::start()?),
            };
            if running.asked.len() >= AHEAD {
                return Ok(());
            }
            let Some(question) = queue.pop_front() else {
                return Ok(());
            };
            if running.asked.is_empty() {
                running.moved = Instant::now();
            }
            // Ignore send errors. A helper process that has exited is detected when its response does not
            // arrive.
            let _ = running.passage.send(&question.to_message(), &[]);
            running.asked.push_back((question, is_doubtful));
        }
    }

    /// Kills the helper process and requeues its outstanding requests. If the hung request was for metric
    /// files, all other metric file requests become suspect, and those for the same directory go last.
    fn give_up(&mut self, silent: &Question) {
        let waiting = self.waiting.drain(..).map(|question| (question, false));
        let waiting: Vec<_> = waiting.collect();
        for (question, is_doubtful) in self.end().into_iter().chain(waiting) {
            let may_share_disk = silent.folder().is_some() && question.folder().is_some();
            self.ask(question, is_doubtful || may_share_disk);
        }
        if let Some(folder) = silent.folder() {
            let all = self.doubtful.make_contiguous();
            all.sort_by_key(|question| question.folder() == Some(folder));
        }
    }

    /// Kills the helper process and returns its outstanding requests.
    fn end(&mut self) -> VecDeque<(Question, bool)> {
        let Some(running) = self.running.take() else {
            return VecDeque::new();
        };
        let _ = running.child.signal(libc::SIGKILL);
        self.ending.push(running.child);
        running.asked
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        self.end();
    }
}

impl Question {
    fn to_message(&self) -> Vec<u8> {
        let (kind, text) = match self {
            Question::Files(wanted) => (b"f", wanted.to_message()),
            Question::Program(program) => (b"p", program.to_message()),
            Question::Device(reading) => (b"d", reading.to_message()),
            Question::Disk(place) => (b"s", place.as_os_str().as_bytes().to_vec()),
            Question::Served(paths) => {
                let paths: Vec<&[u8]> = paths.iter().map(|path| path.as_os_str().as_bytes()).collect();
                (b"m", paths.join(&0))
            }
        };
        [&kind[..], &text].concat()
    }

    /// Returns the directory of the metric files, if this request is for metric files.
    fn folder(&self) -> Option<&Path> {
        match self {
            Question::Files(wanted) => Some(wanted.prefix.parent().unwrap_or(Path::new(""))),
            _ => None,
        }
    }
}

impl Running {
    fn start() -> io::Result<Running> {
        let (passage, its) = Passage::pair()?;
        Ok(Running {
            child: start(its)?,
            passage,
            asked: VecDeque::new(),
            moved: Instant::now(),
        })
    }
}

/// Starts the helper by executing `/proc/self/exe`, which works even if the binary was replaced on disk. A
/// plain fork would keep a copy of the agent's memory.
#[cfg(not(test))]
fn start(passage: Passage) -> io::Result<Child> {
    crate::sys::process::spawn(&crate::sys::process::Start {
        program: Path::new("/proc/self/exe"),
        argv: &[NAME.into()],
        env: &[],
        descriptors: &[(passage.as_fd(), DESCRIPTOR)],
        ignored: 0,
    })
}

/// Forks the helper instead of executing it, because executing the test binary would run the tests.
#[cfg(test)]
fn start(passage: Passage) -> io::Result<Child> {
    use crate::sys::process::{exit_now, fork, Fork, Namespaces};
    match fork(Namespaces::empty())? {
        Fork::Parent(child) => Ok(child),
        Fork::Child => {
            let _ = descriptors::close_all_but(DESCRIPTOR, &[passage.as_fd()]);
            let _ = serve(&passage);
            exit_now(0)
        }
    }
}

/// Entry point of the helper process. Returns its exit code.
pub fn main() -> i32 {
    let _ = nix::sys::prctl::set_name(c"cantal_files");
    // Release the pages of the startup code, which are most of this process's memory. A failure only leaves
    // the process larger.
    let _ = memory::give_back();
    match descriptors::inherited(DESCRIPTOR) {
        Some(fd) => drop(serve(&Passage::from(fd))),
        None => crate::cli::output::complain(
            "cantal_files: this is an internal helper of cantal agent and cannot be run directly\n",
        ),
    }
    0
}

/// Serves requests until the agent closes the socket. The first byte of a response gives its type: `=` for an
/// inline payload, `>` for a payload in a passed file, `?` for "not found", and `!` for an error message.
fn serve(passage: &Passage) -> io::Result<()> {
    let mut proc = Proc::open(Path::new("/proc"))?;
    while let Some((text, _)) = passage.receive()? {
        let found = match text.split_first() {
            Some((b'f', text)) => Wanted::answer(text),
            Some((b'p', text)) => Program::answer(text, &mut proc),
            Some((b'd', text)) => Ok(Reading::answer(text)),
            Some((b's', place)) => remote::answer(place),
            Some((b'm', paths)) => sources::answer(paths),
            _ => Err(io::ErrorKind::InvalidInput.into()),
        };
        let message = found.and_then(|Answer { text, files }| match text.len() < LONGEST {
            true => Ok(([b"=", &text[..]].concat(), files)),
            false => Ok((b">".to_vec(), vec![handover::text(c"answer", &text)?.into()])),
        });
        let (text, files) = message.unwrap_or_else(|e| match e.kind() {
            io::ErrorKind::NotFound => (b"?".to_vec(), Vec::new()),
            _ => (format!("!{e}").into_bytes(), Vec::new()),
        });
        passage.send(&text, &files.iter().map(AsFd::as_fd).collect::<Vec<_>>())?;
    }
    Ok(())
}

fn read_answer(message: Vec<u8>, mut files: Vec<OwnedFd>) -> io::Result<Answer> {
    let text = match message.split_first() {
        Some((b'=', text)) => text.to_vec(),
        Some((b'>', _)) => handover::read_text(files.pop().ok_or(io::ErrorKind::InvalidData)?, LARGEST)?,
        Some((b'!', why)) => return Err(io::Error::other(String::from_utf8_lossy(why))),
        _ => return Err(io::ErrorKind::NotFound.into()),
    };
    Ok(Answer { text, files })
}
