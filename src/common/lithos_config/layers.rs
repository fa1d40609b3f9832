//! The layers in `scratch-dir` that hold the files of the daemons with `keep-files`.
//!
//! A layer is the directory `lithos-layers/SANDBOX/PROCESS/DIGEST.INDEX`. Its subdirectory `mounts` has one directory
//! for each overlay of the container, with the entries `upper`, `work` and `mount.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use sys::fs::{FileKind, FileStatMetadata};
use sys::path::ConfinedRootDir;

pub const LAYERS_DIR: &str = "lithos-layers";
pub const MOUNTS_DIR: &str = "mounts";
pub const UPPER_DIR: &str = "upper";
/// The file with the [`LayerMount`]. An overlay's directory is incomplete without it.
pub const MOUNT_FILE: &str = "mount.json";

/// An overlay of the whole image, of which the container sees `path` at `point`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerMount {
    pub point: PathBuf,
    pub path: PathBuf,
    /// The modification time of `path` in the image, if it is a regular file.
    pub file_time: Option<(i64, u32)>,
}

impl LayerMount {
    /// Returns the overlays of `layer`, each with its upper directory.
    pub fn read_all(layer: &Path) -> io::Result<Vec<(LayerMount, ConfinedRootDir)>> {
        let mut mounts = Vec::new();
        for dir in subdirectories(&layer.join(MOUNTS_DIR))? {
            match std::fs::read(dir.join(MOUNT_FILE)) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                text => mounts.push((
                    serde_json::from_slice(&text?)?,
                    ConfinedRootDir::open(dir.join(UPPER_DIR))?,
                )),
            }
        }
        Ok(mounts)
    }

    pub fn file_time(stat: &FileStatMetadata) -> Option<(i64, u32)> {
        (stat.kind() == FileKind::File).then_some((stat.mtime.sec, stat.mtime.nsec))
    }

    /// Returns whether the mount is a single file to which the container has written. A new owner or mode also copies
    /// the file into `upper`, but keeps its time.
    pub fn is_changed_file(&self, upper: &ConfinedRootDir) -> bool {
        let is_changed = |stat| LayerMount::file_time(&stat) != self.file_time;
        self.file_time.is_some() && upper.lstat(&self.path).is_ok_and(is_changed)
    }
}

/// Returns the sorted paths of the directories in `dir`, which may be missing.
pub fn subdirectories(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match dir.read_dir() {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}

/// Returns each process of `sandbox` that has a layer, with the mount points of the single files that it has changed.
pub fn changed_files(scratch_dir: &Path, sandbox: &str) -> io::Result<BTreeMap<String, BTreeSet<String>>> {
    let mut by_process = BTreeMap::<String, BTreeSet<String>>::new();
    for process in subdirectories(&scratch_dir.join(LAYERS_DIR).join(sandbox))? {
        let name = process.file_name().unwrap_or_default().to_string_lossy();
        for layer in subdirectories(&process)? {
            let mounts = LayerMount::read_all(&layer)?;
            let changed = mounts
                .iter()
                .filter(|(mount, upper)| mount.is_changed_file(upper));
            let points = changed.map(|(mount, _)| mount.point.display().to_string());
            by_process.entry(name.to_string()).or_default().extend(points);
        }
    }
    Ok(by_process)
}
