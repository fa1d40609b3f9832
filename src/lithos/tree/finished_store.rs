//! Stores the finished one-shot instances in `PROCESSES_DIR/.finished.json`, which survives a reboot.

use std::path::{Path, PathBuf};
use std::{fs, io};

use sys::fs::replace;

use super::lifecycle::FinishedInstances;

#[derive(Debug)]
pub struct FinishedInstanceStore {
    path: PathBuf,
    stored: FinishedInstances,
    is_write_error_reported: bool,
}

impl FinishedInstanceStore {
    pub fn new(processes_dir: &Path) -> FinishedInstanceStore {
        FinishedInstanceStore {
            path: processes_dir.join(".finished.json"),
            stored: FinishedInstances::new(),
            is_write_error_reported: false,
        }
    }

    pub fn load(&mut self) -> Result<FinishedInstances, String> {
        let finished = match fs::read(&self.path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(FinishedInstances::new()),
            text => text.and_then(|text| Ok(serde_json::from_slice(&text)?)),
        };
        self.stored = finished.map_err(|e| {
            format!(
                "cannot read {}: {e}; finished one-shot services may run again",
                self.path.display()
            )
        })?;
        Ok(self.stored.clone())
    }

    /// Writes `finished` if it has changed. Every call retries a failed write, but only the first failure returns an error.
    pub fn save(&mut self, finished: FinishedInstances) -> Result<(), String> {
        if finished == self.stored {
            return Ok(());
        }
        // The configurations contain variables, which may be passwords.
        let write = || replace(&self.path, &serde_json::to_vec(&finished)?, 0o600);
        match write() {
            Ok(()) => (self.stored, self.is_write_error_reported) = (finished, false),
            Err(_) if self.is_write_error_reported => {}
            Err(e) => {
                self.is_write_error_reported = true;
                return Err(format!(
                    "cannot record the finished services in {}: {e}; check free space and permissions in processes-dir",
                    self.path.display()
                ));
            }
        }
        Ok(())
    }
}
