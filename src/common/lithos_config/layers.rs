//! The layers in `scratch-dir` that hold the files of the daemons with `keep-files`.
//!
//! A layer is the directory `lithos-layers/SANDBOX/PROCESS/DIGEST.INDEX`. Its subdirectory `mounts` has one directory
//! for each overlay of the container, with the entries `upper`, `work` and `mount.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use sys::fs::{FileKind, FileStatMetadata, walk};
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
    /// The modification times of the image's regular files, by their path below `path`. The key of a single file is
    /// empty. Only a mount that shows the files in another place has them, as a copy of project files does.
    #[serde(default)]
    pub file_times: BTreeMap<String, (i64, u32)>,
}

impl LayerMount {
    pub fn new(image: &ConfinedRootDir, point: &Path, path: &Path) -> io::Result<LayerMount> {
        let mut file_times = BTreeMap::new();
        let stat = image.stat(path)?;
        file_times.extend(file_time(&stat).map(|time| (String::new(), time)));
        if stat.kind() == FileKind::Dir && point != path {
            walk(&image.subroot(path)?, &mut |entry| {
                file_times.extend(entry.path.to_str().map(String::from).zip(file_time(&entry.stat)));
                Ok(())
            })?;
        }
        Ok(LayerMount {
            point: point.into(),
            path: image.resolve_symlinks(path)?,
            file_times,
        })
    }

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

    /// Returns the container's paths of the files that it has written to. A new owner or mode also copies a file into
    /// `upper`, but keeps its time.
    fn changed_files(&self, upper: &ConfinedRootDir) -> Vec<String> {
        if upper.lstat(&self.path).is_err() {
            return Vec::new();
        }
        let join = |base: &Path, file: &str| PathBuf::from_iter(base.iter().chain(Path::new(file)));
        let changed = self.file_times.iter().filter(|(file, original)| {
            let time = upper
                .lstat(join(&self.path, file))
                .ok()
                .and_then(|stat| file_time(&stat));
            time.is_some_and(|time| time != **original)
        });
        changed
            .map(|(file, _)| join(&self.point, file).display().to_string())
            .collect()
    }
}

fn file_time(stat: &FileStatMetadata) -> Option<(i64, u32)> {
    (stat.kind() == FileKind::File).then_some((stat.mtime.sec, stat.mtime.nsec))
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

/// Returns each process of `sandbox` that has a layer, with the paths of the mounted files that it has changed.
pub fn changed_files(scratch_dir: &Path, sandbox: &str) -> io::Result<BTreeMap<String, BTreeSet<String>>> {
    let mut by_process = BTreeMap::<String, BTreeSet<String>>::new();
    for process in subdirectories(&scratch_dir.join(LAYERS_DIR).join(sandbox))? {
        let name = process.file_name().unwrap_or_default().to_string_lossy();
        for layer in subdirectories(&process)? {
            let mounts = LayerMount::read_all(&layer)?;
            let changed = mounts
                .iter()
                .flat_map(|(mount, upper)| mount.changed_files(upper));
            by_process.entry(name.to_string()).or_default().extend(changed);
        }
    }
    Ok(by_process)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::{Duration, UNIX_EPOCH};

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn only_the_written_files_of_the_image_count_as_changed() {
        let tree = |files: &[(&str, u64)]| {
            let dir = TestTempDir::new();
            fs::create_dir_all(dir.0.join("copy/conf")).unwrap();
            for (name, secs) in files {
                let file = File::create(dir.0.join("copy/conf").join(name)).unwrap();
                file.set_modified(UNIX_EPOCH + Duration::from_secs(*secs))
                    .unwrap();
            }
            (ConfinedRootDir::open(&dir.0).unwrap(), dir)
        };
        let (image, _image_dir) = tree(&[("written", 1), ("chowned", 1), ("untouched", 1)]);
        let (upper, _upper_dir) = tree(&[("written", 2), ("chowned", 1), ("new", 2)]);
        let changed = |point: &str, path: &str| {
            let mount = LayerMount::new(&image, point.as_ref(), path.as_ref()).unwrap();
            mount.changed_files(&upper)
        };
        assert_eq!(changed("/app", "/copy"), ["/app/conf/written"]);
        assert_eq!(changed("/settings", "/copy/conf/written"), ["/settings"]);
        assert!(changed("/", "/").is_empty());
    }
}
