//! Queries the usage of file systems that may hang, by way of the helper process.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::helper::{longer_pause, Answer, Helper, Question};
use crate::sys::fs::{space, Space};

/// Handles a usage request in the helper process. The response is JSON, or `null` if the file system returns
/// an error.
pub fn answer(place: &[u8]) -> io::Result<Answer> {
    Ok(Answer {
        text: serde_json::to_vec(&space(Path::new(OsStr::from_bytes(place))).ok())?,
        files: Vec::new(),
    })
}

/// The polling state of all file systems that may hang, by mount point.
#[derive(Debug, Default)]
pub struct Remote(BTreeMap<PathBuf, Asked>);

#[derive(Debug, Default)]
struct Asked {
    /// The usage received since the last scan.
    space: Option<Space>,
    has_failed: bool,
    /// The scan in which the next request is due, or `u64::MAX` while a request is outstanding.
    next: u64,
    pause: u64,
}

impl Remote {
    /// Takes the usage received since the last scan. Returns `None` if there is no response yet, and
    /// `Some(None)` if the last request failed.
    pub fn take(&mut self, place: &Path) -> Option<Option<Space>> {
        let asked = self.0.get_mut(place)?;
        let space = asked.space.take();
        (space.is_some() || asked.has_failed).then_some(space)
    }

    /// Replaces the set of mount points. Mount points that remain keep their state.
    pub fn set<'a>(&mut self, places: impl Iterator<Item = &'a Path>) {
        let mut before = std::mem::take(&mut self.0);
        let keep = |place: &Path| (place.into(), before.remove(place).unwrap_or_default());
        self.0 = places.map(keep).collect();
    }

    /// Sends a request to the helper process for each file system that is due.
    pub fn ask(&mut self, helper: &mut Helper, pass: u64) {
        for (place, asked) in self.0.iter_mut().filter(|(_, asked)| asked.next <= pass) {
            asked.next = u64::MAX;
            helper.ask(Question::Disk(place.clone()), asked.pause > 0);
        }
    }

    /// Handles a response from the helper process. Returns a log message if the request failed.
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
