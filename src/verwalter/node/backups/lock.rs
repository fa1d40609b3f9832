//! Serializes the backups of one application, and lets routine work yield to a requested backup.

use std::fs::File;
use std::path::PathBuf;

use sys::fs::{lock, lock_waiting, FileLock};

use super::state::runtime_file;
use crate::host::data_directory::io_error;

pub struct BackupLock {
    held: FileLock,
    /// Each waiting process holds a shared lock on this file.
    waiters: PathBuf,
}

impl BackupLock {
    /// Waits for the lock, and asks its holder to stop any work that can be repeated later.
    pub fn acquire(application: &str) -> Result<BackupLock, String> {
        let [path, waiters] = paths(application)?;
        let _waiting = lock(&waiters, false, true);
        let held = lock_waiting(&path, || {
            common::report!("waiting for the previous backup of {application}")
        });
        Ok(BackupLock {
            held: held.map_err(io_error("lock", &path))?,
            waiters,
        })
    }

    pub fn try_acquire(application: &str) -> Result<Option<BackupLock>, String> {
        let [path, waiters] = paths(application)?;
        Ok(lock(&path, true, false)
            .map_err(io_error("lock", &path))?
            .map(|held| BackupLock { held, waiters }))
    }

    pub fn check_waiters(&self) -> Result<(), String> {
        match lock(&self.waiters, true, false) {
            Ok(None) => Err("another backup is waiting".into()),
            _ => Ok(()),
        }
    }

    /// Returns a standard input that keeps the lock. If this process is killed, the next one must not change the
    /// snapshot while an orphaned restic still reads it.
    pub fn share(&self) -> Result<File, String> {
        self.held
            .file()
            .try_clone()
            .map_err(|e| format!("cannot duplicate the backup lock: {e}"))
    }
}

fn paths(application: &str) -> Result<[PathBuf; 2], String> {
    Ok([
        runtime_file(application, "backup.lock")?,
        runtime_file(application, "waiters.lock")?,
    ])
}
