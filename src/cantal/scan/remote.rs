//! How full the disks are that may never answer: the helper asks them.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::helper::{longer_pause, Answer, Helper, Question};
use crate::sys::fs::{space, Space};

/// The helper's side; `null` where the file system refuses.
pub fn answer(place: &[u8]) -> io::Result<Answer> {
    Ok(Answer {
        text: serde_json::to_vec(&space(Path::new(OsStr::from_bytes(place))).ok())?,
        files: Vec::new(),
    })
}

/// Disks that may never answer, by their places.
#[derive(Debug, Default)]
pub struct Remote(BTreeMap<PathBuf, Asked>);

#[derive(Debug, Default)]
struct Asked {
    /// What has come since the last pass.
    space: Option<Space>,
    has_failed: bool,
    /// The pass in which it is asked again; never while a question is on its way.
    next: u64,
    pause: u64,
}

impl Remote {
    /// What [`space`] has said since the last pass; `None`: nothing yet.
    pub fn take(&mut self, place: &Path) -> Option<Option<Space>> {
        let asked = self.0.get_mut(place)?;
        let space = asked.space.take();
        (space.is_some() || asked.has_failed).then_some(space)
    }

    /// The disks that there are now.
    pub fn set<'a>(&mut self, places: impl Iterator<Item = &'a Path>) {
        let mut before = std::mem::take(&mut self.0);
        let keep = |place: &Path| (place.into(), before.remove(place).unwrap_or_default());
        self.0 = places.map(keep).collect();
    }

    /// Asks for those whose time has come.
    pub fn ask(&mut self, helper: &mut Helper, pass: u64) {
        for (place, asked) in self.0.iter_mut().filter(|(_, asked)| asked.next <= pass) {
            asked.next = u64::MAX;
            helper.ask(Question::Disk(place.clone()), asked.pause > 0);
        }
    }

    /// Takes an answer; returns a line for the log if there is none.
    pub fn hear(&mut self, place: &Path, answer: io::Result<Answer>, pass: u64) -> Option<String> {
        let asked = self.0.get_mut(place)?;
        let told = |answer: &Answer| serde_json::from_slice(&answer.text).ok();
        asked.space = answer.as_ref().ok().and_then(told);
        asked.has_failed = asked.space.is_none();
        asked.pause = answer.as_ref().map_or(longer_pause(asked.pause), |_| 0);
        asked.next = pass + asked.pause;
        answer
            .err()
            .map(|e| format!("cannot read the disk usage of {place:?}: {e}"))
    }
}
