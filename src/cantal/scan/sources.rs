//! The files of `/proc` that tell of the whole machine.
//!
//! Those of the kernel stay open. In a container a program may have put its own in their place, as lxcfs does, and that can hang: a
//! helper reads those, all with one question. It is not the one that reads sensors, which would make them wait.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::helper::{Answer, Helper, Question};
use super::machine::{Source, SOURCES};
use crate::sys::proc::{Kept, Proc, Served};

/// Passes between two looks for files that were not there.
pub const LOOK: u64 = 30;
/// So long the helper is waited for: what comes later is for the next pass. In the first it has to start, too.
const WAIT: Duration = Duration::from_millis(300);
const FIRST_WAIT: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug, Default)]
pub struct Sources {
    root: PathBuf,
    kept: Vec<(Kept, &'static Source)>,
    /// A scrape reads them, too, and changes nothing else.
    served: RefCell<ServedFiles>,
}

/// Files that a program serves.
#[derive(Debug, Default)]
struct ServedFiles {
    sources: Vec<&'static Source>,
    helper: Helper,
    /// The newest texts, each with a NUL behind it.
    texts: Vec<u8>,
    /// They are for the next record.
    are_new: bool,
    is_asked: bool,
    /// Why the last question had no answer.
    silence: Option<io::Error>,
}

/// The helper's side. A file that cannot be read is empty. Errors: none can, as after the end of their program.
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
    /// `root` is `/`, but for tests.
    pub fn new(root: &Path) -> Sources {
        Sources {
            root: root.into(),
            ..Sources::default()
        }
    }

    /// Gives the text of each to `take`. Returns a line for the log, if some have just fallen silent.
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
            // Its module may have gone, and come again: it is opened anew in the next pass that looks.
            text.map(|text| take(source, text)).is_ok() || pass % LOOK != 0
        });
        let why = served.silence.as_ref().filter(|_| !was_silent)?;
        let names: Vec<&str> = served.sources.iter().map(|(name, _)| *name).collect();
        Some(format!(
            "cannot read /proc/{}: {why}; these metrics are missing for now; check lxcfs or whichever service provides the files",
            names.join(", ")
        ))
    }

    /// Gives their texts of this moment to `take`; of a program that is slow the newest that there are, so that no count falls.
    pub fn now(&self, mut take: impl FnMut(&Source, &[u8])) {
        let mut served = self.served.borrow_mut();
        if !served.is_asked && served.silence.is_none() {
            served.read(&self.root, WAIT);
            // By the next pass they are old.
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

    /// One of the kernel's own files.
    pub fn kept(&self, name: &str) -> Option<&Kept> {
        let found = self.kept.iter().find(|(_, (known, _))| *known == name);
        found.map(|(file, _)| file)
    }

    /// Finds those that were not there: the files of ZFS and of arrays come with their modules.
    fn look(&mut self, proc: &mut Proc) {
        let places = Served::new(proc.read_all("self/mountinfo").unwrap_or_default());
        let served = &mut self.served.get_mut().sources;
        for source in &SOURCES {
            let mut known = served.iter().chain(self.kept.iter().map(|(_, source)| source));
            if known.any(|(name, _)| *name == source.0) {
                continue;
            }
            match places.has(Path::new("/proc").join(source.0)) {
                true => served.push(source),
                false => self.kept.extend(proc.keep(source.0).map(|file| (file, source))),
            }
        }
    }
}

impl ServedFiles {
    /// Asks, unless a question is on its way. Only a program that answered the last time is waited for.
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
