//! The layers in `scratch-dir` that hold the files of the daemons with `keep-files`.
//!
//! A layer is the directory `lithos-layers/SANDBOX/PROCESS/DIGEST.INDEX`. Its subdirectory `mounts` has one directory
//! for each overlay of the container, with the entries `upper`, `work` and `mount.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use sys::fs::{FileKind, FileStatMetadata, FileTimestamp, walk};
use sys::path::ConfinedRootDir;

use super::set_aside::FileProtection;

pub const LAYERS_DIR: &str = "lithos-layers";
pub const MOUNTS_DIR: &str = "mounts";
pub const UPPER_DIR: &str = "upper";
/// The file with the [`LayerMount`]. An overlay's directory is incomplete without it.
pub const MOUNT_FILE: &str = "mount.json";
/// The file of a layer that lists the container's mount points, for which the layer may have empty files.
pub const MOUNT_POINTS_FILE: &str = "mount-points.json";
/// Limit the size of [`written_files`] for one process.
const MAX_LISTED_FILES: usize = 2000;
const MAX_LISTED_FILES_PER_DIR: usize = 20;
const MAX_LISTED_DEPTH: usize = 16;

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

    /// Returns the container's path of `file`, which is relative to the mount point.
    pub fn container_path(&self, file: &Path) -> PathBuf {
        self.point.iter().chain(file).collect()
    }

    pub fn upper_path(&self, file: &Path) -> PathBuf {
        self.path.iter().chain(file).collect()
    }
}

/// The changes of a container to one [`LayerMount`]. The container may be running.
pub struct LayerOverlay {
    pub mount: LayerMount,
    pub upper: ConfinedRootDir,
    created_at: FileTimestamp,
    /// `None` if the layer has no record of them.
    mount_points: Option<BTreeSet<PathBuf>>,
}

impl LayerOverlay {
    pub fn read_all(layer: &Path) -> io::Result<Vec<LayerOverlay>> {
        let mount_points = read_json(&layer.join(MOUNT_POINTS_FILE))?;
        let mut overlays = Vec::new();
        for dir in subdirectories(&layer.join(MOUNTS_DIR))? {
            if let Some(mount) = read_json(&dir.join(MOUNT_FILE))? {
                overlays.push(LayerOverlay {
                    mount,
                    upper: ConfinedRootDir::open(dir.join(UPPER_DIR))?,
                    created_at: ConfinedRootDir::open(&dir)?.stat(MOUNT_FILE)?.mtime,
                    mount_points: mount_points.clone(),
                });
            }
        }
        Ok(overlays)
    }

    /// Returns whether the container has created or changed the file or symlink `file` of `upper`, which is relative to
    /// the mount point. A new owner or mode also copies an entry into `upper`, but keeps its time.
    pub fn is_written(&self, file: &Path, stat: &FileStatMetadata) -> bool {
        let mount = &self.mount;
        let may_be_mount_point = || {
            let points = self.mount_points.as_ref();
            points.is_none_or(|points| points.contains(&mount.container_path(file)))
        };
        match (stat.kind(), mount.file_times.get(&*file.to_string_lossy())) {
            (FileKind::File, Some(original)) => file_time(stat) != Some(*original),
            (FileKind::File, None) if stat.size == 0 && may_be_mount_point() => false,
            (FileKind::File, None) if mount.point != mount.path => true,
            (FileKind::File | FileKind::Symlink, _) => stat.mtime >= self.created_at,
            _ => false,
        }
    }

    /// Returns the written files, relative to the mount point. Visits only the entries for which `is_selected` is true.
    pub fn written_files(&self, is_selected: impl Fn(&Path) -> bool) -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        let mut pending = vec![PathBuf::new()];
        while let Some(file) = pending.pop() {
            if !is_selected(&file) {
                continue;
            }
            let path = self.mount.upper_path(&file);
            let visited = self.upper.lstat(&path).and_then(|stat| {
                if stat.kind() == FileKind::Dir {
                    pending.extend(
                        self.upper
                            .read_dir(&path)?
                            .iter()
                            .map(|entry| file.join(&entry.name)),
                    );
                } else if self.is_written(&file, &stat) {
                    files.push(file);
                }
                Ok(())
            });
            match visited {
                Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
                result => result?,
            }
        }
        Ok(files)
    }

    pub fn protected_files(&self, protection: &FileProtection) -> io::Result<Vec<PathBuf>> {
        let mut files = self.written_files(|file| protection.reaches(&self.mount.container_path(file)))?;
        files.retain(|file| protection.covers(&self.mount.container_path(file)));
        Ok(files)
    }

    /// Returns the written files that the image has too. Other directories are not read.
    fn changed_files(&self) -> io::Result<Vec<PathBuf>> {
        let originals = self.mount.file_times.keys();
        let paths = BTreeSet::from_iter(originals.flat_map(|file| Path::new(file).ancestors()));
        self.written_files(|file| paths.contains(file))
    }
}

