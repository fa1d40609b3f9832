//! Gives the changed files of a Dockerfile image the time at which the image becomes current.
//!
//! `cp -u` and Django's `collectstatic` skip a file that is older than its copy, and layers have only fixed times in
//! the past. A file that differs from the container's previous image is therefore replaced with a copy that has the
//! current time. Later images keep that time until the file changes again. Layers are never modified, so build steps
//! and releases do not depend on the history of the checkout.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use common::image::is_python_module;
use sys::at;
use sys::fs::{DirTreeCopyOptions, FileKind, FileStatMetadata, FileTimestamp, copy_tree, read_xattrs};
use sys::path::ConfinedRootDir;

use super::reproducibility::is_copy_time;
use super::source_mtimes::now;
use crate::config::{SetupStep, VaggaContainerConfig};
use crate::images::layers::{BuildLayerCache, BuildLayerId, image_layers};
use crate::images::version::is_large_file;
use crate::storage::metadata::{self, ImageFlag};
use crate::storage::{ContainerImage, ProjectStorage};

/// Lists the files of an image whose times differ from its layers. Each path ends with a NUL byte.
const CHANGED_FILES_LIST: &str = "changed_files";

/// File names by their absolute directory in an image.
type FileNamesByDir = BTreeMap<PathBuf, BTreeSet<OsString>>;

/// Returns the image with which the image in `dir` must be compared before it becomes current.
pub fn previous_image(
    storage: &ProjectStorage,
    name: &str,
    config: &VaggaContainerConfig,
    dir: &Path,
) -> Option<ContainerImage> {
    config
        .setup
        .iter()
        .find(|step| matches!(step, SetupStep::Instruction(_)))?;
    let has_files = |dir: &Path| !ImageFlag::LayersOnly.is_set(dir);
    let previous = storage.current_image(name)?;
    (previous.dir != dir && has_files(dir) && has_files(&previous.dir)).then_some(previous)
}

/// Sets the times of the image in `dir`, which replaces `previous`. Runs as the container's root user.
pub fn update_times(
    storage: &ProjectStorage,
    dir: &Path,
    previous: &ContainerImage,
    epoch: i64,
) -> io::Result<()> {
    let newest_built_time = epoch.max(metadata::preserved_time(dir));
    let now = now();
    // Exports can only recognize and reset a time that is later than all times of the build.
    if now.sec <= newest_built_time {
        return Ok(());
    }
    let image_dir = ConfinedRootDir::open(dir)?;
    let root = image_dir.subroot("root")?;
    let layers = ComparedLayers::open(storage, dir, &previous.dir);
    let mut candidates = FileNamesByDir::new();
    let differing = layers.as_ref().and_then(ComparedLayers::differing);
    for layer in differing.unwrap_or(vec![root.try_clone()?]) {
        add_files(&layer, &mut candidates)?;
    }
    add_listed_files(&previous.dir, &mut candidates);
    let previous_root = ConfinedRootDir::open(previous.root()).ok();
    let mut updater = FileTimeUpdater {
        image_dir,
        root,
        layers,
        epoch,
        newest_built_time,
        now,
        replaced: HashMap::new(),
    };
    let mut list = Vec::new();
    for (path, names) in &candidates {
        let Ok(new) = updater.root.subroot(path) else {
            continue;
        };
        let old = previous_root.as_ref().and_then(|root| root.subroot(path).ok());
        for name in names {
            if updater.update(path, name, &new, old.as_ref())? {
                list.extend(path.join(name).as_os_str().as_bytes().iter().chain(&[0]));
            }
        }
    }
    io::Write::write_all(&mut updater.image_dir.create(CHANGED_FILES_LIST, 0o644)?, &list)
}

/// The layers of the new image and of its predecessor.
struct ComparedLayers {
    cache: BuildLayerCache,
    new: Vec<BuildLayerId>,
    old: Vec<BuildLayerId>,
}

