//! The process that reads whatever may never answer: files of programs, whose disk may be dead; command lines and environments,
//! which lie in memory that their process may have locked; sensors, whose drivers talk to hardware; disks that wait for other machines;
//! files of `/proc` that a program serves.
//!
//! The agent asks it one question after another, and never waits long. A process that does not answer is given up, and the next
//! one goes on with the other questions.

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

/// Name of the process, which is this same executable.
pub const NAME: &str = "cantal_files";
/// Its end of the connection.
const DESCRIPTOR: i32 = 3;
/// A process that takes longer for one question is given up.
const PATIENCE: Duration = Duration::from_secs(3);
/// Questions on their way: they fit into the connection.
const AHEAD: usize = 16;
/// A process that was killed waits on for its file system or driver, which may be for ever. So many may there be before those that
/// had no answer are asked again, and before anything is.
const STUCK: (usize, usize) = (4, 100);
/// What had no answer is asked again after so many passes, then after twice as many each time, up to these.
const SELDOM: (u64, u64) = (30, 480);
/// Longest text of an answer, bytes.
const LARGEST: u64 = 1 << 24;

/// What it can be asked.
#[derive(Debug)]
pub enum Question {
    /// To open the metric files of a program.
    Files(Wanted),
    /// What a process was started with.
    Program(Program),
    /// What is in files of a device.
    Device(Reading),
    /// How full the disk at this place is.
    Disk(PathBuf),
    /// What is in files of `/proc` that a program serves.
    Served(Vec<PathBuf>),
}

/// What it has found.
#[derive(Debug, Default)]
pub struct Answer {
    pub text: Vec<u8>,
    pub files: Vec<OwnedFd>,
}

/// The agent's side.
#[derive(Debug, Default)]
pub struct Helper {
    running: Option<Running>,
    waiting: VecDeque<Question>,
    /// Those that may well get no answer: all others come before them.
    doubtful: VecDeque<Question>,
    /// Given up, and not yet let go by the kernel.
    ending: Vec<Child>,
}

#[derive(Debug)]
struct Running {
    child: Child,
    passage: Passage,
    /// In the order of the answers, and whether each is doubtful.
    asked: VecDeque<(Question, bool)>,
    /// Of the last answer, or of the question after a rest.
    moved: Instant,
}

/// Passes until something that had no answer is asked again, by the pause before.
pub fn longer_pause(pause: u64) -> u64 {
    (pause * 2).clamp(SELDOM.0, SELDOM.1)
}

impl Helper {
    /// Each question gets one answer, in this scan or a later one. `is_doubtful`: it had none the last time.
    pub fn ask(&mut self, question: Question, is_doubtful: bool) {
        match is_doubtful {
            true => self.doubtful.push_back(question),
            false => self.waiting.push_back(question),
        }
    }

    /// The next answer, if it comes before the deadline. Errors in it: NotFound, if there is no such thing, and TimedOut, if it
    /// does not answer.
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

    /// Forgets those that were given up and have ended.
    pub fn reap(&mut self) {
        let options = || WaitOptions {
            nohang: true,
            ..WaitOptions::default()
        };
        let is_there = |child: &Child| wait(Some(child.pid), options()).is_ok_and(|ended| ended.is_none());
        self.ending.retain(is_there);
    }

    /// Sends as many questions as may be on their way, to a new process if there is none.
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
            // One that has ended is seen when its answer does not come.
            let _ = running.passage.send(&question.to_message(), &[]);
            running.asked.push_back((question, is_doubtful));
        }
    }

    /// Ends the process; what it had still to do waits for the next one. After files of a program those of all others that waited
    /// are doubtful, and most of all those in the same directory.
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

    /// Ends the process, and returns what it had still to do.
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

    /// Where the files of a program are.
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

/// This same executable, even if another one has taken its place on the disk: a copy of the agent would keep its memory.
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

/// The executable of the tests would run them.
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

/// Entry point of the process; returns its exit code.
pub fn main() -> i32 {
    let _ = nix::sys::prctl::set_name(c"cantal_files");
    // The code of the start is most of what it would have. Failing, it only stays larger.
    let _ = memory::give_back();
    match descriptors::inherited(DESCRIPTOR) {
        Some(fd) => drop(serve(&Passage::from(fd))),
        None => crate::cli::output::complain(
            "cantal_files: this is an internal helper of cantal agent and cannot be run directly\n",
        ),
    }
    0
}

/// Answers until the agent ends, or gives up. An answer begins with `=`, or is `>` with its text in a file, `?` for "there is none",
/// or `!` and what is wrong.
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
