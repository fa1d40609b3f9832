//! The numbers of statvfs(3), and those of disks that may never answer, which the helper asks for.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;

use super::helper::{longer_pause, Answer, Helper, Question};

/// Bytes in all, free, and free for users; inodes in all, and free.
pub type Space = [u64; 5];

/// `None`: the file system refuses.
// They are other types on machines of 32 bits.
#[allow(clippy::unnecessary_cast)]
pub fn of(place: &Path) -> Option<Space> {
    let about = statvfs(place).ok()?;
    let bytes = |blocks| (blocks as u64).saturating_mul(about.fragment_size() as u64);
    let [size, free, available] = [about.blocks(), about.blocks_free(), about.blocks_available()].map(bytes);
    Some([
        size,
        free,
        available,
        about.files() as u64,
        about.files_free() as u64,
    ])
}

/// The helper's side; no text where the file system refuses.
pub fn answer(place: &[u8]) -> Answer {
    let numbers = of(Path::new(OsStr::from_bytes(place))).into_iter().flatten();
    Answer {
        text: numbers.flat_map(u64::to_ne_bytes).collect(),
        files: Vec::new(),
    }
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
    /// What [`of`] has said since the last pass; `None`: nothing yet.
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
        asked.space = answer.as_ref().ok().and_then(|answer| {
            let number = |bytes: &[u8]| bytes.try_into().map_or(0, u64::from_ne_bytes);
            Space::try_from(answer.text.chunks(8).map(number).collect::<Vec<_>>()).ok()
        });
        asked.has_failed = asked.space.is_none();
        asked.pause = answer.as_ref().map_or(longer_pause(asked.pause), |_| 0);
        asked.next = pass + asked.pause;
        answer.err().map(|e| format!("The disk at {place:?}: {e}"))
    }
}