impl ComparedLayers {
    fn open(storage: &ProjectStorage, new: &Path, old: &Path) -> Option<ComparedLayers> {
        Some(ComparedLayers {
            new: image_layers::stack(new)?,
            old: image_layers::stack(old)?,
            cache: BuildLayerCache::open(&storage.layers()).ok()?,
        })
    }

    /// Opens the layers that only one of the images has. Returns `None` if a layer is unavailable. Base images are
    /// left out, because an update would duplicate most of their files.
    fn differing(&self) -> Option<Vec<ConfinedRootDir>> {
        let ComparedLayers { cache, new, old } = self;
        let shared = new.iter().zip(old).take_while(|(new, old)| new == old).count();
        let is_base_image = |key: &str| {
            cache
                .load(key)
                .is_some_and(|layer| layer.step.starts_with("FROM "))
        };
        let [new, old] = [new, old].map(|ids| {
            ids.iter()
                .skip(shared)
                .filter(|id| !is_base_image(&id.key))
                .map(|id| cache.open_existing(id))
        });
        // `build --force` has replaced the old layers with layers that have the same files.
        new.chain(old.filter(Option::is_some)).collect()
    }

    /// Returns whether both images have the file `path` from the same layer, or with the same recorded digest.
    fn have_same_file(&self, path: &Path) -> Option<bool> {
        let (new, new_files) = self.cache.open_provider(&self.new, path)?;
        let (old, old_files) = self.cache.open_provider(&self.old, path)?;
        // An edit of the old image's file would have changed its time in the layer too.
        let is_unedited = new_files.lstat(path).ok()?.mtime == old_files.lstat(path).ok()?.mtime;
        Some(
            is_unedited
                && (new.id() == old.id() || new.large_file_digest(path)? == old.large_file_digest(path)?),
        )
    }
}

fn add_files(layer: &ConfinedRootDir, files: &mut FileNamesByDir) -> io::Result<()> {
    let mut pending = vec![PathBuf::from("/")];
    while let Some(dir) = pending.pop() {
        let names = files.entry(dir.clone()).or_default();
        let entries = match layer.read_dir(&dir) {
            Err(e) if e.raw_os_error() == Some(nix::libc::ENAMETOOLONG) => continue,
            entries => entries?,
        };
        for entry in entries {
            match entry.kind {
                FileKind::Dir => pending.push(dir.join(entry.name)),
                FileKind::File if !is_python_module(entry.name.as_ref()) => _ = names.insert(entry.name),
                _ => {}
            }
        }
    }
    Ok(())
}

fn add_listed_files(image_dir: &Path, files: &mut FileNamesByDir) {
    let list = ConfinedRootDir::open(image_dir).and_then(|dir| dir.open_read(CHANGED_FILES_LIST));
    for path in list
        .into_iter()
        .flat_map(|list| BufReader::new(list).split(0).map_while(Result::ok))
    {
        let path = Path::new(OsStr::from_bytes(&path));
        if let Some((dir, name)) = path.parent().zip(path.file_name()) {
            files.entry(dir.into()).or_default().insert(name.into());
        }
    }
}

struct FileTimeUpdater {
    image_dir: ConfinedRootDir,
    root: ConfinedRootDir,
    layers: Option<ComparedLayers>,
    epoch: i64,
    /// Any later time in an image was set by this module.
    newest_built_time: i64,
    now: FileTimestamp,
    /// The path of each replaced file by its former inode and its new time, which keeps hard links together.
    replaced: HashMap<(u64, i64), PathBuf>,
}

