//! Metrics that programs publish in files: `CANTAL_PATH` in the environment of a process names them, inside
//! its own root. Of several processes with one path each may have files of its own, `CANTAL_PATH.PID`.
//!
//! Everything here may be hostile. Files are opened beneath the root of the process, without a link at the
//! end, and read only if they are regular ones of its user (or of root, under a single name: a link to a file
//! that the user may not read is no metric). Reading has limits, and says nothing but the fields that the
//! description names. What this agent knows about a process is not taken from its files.
//!
//! The agent itself only reads what is on disks of this machine. The helper asks all others, see `opener`.

mod files;
pub mod opener;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use files::Files;
use opener::{Found, Wanted};

use super::helper::{longer_pause, Answer, Helper, Question};
use super::processes::{Process, Tracked};
use super::program::Started;
use crate::cantal::history::History;
use crate::sys::proc::{field, numbers, Proc};

/// Largest values file that is read, bytes.
const MAX_VALUES: usize = 1 << 20;
/// Most values of all processes of one user, root apart, in a pass.
const MAX_OF_USER: usize = 20_000;
/// Files that are not there are looked for every so many passes at least.
const OFTEN: u64 = 5;

/// What a process says about where its files are.
#[derive(Debug)]
struct Application {
    prefix: PathBuf,
    /// Process id as it sees it itself: files with this ending are its own.
    inside: u32,
    /// Tells the process from a later one with its number.
    start_time: u64,
    name: Option<String>,
    files: Option<Files>,
    /// Those that it has removed or replaced in this pass.
    former: Option<Files>,
    /// It has had some.
    had_files: bool,
    /// They have to be opened: there are none yet, or others, or another process has the same ones.
    is_waiting: bool,
    /// They are on a disk of the network, and come as copies.
    is_remote: bool,
    /// The helper has been asked, and has not answered yet.
    is_asked: bool,
    /// Pass of its last answer.
    taken: u64,
    /// Pass in which to ask it next, and passes between the last two questions.
    next: u64,
    pause: u64,
    /// Why its files are not read, as it was last remarked.
    wrong: Option<String>,
}

/// See the module.
#[derive(Default)]
pub struct Applications {
    known: BTreeMap<u32, Application>,
    /// Answers of the helper that were not looked at yet.
    answers: Vec<(Wanted, io::Result<Found>)>,
    seen: Seen,
    /// Files of processes that have ended since the last pass.
    ended: Vec<Files>,
    pass: u64,
    buffer: Vec<u8>,
    /// Processes with readable files.
    pub readable: usize,
    /// Values beyond the limit of their user, since the start.
    pub refused: u64,
    /// For the log: whose files cannot be read, and why; once for each reason.
    pub remarks: Vec<String>,
}

/// What one pass has read so far.
#[derive(Default)]
struct Seen {
    files: BTreeSet<(u64, u64)>,
    /// Values by user.
    counts: BTreeMap<u32, usize>,
}

impl Applications {
    /// Takes what the environment of a process says.
    pub fn see(&mut self, proc: &mut Proc, process: &Process, started: &Started<'_>) {
        let Started { path, name, .. } = *started;
        if !(1..=opener::LONGEST).contains(&path.len()) {
            self.known.remove(&process.pid);
            return;
        }
        let end = path.iter().rposition(|b| *b != b'/').map_or(0, |at| at + 1);
        let prefix = Path::new(OsStr::from_bytes(path.get(..end).unwrap_or_default()));
        let is_name = name.is_ascii() && !name.is_empty();
        let wrong = (!is_name && !name.is_empty())
            .then(|| "CANTAL_APPNAME must contain only ASCII characters".to_string());
        let name = std::str::from_utf8(name).ok().filter(|_| is_name);
        let known = self.known.get(&process.pid);
        let known = known.filter(|known| known.start_time == process.start_time);
        if known.is_some_and(|known| known.prefix == prefix && known.name.as_deref() == name) {
            return;
        }
        let status = proc.read(process.pid, "status").unwrap_or_default();
        let inside = field(status, "NSpid").and_then(|ids| numbers(ids).last());
        let inside = inside.and_then(|pid| u32::try_from(pid).ok());
        let mut application = Application {
            name: name.map(String::from),
            start_time: process.start_time,
            ..Application::new(prefix, inside.unwrap_or(process.pid))
        };
        self.remarks.extend(application.remark(process, wrong));
        self.known.insert(process.pid, application);
    }

