//! Reads the system-wide files in `/proc`.
//!
//! Files provided by the kernel stay open. In a container, a FUSE server such as lxcfs may replace some of
//! them, and reading those can hang. A helper process reads all of them in one request. It is separate from
//! the helper that reads sensors, so that slow sensors do not delay it.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::helper::{Answer, Helper, Question};
use super::machine::{Source, SOURCES};
use crate::sys::proc::{Kept, Proc, Served};

/// Number of scans between searches for files that did not exist before.
pub const LOOK: u64 = 30;
/// Time to wait for the helper process. A later response is used by the next scan.
const WAIT: Duration = Duration::from_millis(300);
/// The first scan waits longer, because the helper process has to start.
const FIRST_WAIT: Duration = Duration::from_secs(2);

/// Reads the system-wide `/proc` files, either directly or through a helper process.
#[derive(Debug, Default)]
pub struct Sources {
    root: PathBuf,
    kept: Vec<(Kept, &'static Source)>,
    /// Files provided by a FUSE server. A Prometheus scrape also reads them, through a shared reference.
    served: RefCell<ServedFiles>,
}

/// The `/proc` files that a FUSE server such as lxcfs provides, and the helper process that reads them.
#[derive(Debug, Default)]
struct ServedFiles {
    sources: Vec<&'static Source>,
    helper: Helper,
    /// The latest contents of the files, each terminated by a NUL.
    texts: Vec<u8>,
    /// Whether the next scan should record `contents`.
    are_new: bool,
    is_asked: bool,
    /// The error of the last request, if it failed.
    silence: Option<io::Error>,
}

/// Reads the NUL-separated `paths` in the helper process. An unreadable file yields empty contents. Fails if
/// no file can be read, for example after the FUSE server has exited.
pub fn answer(paths: &[u8]) -> io::Result<Answer> {
    let (mut answer, mut buffer, mut failure) = (Answer::default(), Vec::new(), None);
    for path in paths.split(|b| *b == 0) {
        let file = Kept::open(Path::new(OsStr::from_bytes(path)));
        match file.and_then(|file| file.all(&mut buffer)) {
            Ok(text) => answer.text.extend(text.iter().filter(|b| **b != 0)),
            Err(e) => failure = Some(e),
        }
        answer.text.push(0);
    }
    let failure = failure.filter(|_| answer.text.iter().all(|b| *b == 0));
    failure.map_or(Ok(answer), Err)
}

impl Sources {
    /// Creates a reader. `root` is `/` except in tests.
    pub fn new(root: &Path) -> Sources {
        Sources {
            root: root.into(),
            ..Sources::default()
        }
    }

    /// Calls `visit` with the contents of each file. Returns a log message if the FUSE files have just become
    /// unreadable.
    pub fn pass(
        &mut self,
        proc: &mut Proc,
        pass: u64,
        buffer: &mut Vec<u8>,
        mut take: impl FnMut(&Source, &[u8]),
    ) -> Option<String> {
        if pass % LOOK == 1 {
            self.look(proc);
        }
        let served = self.served.get_mut();
        let was_silent = served.silence.is_some();
        served.read(&self.root, if pass == 1 { FIRST_WAIT } else { WAIT });
        if std::mem::take(&mut served.are_new) {
            served.each(&mut take);
        }
        self.kept.retain(|(file, source)| {
            let text = file.all(buffer);
            // The kernel module may have been reloaded. Drop an unreadable file, so that the next discovery
            // reopens it.
            text.map(|text| take(source, text)).is_ok() || pass % LOOK != 0
        });
        let why = served.silence.as_ref().filter(|_| !was_silent)?;
        let names: Vec<&str> = served.sources.iter().map(|(name, _)| *name).collect();
        Some(format!(
            "cannot read /proc/{}: {why}; these metrics are missing for now; check lxcfs or whichever service provides the files",
            names.join(", ")
        ))
    }

    /// Calls `visit` with the current contents of each file. If the FUSE server is slow, the latest cached
    /// contents are used, so that no counter decreases.
    pub fn now(&self, mut take: impl FnMut(&Source, &[u8])) {
        let mut served = self.served.borrow_mut();
        if !served.is_asked && served.silence.is_none() {
            served.read(&self.root, WAIT);
            // These contents will be stale by the next scan.
            served.are_new = false;
        }
        served.each(&mut take);
        let mut buffer = Vec::new();
        for (file, source) in &self.kept {
            if let Ok(text) = file.all(&mut buffer) {
                take(source, text);
            }
        }
    }

    /// Returns the open file `name`, if the kernel itself provides it.
    pub fn kept(&self, name: &str) -> Option<&Kept> {
        let found = self.kept.iter().find(|(_, (known, _))| *known == name);
        found.map(|(file, _)| file)
    }

    /// Opens files that did not exist before. The ZFS and RAID files appear when their kernel modules are
    /// loaded.
    fn look(&mut self, proc: &mut Proc) {
        let places = Served::new(proc.read_all("self/mountinfo").unwrap_or_default());
        let served = &mut self.served.get_mut().sources;
        for source in &SOURCES {
            let mut known = served.iter().chain(self.kept.iter().map(|(_, source)| source));
            if known.any(|(name, _)| *name == source.0) {
                continue;
            }
            if places.has(Path::new("/proc").join(source.0)) {
                served.push(source);
            } else {
                self.kept.extend(proc.keep(source.0).map(|file| (file, source)));
            }
        }
    }
}

impl ServedFiles {
    /// Sends a request unless one is outstanding. Waits for the response only if the previous request
    /// succeeded.
    fn read(&mut self, root: &Path, wait: Duration) {
        self.helper.reap();
        self.hear(Duration::ZERO);
        if self.is_asked || self.sources.is_empty() {
            return;
        }
        let paths = self.sources.iter().map(|(name, _)| root.join("proc").join(name));
        let is_silent = self.silence.is_some();
        self.helper.ask(Question::Served(paths.collect()), is_silent);
        self.is_asked = true;
        self.hear(if is_silent { Duration::ZERO } else { wait });
    }

    fn hear(&mut self, wait: Duration) {
        let Some((_, answer)) = self.helper.answer(Instant::now() + wait) else {
            return;
        };
        (self.is_asked, self.are_new) = (false, answer.is_ok());
        self.silence = answer.map(|answer| self.texts = answer.text).err();
    }

    fn each(&self, take: &mut impl FnMut(&Source, &[u8])) {
        let all = self.sources.iter().zip(self.texts.split(|b| *b == 0));
        for (source, text) in all.filter(|(_, text)| !text.is_empty()) {
            take(source, text);
        }
    }
}
