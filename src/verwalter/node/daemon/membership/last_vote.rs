//! Persists this node's most recent election vote in `election.json`.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use sys::fs::replace;
use verwalter_decisions::election::PersistedElectionVote;

const VOTE_FILE: &str = "election.json";

/// Manages the file that stores this node's last election vote. If a write fails, the vote is kept in memory
/// for a retry.
#[derive(Debug, Clone)]
pub struct ElectionVoteFile {
    file: PathBuf,
    /// The vote that could not be saved, with the error message.
    unsaved: Option<(PersistedElectionVote, String)>,
}

impl ElectionVoteFile {
    /// Creates a handle for `election.json` in the `storage` directory.
    pub fn new(storage: &Path) -> ElectionVoteFile {
        ElectionVoteFile {
            file: storage.join(VOTE_FILE),
            unsaved: None,
        }
    }

    /// Returns the path of the vote file.
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Loads the last vote. A missing file means that the node has never voted. Error messages include the
    /// path.
    pub fn load(&self) -> Result<PersistedElectionVote, String> {
        let file_error = |e: &dyn std::fmt::Display| format!("{}: {e}", self.file.display());
        match fs::read(&self.file) {
            Ok(text) => serde_json::from_slice(&text).map_err(|e| file_error(&e)),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(PersistedElectionVote::default()),
            Err(e) => Err(file_error(&e)),
        }
    }

    /// Writes `vote` to disk durably. If the write fails, the `error` method returns the reason.
    pub fn store(&mut self, vote: PersistedElectionVote) {
        let describe_error = |e| {
            format!(
                "cannot write {}: {e}; this node cannot vote in elections until that is fixed",
                self.file.display()
            )
        };
        self.unsaved = self.write(vote).err().map(|e| (vote, describe_error(e)));
    }

    /// Tries again to save a vote that could not be written to disk. Without this retry, the file would stay
    /// outdated until the next election, which may be months away.
    pub fn retry(&mut self) {
        if let Some((vote, _)) = self.unsaved {
            self.store(vote);
        }
    }

    /// Returns the error that prevented saving the last vote.
    pub fn error(&self) -> Option<&str> {
        self.unsaved.as_ref().map(|(_, message)| message.as_str())
    }

    fn write(&self, vote: PersistedElectionVote) -> io::Result<()> {
        let text = serde_json::to_string(&vote)?;
        replace(&self.file, text.as_bytes(), 0o600).or_else(|e| match e.raw_os_error() {
            Some(libc::ENOSPC | libc::EDQUOT) => self.overwrite(&text).or(Err(e)),
            _ => Err(e),
        })
    }

    /// Overwrites the vote file in place. This works even on a full disk, because the file's block is already
    /// allocated.
    ///
    /// The text is smaller than a disk sector, so the write is atomic.
    fn overwrite(&self, text: &str) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).open(&self.file)?;
        let padding = (file.metadata()?.len() as usize).saturating_sub(text.len());
        file.write_all([text, &" ".repeat(padding)].concat().as_bytes())?;
        file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn failed_write_is_retried_and_vote_can_be_overwritten() {
        let dir = TestTempDir::new();
        let storage = dir.0.join("storage");
        let mut vote_file = ElectionVoteFile::new(&storage);
        let vote = PersistedElectionVote {
            epoch: 1000,
            ..PersistedElectionVote::default()
        };
        vote_file.store(vote);
        assert!(
            vote_file
                .error()
                .unwrap()
                .ends_with("this node cannot vote in elections until that is fixed")
        );
        fs::create_dir(&storage).unwrap();
        vote_file.retry();
        assert_eq!((vote_file.error(), vote_file.load()), (None, Ok(vote)));
        let shorter = serde_json::to_string(&PersistedElectionVote::default()).unwrap();
        vote_file.overwrite(&shorter).unwrap();
        assert_eq!(vote_file.load(), Ok(PersistedElectionVote::default()));
    }
}
