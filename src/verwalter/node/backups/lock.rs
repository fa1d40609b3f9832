//! The locks of an application's snapshot directory and of its destinations.
//!
//! A process that waits for a lock announces that, and the holder then stops any work that can be repeated later.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use sys::fs::{FileLock, lock};

use super::child::ProgressCheck;
use super::state::runtime_file;
use crate::host::data_directory::io_error;
use crate::progress::begin_phase;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// An upload or a check yields within this time, which is not worth a message.
const QUIET_POLLS: u32 = 40;

pub struct BackupLock {
    application: String,
    path: PathBuf,
    /// Each waiting process holds a shared lock on this file.
    waiters: PathBuf,
    held: Option<FileLock>,
}

impl BackupLock {
    /// The lock of the snapshot directory, not yet held. Uploads share it.
    pub(super) fn of_snapshot(application: &str) -> Result<BackupLock, String> {
        BackupLock::new(application, "backup.lock", "waiters.lock")
    }

    /// The lock of the application's repository at `destination`, not yet held.
    pub(super) fn of_destination(application: &str, destination: &str) -> Result<BackupLock, String> {
        let [name, waiters] = ["lock", "waiters"].map(|kind| format!("destination-{destination}.{kind}"));
        BackupLock::new(application, &name, &waiters)
    }

    fn new(application: &str, name: &str, waiters: &str) -> Result<BackupLock, String> {
        Ok(BackupLock {
            application: application.into(),
            path: runtime_file(application, name)?,
            waiters: runtime_file(application, waiters)?,
            held: None,
        })
    }

    /// Waits for the exclusive use of the snapshot directory.
    pub fn acquire(application: &str) -> Result<BackupLock, String> {
        let mut lock = BackupLock::of_snapshot(application)?;
        lock.wait(&mut || Ok(()))?;
        Ok(lock)
    }

    /// Waits until no snapshot is being taken or is due. The caller must yield when [`Self::has_waiters`].
    pub fn acquire_shared(application: &str, check: ProgressCheck) -> Result<BackupLock, String> {
        let mut lock = BackupLock::of_snapshot(application)?;
        while lock.has_waiters() || !lock.try_lock(false)? {
            check()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(lock)
    }

    /// Waits until no other process works on the repository at `destination`.
    pub fn acquire_destination(application: &str, destination: &str) -> Result<BackupLock, String> {
        let mut lock = BackupLock::of_destination(application, destination)?;
        lock.wait(&mut || Ok(()))?;
        Ok(lock)
    }

    /// Returns whether this process now holds the lock.
    pub(super) fn try_lock(&mut self, is_exclusive: bool) -> Result<bool, String> {
        self.release();
        self.held = lock(&self.path, is_exclusive, false).map_err(io_error("lock", &self.path))?;
        Ok(self.held.is_some())
    }

    pub(super) fn wait(&mut self, check: ProgressCheck) -> Result<(), String> {
        let (_waiting, mut polls) = (lock(&self.waiters, false, true), 0);
        while !self.try_lock(true)? {
            check()?;
            polls += 1;
            if polls == QUIET_POLLS {
                begin_phase(format!("waiting for the previous backup of {}", self.application));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    pub(super) fn release(&mut self) {
        self.held = None;
    }

    pub fn has_waiters(&self) -> bool {
        // Without this turn, the test of another upload would look like a waiter.
        let _turn = lock(&self.waiters.with_extension("test"), true, true);
        matches!(lock(&self.waiters, true, false), Ok(None))
    }

    /// Returns a standard input that keeps the lock. If this process is killed, the next one must not change the
    /// snapshot while an orphaned restic still reads it.
    pub fn share(&self) -> Result<File, String> {
        let held = self.held.as_ref().ok_or("the backup lock is not held")?;
        held.file()
            .try_clone()
            .map_err(|e| format!("cannot duplicate the backup lock: {e}"))
    }
}
