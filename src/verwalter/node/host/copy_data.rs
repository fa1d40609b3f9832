//! Erases the data directory of a copy. A marker in the work directory proves that the data came from a refill, so an
//! edited sandbox or a reused name can never make an application's own volumes disposable.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use sys::fs::replace;
use sys::host_program;
use sys::time::UnixTime;
use verwalter_model::ssh::rehearsal::CopiedBackup;

use super::data_directory::{self, DataDirectory, io_error, set_generation};

/// Has the [`CopiedBackup`] as JSON, or `null`.
const MARKER_FILE: &str = "copy.json";

impl DataDirectory {
    fn copy_marker(&self) -> PathBuf {
        self.work_dir.join(MARKER_FILE)
    }

    pub fn has_copied_data(&self) -> bool {
        self.copy_marker().exists()
    }

    pub fn copied_backup(&self) -> Option<CopiedBackup> {
        serde_json::from_slice(&fs::read(self.copy_marker()).ok()?).ok()?
    }

    /// Marks the directory as that of a copy. Fails if an earlier application with this name has left data.
    pub fn record_copied_backup(&self, backup: Option<&CopiedBackup>) -> Result<(), String> {
        let mut entries = fs::read_dir(&self.work_dir).into_iter().flatten().flatten();
        let has_data =
            !data_directory::volumes(&self.path).is_empty() || entries.any(|entry| entry.path().is_dir());
        if has_data && !self.has_copied_data() {
            return Err(format!(
                "{} or {} has the data of an earlier application, which a copy would erase; delete both on the node, or \
                 give the copy another name",
                self.path.display(),
                self.work_dir.display()
            ));
        }
        self.create_work_dir()?;
        let (path, json) = (self.copy_marker(), serde_json::json!(backup).to_string());
        replace(&path, json.as_bytes(), 0o600).map_err(io_error("write", &path))
    }

    /// Replaces the volumes of a copy with nothing in one step. They become an expired version.
    pub fn discard_copied_volumes(&self) -> Result<(), String> {
        if !self.has_copied_data() || data_directory::volumes(&self.path).is_empty() {
            return Ok(());
        }
        let generation = data_directory::generation(&self.path);
        self.rename(&self.path, &self.expired_version())?;
        self.create()?;
        set_generation(&self.path, generation)
    }

    /// Starts a process that deletes both directories of a removed copy. Their names are free when this returns.
    pub fn start_removing_copy(&self) -> Result<Option<Child>, String> {
        if !self.has_copied_data() {
            return Ok(None);
        }
        if self.path.exists() {
            self.rename(&self.path, &self.expired_version())?;
        }
        // No application's name has a plus sign.
        let removed = self.path.with_file_name(format!(
            ".{}+removed-{}",
            self.application,
            UnixTime::now().as_millis()
        ));
        fs::rename(&self.work_dir, &removed).map_err(io_error("rename", &self.work_dir))?;
        let child = host_program::command("rm")
            .arg("-rf")
            .arg(&removed)
            .stdin(Stdio::null())
            .spawn();
        child.map(Some).map_err(io_error("remove", &removed))
    }
}
