//! Persists this node's most recent election vote in `election.json`.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use crate::sys::fs::replace;
use crate::verwalter::election::Durable;

/// The file that stores this node's last election vote, and any vote that could not be written to it.
#[derive(Debug)]
pub struct LastVote {
    file: PathBuf,
    /// The vote that could not be saved, with the error message.
    unsaved: Option<(Durable, String)>,
}

impl LastVote {
    /// Creates a handle for `election.json` in the `storage` directory.
    pub fn new(storage: &Path) -> LastVote {
        LastVote {
            file: storage.join("election.json"),
            unsaved: None,
        }
    }

    /// Returns the path of the vote file.
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Loads the last vote. A missing file means that the node has never voted. Error messages include the
    /// path.
    pub fn load(&self) -> Result<Durable, String> {
        let wrong = |e: &dyn std::fmt::Display| format!("{}: {e}", self.file.display());
        match fs::read(&self.file) {
            Ok(text) => serde_json::from_slice(&text).map_err(|e| wrong(&e)),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Durable::default()),
            Err(e) => Err(wrong(&e)),
        }
    }

    /// Writes `vote` durably. On failure, `error` returns the reason afterwards.
    pub fn store(&mut self, durable: Durable) {
        let why = |e| {
            format!(
                "cannot write {}: {e}; this node cannot vote in elections until that is fixed",
                self.file.display()
            )
        };
        self.unsaved = self.write(durable).err().map(|e| (durable, why(e)));
    }

    /// Retries a failed write, because the next vote that would rewrite the file may be months away.
    pub fn retry(&mut self) {
        if let Some((durable, _)) = self.unsaved {
            self.store(durable);
        }
    }

    /// Returns the error that prevented saving the last vote.
    pub fn error(&self) -> Option<&str> {
        self.unsaved.as_ref().map(|(_, why)| why.as_str())
    }

    fn write(&self, durable: Durable) -> io::Result<()> {
        let text = serde_json::to_string(&durable)?;
        replace(&self.file, text.as_bytes(), 0o600).or_else(|e| match e.raw_os_error() {
            Some(libc::ENOSPC | libc::EDQUOT) => self.overwrite(&text).or(Err(e)),
            _ => Err(e),
        })
    }

    /// Overwrites the file in place, which works on a full disk because its block is already allocated.
    ///
    /// The text is smaller than a sector, so the write is atomic.
    fn overwrite(&self, text: &str) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).open(&self.file)?;
        let rest = (file.metadata()?.len() as usize).saturating_sub(text.len());
        file.write_all([text, &" ".repeat(rest)].concat().as_bytes())?;
        file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn a_vote_is_stored_when_the_disk_takes_it_again_and_can_be_written_over() {
        let dir = Temp::new();
        let storage = dir.0.join("storage");
        let mut last = LastVote::new(&storage);
        let durable = Durable {
            epoch: 1000,
            ..Durable::default()
        };
        last.store(durable);
        assert!(last
            .error()
            .unwrap()
            .ends_with("this node cannot vote in elections until that is fixed"));
        fs::create_dir(&storage).unwrap();
        last.retry();
        assert_eq!((last.error(), last.load()), (None, Ok(durable)));
        let shorter = serde_json::to_string(&Durable::default()).unwrap();
        last.overwrite(&shorter).unwrap();
        assert_eq!(last.load(), Ok(Durable::default()));
    }
}
