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
/// Starts a `revision` whose instances do not take over the files of other revisions.
pub const RECREATE_PREFIX: &str = "recreate-";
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

    /// Returns the container's path of `file`, which is relative to the mount point.
    pub fn container_path(&self, file: &Path) -> PathBuf {
        self.point.iter().chain(file).collect()
    }

    pub fn upper_path(&self, file: &Path) -> PathBuf {
        self.path.iter().chain(file).collect()
    }

    /// Returns the regular files that the container has created or changed, relative to the mount point. The container
    /// may be running. An empty file does not count, because it may be a mount point.
    pub fn written_files(&self, upper: &ConfinedRootDir) -> io::Result<Vec<PathBuf>> {
        let created_at = ConfinedRootDir::open(upper.path().with_file_name(""))?
            .stat(MOUNT_FILE)?
            .mtime;
        // A new owner or mode also copies a file into `upper`, but keeps its time.
        let is_written = |file: &Path, stat: &FileStatMetadata| match self.file_times.is_empty() {
            true => self.point != self.path || stat.mtime >= created_at,
            false => self.file_times.get(&*file.to_string_lossy()).copied() != file_time(stat),
        };
        let mut files = Vec::new();
        let mut pending = vec![PathBuf::new()];
        while let Some(file) = pending.pop() {
            let path = self.upper_path(&file);
            let visited = upper.lstat(&path).and_then(|stat| {
                if stat.kind() == FileKind::Dir {
                    pending.extend(upper.read_dir(&path)?.iter().map(|entry| file.join(&entry.name)));
                } else if stat.kind() == FileKind::File && stat.size > 0 && is_written(&file, &stat) {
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

    /// Returns the container's paths of the image's files that it has written to. A new owner or mode also copies a file into
    /// `upper`, but keeps its time.
    fn changed_files(&self, upper: &ConfinedRootDir) -> Vec<String> {
        if upper.lstat(&self.path).is_err() {
            return Vec::new();
        }
        let changed = self.file_times.iter().filter(|(file, original)| {
            let time = upper
                .lstat(self.upper_path(file.as_ref()))
                .ok()
                .and_then(|stat| file_time(&stat));
            time.is_some_and(|time| time != **original)
        });
        changed
            .map(|(file, _)| self.container_path(file.as_ref()).display().to_string())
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

/// The container's paths of some files, by process.
pub type FilesByProcess = BTreeMap<String, BTreeSet<String>>;

/// Returns each process of `sandbox` that has a layer, with the files that `list` returns for its overlays.
fn list_files(
    scratch_dir: &Path,
    sandbox: &str,
    list: impl Fn(&LayerMount, &ConfinedRootDir) -> io::Result<Vec<String>>,
) -> io::Result<FilesByProcess> {
    let mut by_process = FilesByProcess::new();
    for process in subdirectories(&scratch_dir.join(LAYERS_DIR).join(sandbox))? {
        let name = process.file_name().unwrap_or_default().to_string_lossy();
        for layer in subdirectories(&process)? {
            let files = by_process.entry(name.to_string()).or_default();
            for (mount, upper) in LayerMount::read_all(&layer)? {
                files.extend(list(&mount, &upper)?);
            }
        }
    }
    Ok(by_process)
}

/// Lists the mounted files that the processes have changed.
pub fn changed_files(scratch_dir: &Path, sandbox: &str) -> io::Result<FilesByProcess> {
    list_files(
        scratch_dir,
        sandbox,
        |mount, upper| Ok(mount.changed_files(upper)),
    )
}

/// Lists some written files of each directory. This reads all directories of the layers.
pub fn written_files(scratch_dir: &Path, sandbox: &str) -> io::Result<FilesByProcess> {
    let mut by_process = list_files(scratch_dir, sandbox, |mount, upper| {
        let files = mount.written_files(upper)?.into_iter();
        Ok(files
            .map(|file| mount.container_path(&file).display().to_string())
            .collect())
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
        write("image/copy/chowned", "a", 1);
        write(MOUNT_FILE, "", 5);
        write("upper/copy/chowned", "a", 1);
        write("upper/copy/unpacked", "a", 2);
        write("upper/copy/mount-point", "", 6);
        write("upper/copy/uploads/new", "a", 6);
        let [image, upper] =
            ["image", UPPER_DIR].map(|name| ConfinedRootDir::open(dir.0.join(name)).unwrap());
        let written = |point: &str, path: &str| {
            let mount = LayerMount::new(&image, point.as_ref(), path.as_ref()).unwrap();
            let mut files = mount.written_files(&upper).unwrap();
            files.sort();
            Vec::from_iter(
                files
                    .iter()
                    .map(|file| mount.container_path(file).display().to_string()),
            )
        };
        assert_eq!(written("/app", "/copy"), ["/app/unpacked", "/app/uploads/new"]);
        assert_eq!(written("/", "/"), ["/copy/uploads/new"]);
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