impl FileTimeUpdater {
    /// Updates the file `name`. `new` and `old` are its directory `dir` in both images. Returns whether the file's
    /// time now differs from its layer.
    fn update(
        &mut self,
        dir: &Path,
        name: &OsStr,
        new: &ConfinedRootDir,
        old: Option<&ConfinedRootDir>,
    ) -> io::Result<bool> {
        let file_in = |dir: &ConfinedRootDir| {
            at::stat(dir.as_fd(), name)
                .ok()
                .filter(|stat| stat.kind() == FileKind::File)
        };
        let Some(stat) = file_in(new) else {
            return Ok(false);
        };
        let was_updated = stat.mtime.sec > self.newest_built_time;
        let is_generated = stat.mtime.sec == self.epoch;
        if !was_updated && !is_generated && !is_copy_time(stat.mtime) {
            return Ok(false);
        }
        let previous = old.and_then(|old| Some((old, file_in(old)?)));
        // Most new generated files are installed dependencies. They are large and have no earlier copies.
        if previous.is_none() && is_generated {
            return Ok(false);
        }
        let is_same_large_file = || {
            let layers = self.layers.as_ref().filter(|_| is_large_file(&stat));
            layers.and_then(|layers| layers.have_same_file(&dir.join(name))) == Some(true)
        };
        let unchanged = previous.filter(|(old, before)| {
            before.same_file(&stat)
                || before.size == stat.size
                    && (is_same_large_file() || has_same_content(old, new, name).unwrap_or(false))
        });
        let time = unchanged.as_ref().map_or(self.now, |(_, before)| before.mtime);
        if time.sec <= self.newest_built_time || time == stat.mtime {
            return Ok(was_updated);
        }
        let attributes = |stat: &FileStatMetadata| (stat.mode, stat.uid, stat.gid);
        let identical = unchanged.filter(|(old, before)| {
            attributes(before) == attributes(&stat) && lacks_xattrs(old, name) && lacks_xattrs(new, name)
        });
        self.replace(&dir.join(name), &stat, time, identical.map(|(old, _)| old))?;
        Ok(true)
    }

    /// Atomically replaces the file, because it is a hard link to a layer and may be in use. `identical` is a
    /// directory that already has the wanted file under the same name.
    fn replace(
        &mut self,
        path: &Path,
        stat: &FileStatMetadata,
        time: FileTimestamp,
        identical: Option<&ConfinedRootDir>,
    ) -> io::Result<()> {
        let temporary = OsString::from(format!(".tmp.{CHANGED_FILES_LIST}.{}", self.now.nsec));
        let target = self.root.resolve_parent(path)?;
        let link = |dir, name| at::hard_link(dir, name, self.image_dir.as_fd(), &temporary);
        let first = self.replaced.get(&(stat.ino, time.sec));
        let first = first.map(|first| self.root.resolve_parent(first)).transpose()?;
        if let Some(first) = &first {
            link(first.dir(), first.name)?;
        } else if identical.is_none_or(|old| link(old.as_fd(), target.name).is_err()) {
            let options = DirTreeCopyOptions {
                times: Some(time),
                ..DirTreeCopyOptions::default()
            };
            copy_tree(&self.root, path, &self.image_dir, &temporary, &options)?;
        }
        let parent = at::fstat(target.dir())?;
        at::rename(self.image_dir.as_fd(), &temporary, target.dir(), target.name)?;
        at::set_times(target.dir(), ".".as_ref(), parent.atime, parent.mtime)?;
        // The number of an inode without links can be reused.
        match stat.nlink {
            1 => self.replaced.remove(&(stat.ino, time.sec)),
            _ => self.replaced.insert((stat.ino, time.sec), path.into()),
        };
        Ok(())
    }
}

fn lacks_xattrs(dir: &ConfinedRootDir, name: &OsStr) -> bool {
    dir.open_read(name)
        .and_then(|file| read_xattrs(file.as_fd(), &DirTreeCopyOptions::default()))
        .is_ok_and(|xattrs| xattrs.is_empty())
}

/// Compares two files of the same size.
pub fn has_same_content(old: &ConfinedRootDir, new: &ConfinedRootDir, name: &OsStr) -> io::Result<bool> {
    let (mut old, mut new) = (old.open_read(name)?, new.open_read(name)?);
    let [mut old_buffer, mut new_buffer] = [[0; 32 << 10]; 2];
    loop {
        let length = old.read(&mut old_buffer)?;
        let (old_part, new_part) = (old_buffer.split_at(length).0, new_buffer.split_at_mut(length).0);
        new.read_exact(new_part)?;
        if length == 0 || old_part != new_part {
            return Ok(length == 0);
        }
    }
}