    /// Records the values of all processes. Of several that share a file, such as the workers of a server,
    /// the one with the lowest PID counts. The helper is asked for the files that are not open.
    pub fn record(&mut self, processes: &BTreeMap<u32, Tracked>, helper: &mut Helper, history: &mut History) {
        self.pass += 1;
        let start_time = |pid: &u32| processes.get(pid).map(|tracked| tracked.process.start_time);
        self.known.retain(|pid, known| {
            let runs = start_time(pid) == Some(known.start_time);
            self.ended
                .extend(known.files.take_if(|_| !runs && !known.is_waiting));
            runs
        });
        let mut seen = Seen::default();
        for pid in self.known.keys().copied().collect::<Vec<u32>>() {
            let Some(process) = processes.get(&pid).map(|tracked| &tracked.process) else {
                continue;
            };
            self.read(process, &mut seen, history);
            let Some(application) = self.known.get_mut(&pid) else {
                continue;
            };
            if application.is_waiting && !application.is_asked && application.next <= self.pass {
                application.is_asked = true;
                let is_doubtful = application.pause > OFTEN;
                helper.ask(Question::Files(application.wanted(process)), is_doubtful);
            }
        }
        self.seen = seen;
    }

    /// Keeps an answer of the helper for [`Applications::record_answered`].
    pub fn take(&mut self, wanted: Wanted, answer: io::Result<Answer>) {
        self.answers.push((wanted, answer.and_then(Found::new)));
    }

    /// Records the values of the files that the helper has opened, at the end of a pass.
    pub fn record_answered(&mut self, processes: &BTreeMap<u32, Tracked>, history: &mut History) {
        let mut seen = std::mem::take(&mut self.seen);
        for (wanted, found) in std::mem::take(&mut self.answers) {
            let Some(process) = processes.get(&wanted.pid).map(|tracked| &tracked.process) else {
                continue;
            };
            let known = self.known.get_mut(&wanted.pid);
            let Some(application) = known.filter(|known| known.prefix == wanted.prefix) else {
                continue;
            };
            match application.take(found, process, self.pass) {
                Ok(()) => self.read(process, &mut seen, history),
                Err(e) if e.kind() == io::ErrorKind::NotFound && wanted.prefix.is_relative() => {
                    let why = "the path must be absolute".to_string();
                    self.remarks.extend(application.remark(process, Some(why)));
                }
                // Not there yet, or not any more.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => self
                    .remarks
                    .extend(application.remark(process, Some(e.to_string()))),
            }
        }
        // Last, so that files that another process goes on with count only once.
        for files in self
            .ended
            .drain(..)
            .filter(|files| !seen.files.contains(&files.identity))
        {
            files.record_last(&mut self.buffer, history);
        }
        let all = self.known.values();
        self.readable = all.filter(|application| application.files.is_some()).count();
    }

    /// Files of this machine are read in every pass, those of the network when they answer.
    pub fn may_be_late(&self, pid: u32) -> bool {
        self.known.get(&pid).is_some_and(|known| known.is_remote)
    }

