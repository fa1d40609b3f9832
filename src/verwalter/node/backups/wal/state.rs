//! The files through which the follower and the other processes of the data node communicate.
//!
//! They are in memory, so every boot starts a new chain.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_derive::{Deserialize, Serialize};
use sys::fs::replace;
use sys::time::UnixTime;

use super::catalog::{LogBase, LogBatch};
use super::reader::LogChain;
use crate::backups::catalog::VolumeBackup;
use crate::backups::child::ProgressCheck;
use crate::backups::state::{has_elapsed, runtime_dir, runtime_file};
use crate::host::data_directory::io_error;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub enum RuntimeFile<'a> {
    /// The [`FollowerState`].
    State,
    /// The application's current `DataStatus`. The daemon deletes this file to stop the follower.
    Task,
    /// A time up to which a command needs the log in a repository.
    FlushRequest,
    /// The time at which a backup has taken the space of the log on this destination.
    Removal(&'a str),
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowerState {
    pub chain: Option<LogChain>,
    /// The reason why there is no chain.
    pub error: Option<String>,
    pub copies: BTreeMap<String, LogCopy>,
}

/// The log on one destination.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LogCopy {
    pub identity: String,
    /// The destination has the chunks from `first` to before `end` of this chain.
    pub chain: String,
    pub first: u64,
    pub end: u64,
    /// The time of the last stored chunk.
    pub stored_until: UnixTime,
    /// Like `stored_until`, but also advances while the databases are idle.
    pub complete_until: UnixTime,
    /// The end and the snapshot of the last upload of each batch in the spool, by the batch's name.
    pub uploads: BTreeMap<String, (u64, String)>,
    pub uploads_since_prune: u32,
    pub is_full: bool,
    pub error: Option<String>,
    pub prune_error: Option<String>,
}

impl RuntimeFile<'_> {
    fn name(self) -> String {
        match self {
            RuntimeFile::State => "log.json".into(),
            RuntimeFile::Task => "log-task.json".into(),
            RuntimeFile::FlushRequest => "log-flush.json".into(),
            RuntimeFile::Removal(destination) => format!("log-removal-{destination}.json"),
        }
    }

    fn path(self, application: &str) -> PathBuf {
        runtime_dir(application).join(self.name())
    }

    pub fn read<T: DeserializeOwned>(self, application: &str) -> Option<T> {
        serde_json::from_slice(&fs::read(self.path(application)).ok()?).ok()
    }

    pub fn write(self, application: &str, value: &impl serde::Serialize) -> Result<(), String> {
        let path = runtime_file(application, &self.name())?;
        replace(&path, serde_json::json!(value).to_string().as_bytes(), 0o600)
            .map_err(io_error("write", &path))
    }

    /// Returns whether the file has existed.
    pub fn remove(self, application: &str) -> bool {
        fs::remove_file(self.path(application)).is_ok()
    }
}

impl LogCopy {
    pub fn has(&self, batch: &LogBatch) -> bool {
        self.uploads
            .get(&batch.name())
            .is_some_and(|(end, _)| *end == batch.end)
    }

    pub fn add_upload(&mut self, batch: &LogBatch, snapshot: String) {
        if batch.chain != self.chain || batch.first > self.end {
            (self.chain, self.first) = (batch.chain.clone(), batch.first);
        }
        (self.end, self.stored_until, self.complete_until) = (batch.end, batch.time, batch.time);
        (self.is_full, self.error) = (false, None);
        self.uploads.insert(batch.name(), (batch.end, snapshot));
        self.uploads_since_prune += 1;
    }

    /// Records that the repository is empty.
    pub fn forget_uploads(&mut self) {
        (self.chain, self.stored_until) = Default::default();
        self.uploads.clear();
    }
}

impl FollowerState {
    pub fn load(application: &str) -> FollowerState {
        RuntimeFile::State.read(application).unwrap_or_default()
    }

    /// Returns the place in the chain of a snapshot that starts now.
    pub fn next_base(&self, generation: u64) -> Option<LogBase> {
        self.chain
            .as_ref()
            .filter(|chain| chain.generation == generation)
            .map(LogChain::base)
    }

    /// Returns whether the current chain on `destination` continues `backup`, or will after the next upload.
    pub fn continues(&self, backup: &VolumeBackup, destination: &str) -> bool {
        let chain = self.chain.as_ref().map(|chain| &chain.batch.chain);
        let base = backup.log.as_ref().filter(|base| Some(&base.chain) == chain);
        let copy = self
            .copies
            .get(destination)
            .filter(|copy| Some(&copy.chain) == chain);
        base.is_some_and(|base| copy.is_none_or(|copy| copy.first <= base.batch))
    }

    /// Returns whether a gap separates `snapshot` from the current log on some destination.
    pub fn needs_base_after(&self, snapshot: &VolumeBackup) -> bool {
        self.next_base(snapshot.generation).is_some()
            && self.copies.keys().any(|name| !self.continues(snapshot, name))
    }
}

/// Lets the follower store its log up to `time`, if this node has one. The listing shows whether that has worked.
pub fn flush(application: &str, time: UnixTime, check: ProgressCheck) -> Result<(), String> {
    let started_at = UnixTime::now();
    let is_pending = || {
        let state = FollowerState::load(application);
        let mut copies = state.copies.values();
        state.chain.is_some()
            && copies.clone().any(|copy| !copy.is_full)
            && !copies.any(|copy| copy.stored_until >= time)
    };
    let mut requested_at = UnixTime::ZERO;
    while is_pending() && !has_elapsed(started_at, FLUSH_TIMEOUT, UnixTime::now()) {
        // The request of another command can replace this one.
        if has_elapsed(requested_at, FLUSH_TIMEOUT / 3, UnixTime::now()) {
            RuntimeFile::FlushRequest.write(application, &time)?;
            requested_at = UnixTime::now();
        }
        check()?;
        std::thread::sleep(FLUSH_POLL_INTERVAL);
    }
    Ok(())
}
