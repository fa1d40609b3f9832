//! Collects the metrics that applications publish in files. The `CANTAL_PATH` environment variable of a
//! process gives the path prefix of its files, relative to its own root directory. Processes that share a
//! path may each have separate files at `CANTAL_PATH.PID`.
//!
//! All of this input is untrusted. Files are resolved inside the root of the process, and a symlink in the
//! last component is not followed. Only regular files are read. They must belong to the user of the process,
//! or belong to root and have a single hard link, so that a user cannot link to a file that they may not
//! read. Reads are size-limited and expose only the fields declared in the `.meta` file. Labels that identify
//! the process come from the agent, never from the files.
//!
//! The agent itself only reads files on local file systems. The helper process accesses all others (see
//! `opener`).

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

/// Maximum size of the values that are read from one `.values` file.
const MAX_VALUES: usize = 1 << 20;
/// Maximum number of values per scan from all processes of one user. Root is exempt.
const MAX_OF_USER: usize = 20_000;
/// Maximum number of scans between attempts to open metric files that do not exist yet.
const OFTEN: u64 = 5;

/// A process that publishes metrics, with the location and state of its metric files.
#[derive(Debug)]
struct Application {
    prefix: PathBuf,
    /// PID in the process's own PID namespace. Files with this suffix belong to this process alone.
    inside: u32,
    /// Start time of the process, used to detect PID reuse.
    start_time: u64,
    name: Option<String>,
    files: Option<Files>,
    /// Files that the process removed or replaced during the current scan.
    former: Option<Files>,
    /// Whether the process has ever had metric files.
    had_files: bool,
    /// Whether the files must be opened: they are missing, were replaced, or are shared with another process.
    is_waiting: bool,
    /// Whether the files are on a non-local file system, so that the helper process sends copies of them.
    is_remote: bool,
    /// Whether a request to the helper process is outstanding.
    is_asked: bool,
    /// Number of the scan in which the helper process last responded.
    taken: u64,
    /// Number of the scan in which the next request to the helper process is due.
    next: u64,
    /// Current number of scans between requests.
    pause: u64,
    /// The most recently logged problem with the metric files.
    wrong: Option<String>,
}

/// Collects the metrics that applications publish through `CANTAL_PATH` files.
#[derive(Default)]
pub struct Applications {
    known: BTreeMap<u32, Application>,
    /// Responses from the helper process that have not been processed yet.
    answers: Vec<(Wanted, io::Result<Found>)>,
    seen: Seen,
    /// Files of processes that have exited since the last scan.
    ended: Vec<Files>,
    pass: u64,
    buffer: Vec<u8>,
    /// Number of processes with readable metric files.
    pub readable: usize,
    /// Total number of values rejected by the per-user limit.
    pub refused: u64,
    /// Pending log messages about unreadable metric files. Each problem is reported once.
    pub remarks: Vec<String>,
}

/// The metric files and per-user value counts that the current scan has read so far.
#[derive(Default)]
struct Seen {
    files: BTreeSet<(u64, u64)>,
    /// Number of values read, by UID.
    counts: BTreeMap<u32, usize>,
}

impl Applications {
    /// Registers or unregisters a process according to `CANTAL_PATH` and `CANTAL_APPNAME` in its environment.
    pub fn see(&mut self, proc: &mut Proc, process: &Process, started: &Started<'_>) {
        let Started { path, name, .. } = *started;
        if !(1..=opener::LONGEST).contains(&path.len()) {
            self.known.remove(&process.pid);
            return;
        }
        let end = path.iter().rposition(|b| *b != b'/').map_or(0, |at| at + 1);
        let prefix = Path::new(OsStr::from_bytes(path.get(..end).unwrap_or_default()));
        let is_name = name.is_ascii() && !name.is_empty();
        let wrong = if !is_name && !name.is_empty() {
            Some("CANTAL_APPNAME must contain only ASCII characters".to_string())
        } else {
            None
        };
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

    /// Records the metrics of all processes, and asks the helper process to open any files that are not open
    /// yet. A file shared by several processes, such as the workers of a server, is attributed to the lowest
    /// PID.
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

    /// Queues a response from the helper process for `record_responses`.
    pub fn take(&mut self, wanted: Wanted, answer: io::Result<Answer>) {
        self.answers.push((wanted, answer.and_then(Found::new)));
    }

    /// Records the metrics from the files that the helper process has opened. Called at the end of a scan.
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
                // The files do not exist yet, or were removed.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => self
                    .remarks
                    .extend(application.remark(process, Some(e.to_string()))),
            }
        }
        // Handle exited processes last, so that files taken over by another process are counted only once.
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

    /// Returns `true` if the process's metrics can miss a scan. Local files are read on every scan, but
    /// remote files only when their file system responds.
    pub fn may_be_late(&self, pid: u32) -> bool {
        self.known.get(&pid).is_some_and(|known| known.is_remote)
    }

    /// Records the metrics of a process whose files are already open.
    fn read(&mut self, process: &Process, seen: &mut Seen, history: &mut History) {
        let Some(application) = self.known.get_mut(&process.pid) else {
            return;
        };
        let wrong = match application.read(&mut seen.files, &mut self.buffer, self.pass) {
            Ok(None) => {
                // Record the final values before new files are opened. A server's master process is
                // attributed the files of one worker after another.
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

    /// Reads the `.values` file into `buffer`. Returns `None` if there are no files, they were replaced, or
    /// they were already read for another process.
    fn read(
        &mut self,
        seen: &mut BTreeSet<(u64, u64)>,
        buffer: &mut Vec<u8>,
        pass: u64,
    ) -> io::Result<Option<&mut Files>> {
        self.is_waiting = true;
        // A copy is only valid for the scan in which it arrived.
        let is_old = |files: &Files| files.is_copy && self.taken != pass;
        let Some(files) = self.files.take().filter(|files| !is_old(files)) else {
            return Ok(None);
        };
        if seen.contains(&files.identity) {
            // Keep `needs_open` set, because the process may create its own files later.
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

    /// Adopts the files that the helper process opened. Returns the helper's error, or an error if the
    /// `.meta` file is invalid.
    fn take(&mut self, found: io::Result<Found>, process: &Process, pass: u64) -> io::Result<()> {
        (self.is_asked, self.taken) = (false, pass);
        let is_silent = found.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::TimedOut);
        self.pause = if is_silent {
            longer_pause(self.pause)
        } else {
            (self.pause + 1).min(OFTEN)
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

    /// Returns a log message for `problem`, unless the same problem was reported last time.
    fn remark(&mut self, process: &Process, wrong: Option<String>) -> Option<String> {
        let news = if wrong != self.wrong { wrong.clone() } else { None };
        self.wrong = wrong;
        let (pid, name, prefix) = (process.pid, &process.name, &self.prefix);
        news.map(|why| format!("process {pid} ({name:?}), CANTAL_PATH {prefix:?}: {why}"))
    }
}

/// Appends `suffix` to a path. Unlike `Path::with_extension`, this preserves any dots in `prefix`.
fn with(prefix: &Path, ending: &str) -> PathBuf {
    let mut name = prefix.as_os_str().to_os_string();
    name.push(ending);
    name.into()
}
