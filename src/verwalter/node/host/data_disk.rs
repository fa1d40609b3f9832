//! Keeps the services from starting on an outdated copy of the volumes, such as the one below a disk's mount point.
//!
//! Both records are in lithos' processes directory, so that they remain when the data disk is missing.
//!
//! The checkpoint also advances when the data directory gets another device or inode. The original of a copy is
//! therefore outdated a few seconds after the copy is first used.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use common::lithos_config::master::LithosDirectories;
use sys::fs::replace;
use sys::time::UnixTime;
use verwalter_model::application::data::ActiveData;

use super::data_directory::{CHECKPOINT_FILE, DataDirectory, io_error, volumes};

/// Distinguishes a directory from its copies.
#[derive(Clone, Copy, PartialEq)]
pub struct DirectoryLocation {
    device: u64,
    inode: u64,
}

impl DataDirectory {
    fn record_file(&self, kind: &str) -> PathBuf {
        let dir = LithosDirectories::of_this_host().processes;
        dir.join(format!(".{}.{kind}", self.application))
    }

    pub fn location(&self) -> Option<DirectoryLocation> {
        fs::metadata(&self.path).ok().map(|metadata| DirectoryLocation {
            device: metadata.dev(),
            inode: metadata.ino(),
        })
    }

    /// Passes the leader's checkpoint to lithos, which starts the services after a boot without waiting for verwalter.
    pub fn set_required_checkpoint(&self, checkpoint: Option<UnixTime>) -> Result<(), String> {
        let path = self.record_file("required-checkpoint");
        let Some(checkpoint) = checkpoint else {
            return match fs::remove_file(&path) {
                Err(e) if e.kind() != ErrorKind::NotFound => Err(io_error("remove", &path)(e)),
                _ => Ok(()),
            };
        };
        let text = format!(
            "{} {}\n",
            checkpoint.as_millis(),
            self.path.join(CHECKPOINT_FILE).display()
        );
        if fs::read_to_string(&path).is_ok_and(|old| old == text) {
            return Ok(());
        }
        replace(&path, text.as_bytes(), 0o644).map_err(io_error("write", &path))
    }

    /// Advances the checkpoint if the volumes were copied to another disk, or replaced. Their earlier copies would
    /// otherwise count as current until the next snapshot.
    pub fn outdate_other_copies(&self, data: &ActiveData) -> Result<(), String> {
        let is_current = self.checkpoint() >= data.checkpoint
            && self.verify(&self.path, data.generation, &data.volumes).is_ok();
        let Some(location) = self.location().filter(|_| is_current) else {
            return Ok(());
        };
        let path = self.record_file("data-location");
        let text = format!("{} {}\n", location.device, location.inode);
        let old = fs::read_to_string(&path).unwrap_or_default();
        if old == text {
            return Ok(());
        }
        if !old.is_empty() && !volumes(&self.path).is_empty() {
            self.advance_checkpoint(UnixTime::now())?;
        }
        replace(&path, text.as_bytes(), 0o644).map_err(io_error("write", &path))
    }
}