    /// Records the values of a process whose files are open.
    fn read(&mut self, process: &Process, seen: &mut Seen, history: &mut History) {
        let Some(application) = self.known.get_mut(&process.pid) else {
            return;
        };
        let wrong = match application.read(&mut seen.files, &mut self.buffer, self.pass) {
            Ok(None) => {
                // Before the next ones are opened: the master of a server has those of one worker after another.
                if let Some(former) = application.former.take() {
                    former.record_last(&mut self.buffer, history);
                }
                return;
            }
            Ok(Some(files)) => {
                let count = seen.counts.entry(process.uid).or_default();
                *count += files.fields.len();
                if *count > MAX_OF_USER && process.uid != 0 {
                    self.refused += files.fields.len() as u64;
                    return;
                }
                let is_whole = files.record(&self.buffer, history);
                let short = "the .values file is shorter than the .meta file specifies";
                let long = "the process publishes too many metrics; only the first 10000 are read";
                let wrong = (!is_whole).then_some(short).or(files.is_cut.then_some(long));
                wrong.map(String::from).or_else(|| files.left_out.clone())
            }
            Err(e) => Some(e.to_string()),
        };
        self.remarks.extend(application.remark(process, wrong));
    }
}

impl Application {
    fn new(prefix: &Path, inside: u32) -> Application {
        Application {
            prefix: prefix.to_path_buf(),
            inside,
            start_time: 0,
            name: None,
            files: None,
            former: None,
            had_files: false,
            is_waiting: true,
            is_remote: false,
            is_asked: false,
            taken: 0,
            next: 0,
            pause: 0,
            wrong: None,
        }
    }

    fn wanted(&self, process: &Process) -> Wanted {
        Wanted {
            pid: process.pid,
            uid: process.uid,
            inside: self.inside,
            prefix: self.prefix.clone(),
        }
    }

    /// Reads the bytes of the values. `None`: there are no files, or not these any more, or another process has the same ones.
    fn read(
        &mut self,
        seen: &mut BTreeSet<(u64, u64)>,
        buffer: &mut Vec<u8>,
        pass: u64,
    ) -> io::Result<Option<&mut Files>> {
        self.is_waiting = true;
        // Copies are those of one moment.
        let is_old = |files: &Files| files.is_copy && self.taken != pass;
        let Some(files) = self.files.take().filter(|files| !is_old(files)) else {
            return Ok(None);
        };
        if seen.contains(&files.identity) {
            // It may make files of its own.
            self.files = Some(files);
            return Ok(None);
        }
        (self.next, self.pause) = (0, 0);
        if !files.read(buffer)? {
            self.former = Some(files);
            return Ok(None);
        }
        seen.insert(files.identity);
        self.is_waiting = false;
        Ok(Some(self.files.insert(files)))
    }

    /// Takes what the helper has found. Errors are its own, and those of the description.
    fn take(&mut self, found: io::Result<Found>, process: &Process, pass: u64) -> io::Result<()> {
        (self.is_asked, self.taken) = (false, pass);
        let is_silent = found.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::TimedOut);
        self.pause = match is_silent {
            true => longer_pause(self.pause),
            false => (self.pause + 1).min(OFTEN),
        };
        self.next = pass + self.pause;
        let is_known = |files: &Files| {
            found
                .as_ref()
                .is_ok_and(|found| found.identity == files.identity && !found.is_copy)
        };
        if self.files.as_ref().is_some_and(is_known) {
            return Ok(());
        }
        self.files = None;
        let found = found?;
        self.is_remote = found.is_copy;
        self.files = Some(Files::new(found, self.name.as_deref(), process, !self.had_files)?);
        self.had_files = true;
        Ok(())
    }

    /// The line for the log about what is wrong, unless it was the last one, too.
    fn remark(&mut self, process: &Process, wrong: Option<String>) -> Option<String> {
        let news = wrong.clone().filter(|_| wrong != self.wrong);
        self.wrong = wrong;
        let (pid, name, prefix) = (process.pid, &process.name, &self.prefix);
        news.map(|why| format!("process {pid} ({name:?}), CANTAL_PATH {prefix:?}: {why}"))
    }
}

/// `PREFIX` with an ending; a prefix may have dots itself.
fn with(prefix: &Path, ending: &str) -> PathBuf {
    let mut name = prefix.as_os_str().to_os_string();
    name.push(ending);
    name.into()
}