/// Returns `None` if the file is missing.
pub(super) fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match std::fs::read(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Ok(Some(serde_json::from_slice(&text?)?)),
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

/// The container's paths of some files, by process.
pub type FilesByProcess = BTreeMap<String, BTreeSet<String>>;

/// Returns each process of `sandbox` that has a layer, with the files that `list` returns for its overlays.
fn list_files(
    scratch_dir: &Path,
    sandbox: &str,
    list: impl Fn(&LayerOverlay, Option<&FileProtection>) -> io::Result<Vec<PathBuf>>,
) -> io::Result<FilesByProcess> {
    let mut by_process = FilesByProcess::new();
    for process in subdirectories(&scratch_dir.join(LAYERS_DIR).join(sandbox))? {
        let name = process.file_name().unwrap_or_default().to_string_lossy();
        let protection = FileProtection::read(scratch_dir, sandbox, &name)?;
        for layer in subdirectories(&process)? {
            let files = by_process.entry(name.to_string()).or_default();
            for overlay in LayerOverlay::read_all(&layer)? {
                let paths = list(&overlay, protection.as_ref())?.into_iter();
                files.extend(paths.map(|file| overlay.mount.container_path(&file).display().to_string()));
            }
        }
    }
    Ok(by_process)
}

/// Lists the mounted files that the processes have changed.
pub fn changed_files(scratch_dir: &Path, sandbox: &str) -> io::Result<FilesByProcess> {
    list_files(scratch_dir, sandbox, |overlay, _| overlay.changed_files())
}

/// Returns whether the removal of the layers of `sandbox` would set files aside.
pub fn has_protected_files(scratch_dir: &Path, sandbox: &str) -> io::Result<bool> {
    let by_process = list_files(scratch_dir, sandbox, |overlay, protection| {
        protection.map_or(Ok(Vec::new()), |protection| overlay.protected_files(protection))
    })?;
    Ok(by_process.values().any(|files| !files.is_empty()))
}

/// Lists some protected files of each directory. All files count for a process without a [`FileProtection`], because
/// the next release may give it one.
pub fn written_files(scratch_dir: &Path, sandbox: &str) -> io::Result<FilesByProcess> {
    let mut by_process = list_files(scratch_dir, sandbox, |overlay, protection| match protection {
        Some(protection) => overlay.protected_files(protection),
        None => overlay.written_files(|_| true),
    })?;
    by_process.values_mut().for_each(reduce_to_sample);
    Ok(by_process)
}

/// If there are too many directories, the deepest ones count as parts of their parents.
fn reduce_to_sample(files: &mut BTreeSet<String>) {
    for depth in (1..=MAX_LISTED_DEPTH).rev() {
        let mut counts = BTreeMap::<PathBuf, usize>::new();
        files.retain(|file| {
            let dir = Path::new(file).parent().into_iter().flatten().take(depth);
            let count = counts.entry(dir.collect()).or_default();
            *count += 1;
            *count <= MAX_LISTED_FILES_PER_DIR
        });
        if files.len() <= MAX_LISTED_FILES {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::{Duration, UNIX_EPOCH};

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn a_new_owner_or_a_mount_point_is_no_written_file() {
        let dir = TestTempDir::new();
        let write = |path: &str, text: &str, secs: u64| {
            let path = dir.0.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            let time = UNIX_EPOCH + Duration::from_secs(secs);
            File::open(path).unwrap().set_modified(time).unwrap();
        };
        for name in ["chowned", "conf/changed", "untouched"] {
            write(&format!("image/copy/{name}"), "a", 1);
        }
        write("upper/copy/chowned", "a", 1);
        write("upper/copy/conf/changed", "", 6);
        write("upper/copy/unpacked", "a", 2);
        write("upper/copy/mount-point", "", 6);
        write("upper/copy/uploads/empty", "", 6);
        write("upper/copy/uploads/new", "a", 6);
        std::os::unix::fs::symlink("uploads", dir.0.join("upper/copy/link")).unwrap();
        let overlay = |point: &str, path: &str, mount_points| {
            let image = ConfinedRootDir::open(dir.0.join("image")).unwrap();
            LayerOverlay {
                mount: LayerMount::new(&image, point.as_ref(), path.as_ref()).unwrap(),
                upper: ConfinedRootDir::open(dir.0.join(UPPER_DIR)).unwrap(),
                created_at: FileTimestamp { sec: 5, nsec: 0 },
                mount_points,
            }
        };
        let names = |files: io::Result<Vec<PathBuf>>| {
            let sorted = BTreeSet::from_iter(files.unwrap().iter().map(|file| file.display().to_string()));
            Vec::from_iter(sorted).join(" ")
        };
        let code = overlay("/app", "/copy", Some(["/app/mount-point".into()].into()));
        assert_eq!(
            names(code.written_files(|_| true)),
            "conf/changed link unpacked uploads/empty uploads/new"
        );
        assert_eq!(names(code.changed_files()), "conf/changed");
        let file = overlay("/settings", "/copy/conf/changed", None);
        assert_eq!(file.changed_files().unwrap(), [PathBuf::new()]);

        let root = overlay("/", "/", None);
        assert_eq!(names(root.written_files(|_| true)), "copy/link copy/uploads/new");
        assert!(root.changed_files().unwrap().is_empty());
        let protection = FileProtection {
            paths: ["/copy/uploads".into()].into(),
            ..FileProtection::default()
        };
        assert_eq!(names(root.protected_files(&protection)), "copy/uploads/new");
    }

    #[test]
    fn a_large_cache_does_not_hide_other_directories() {
        let mut files = BTreeSet::from_iter((0..5000).map(|number| format!("/app/cache/{number}/entry")));
        files.insert("/app/uploads/photo".into());
        reduce_to_sample(&mut files);
        assert_eq!(files.len(), MAX_LISTED_FILES_PER_DIR + 1);
        assert!(files.contains("/app/uploads/photo"));
    }
}
