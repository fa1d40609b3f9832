//! Keeps the writable root and the writable `!Image` volumes of a daemon with `keep-files` from one start to the next.
//! [`common::lithos_config::layers`] describes the directories.
//!
//! A layer belongs to one image, because its files would hide another image's. Two containers never share a layer: the
//! init process holds the lock file in it. The lock file of the process serializes the choice and removal of layers.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use common::image::digest::blake2b;
use common::lithos_config::layers::{
    LAYERS_DIR, LayerMount, MOUNT_FILE, MOUNT_POINTS_FILE, MOUNTS_DIR, UPPER_DIR, subdirectories,
};
use serde_derive::{Deserialize, Serialize};
use sys::fs::{
    CopyFilterDecision, DirTreeCopyOptions, FileKind, FileLock, FileStatMetadata, InodeAndBirthTime,
    copy_selected, lock, lock_waiting, replace,
};
use sys::path::ConfinedRootDir;

use crate::instance::ContainerInstanceConfig;
use crate::knot::setup::{scratch, set_aside};

pub(super) const LOCK_FILE: &str = "lock";
const WORK_DIR: &str = "work";
/// The name of a copy until it is complete.
const PARTIAL_LAYER: &str = "partial";
/// Marks a directory that hides the image's directory of the same name.
const OPAQUE_ATTRIBUTE: &str = "trusted.overlay.opaque";

/// Selects the layer of an instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerRequest {
    /// Identifies the image and the settings.
    pub digest: String,
    /// The numbers of the instances that this one does not replace.
    pub siblings: BTreeSet<u32>,
}

impl LayerRequest {
    pub fn new(mut instance: ContainerInstanceConfig, image: Option<InodeAndBirthTime>) -> LayerRequest {
        // A restart or another instance number changes these settings, but keeps the files.
        instance.revision = None;
        instance.ip_address = None;
        instance.drain_timeout_secs = None;
        let (inode, birth_time) = image.unwrap_or_default();
        LayerRequest {
            digest: short_digest(&format!("{inode} {birth_time} {}", instance.to_json())),
            siblings: BTreeSet::new(),
        }
    }

    pub fn layer_name(&self, index: u32) -> String {
        format!("{}.{index}", self.digest)
    }

    fn may_take(&self, layer: &Path) -> bool {
        let is_sibling = |index: &u32| layer.ends_with(self.layer_name(*index));
        layer.file_stem() == Some(self.digest.as_ref()) && !self.siblings.iter().any(is_sibling)
    }
}

pub(super) fn short_digest(text: &str) -> String {
    String::from_iter(
        blake2b(text.as_bytes())
            .iter()
            .take(12)
            .map(|byte| format!("{byte:02x}")),
    )
}

/// A locked layer.
pub struct InstanceLayer {
    dir: PathBuf,
    pub lock: FileLock,
}

impl InstanceLayer {
    /// Opens the layer of instance `index` of `entry`, which is `SANDBOX/PROCESS`.
    ///
    /// With `keep-surge`, a restart or a reboot changes the instance's number, so it takes the layer of its predecessor.
    /// If there is none with the same digest, `inherit` gets the layers of the other images and settings first.
    pub fn open(
        scratch_dir: &Path,
        (entry, index): (&str, u32),
        request: &LayerRequest,
        inherit: impl FnOnce(&[PathBuf]) -> io::Result<()>,
    ) -> io::Result<InstanceLayer> {
        let process_dir = scratch_dir.join(LAYERS_DIR).join(entry);
        fs::create_dir_all(scratch_dir.parent().unwrap_or(scratch_dir))?;
        let _process_lock = loop {
            DirBuilder::new()
                .mode(0o700)
                .recursive(true)
                .create(&process_dir)?;
            match lock_waiting(&process_dir.join(LOCK_FILE), || ()) {
                // The directory was removed with its last layer.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                held => break held?,
            }
        };
        let dir = process_dir.join(request.layer_name(index));
        if !dir.try_exists()? {
            let mut others = subdirectories(&process_dir)?;
            match others.iter().find(|other| request.may_take(other)) {
                Some(predecessor) if is_in_use(predecessor)? => copy(predecessor, &dir)?,
                Some(predecessor) => fs::rename(predecessor, &dir)?,
                None => {
                    others.retain(|other| other.file_stem() != Some(request.digest.as_ref()));
                    inherit(&others)?;
                    fs::create_dir(&dir)?;
                }
            }
        }
        let lock = lock_waiting(&dir.join(LOCK_FILE), || ())?;
        Ok(InstanceLayer { dir, lock })
    }

    pub fn record_mount_points(&self, points: Vec<&PathBuf>) -> io::Result<()> {
        let path = self.dir.join(MOUNT_POINTS_FILE);
        match path.try_exists()? {
            true => Ok(()),
            false => replace(&path, &serde_json::to_vec(&points)?, 0o600),
        }
    }

    /// Returns the upper and the work directory of `mount`. `initialize` gets the upper directory if it is new.
    pub fn overlay_dirs(
        &self,
        mount: &LayerMount,
        initialize: impl FnOnce(&ConfinedRootDir) -> io::Result<()>,
    ) -> io::Result<[ConfinedRootDir; 2]> {
        let name = short_digest(&format!("{}\0{}", mount.point.display(), mount.path.display()));
        let dir = self.dir.join(MOUNTS_DIR).join(name);
        let open = |name| {
            fs::create_dir_all(dir.join(name))?;
            ConfinedRootDir::open(dir.join(name))
        };
        let (upper, work) = (open(UPPER_DIR)?, open(WORK_DIR)?);
        if !dir.join(MOUNT_FILE).try_exists()? {
            initialize(&upper)?;
            replace(&dir.join(MOUNT_FILE), &serde_json::to_vec(mount)?, 0o600)?;
        }
        Ok([upper, work])
    }
}

fn is_in_use(layer: &Path) -> io::Result<bool> {
    Ok(lock(&layer.join(LOCK_FILE), true, false)?.is_none())
}

/// Copies the layer of an instance that keeps running until its successor is ready.
fn copy(layer: &Path, target: &Path) -> io::Result<()> {
    let source = ConfinedRootDir::open(layer)?;
    let parent = ConfinedRootDir::open(target.with_file_name(""))?;
    parent.remove_all(PARTIAL_LAYER)?;
    let mut opaque_dirs = Vec::new();
    let mut select = |path: &Path, stat: &FileStatMetadata| {
        if path.iter().nth(2) == Some(WORK_DIR.as_ref()) {
            return Ok(CopyFilterDecision::NONE);
        }
        if stat.kind() == FileKind::Dir {
            let value = source.get_xattr(path, OPAQUE_ATTRIBUTE.as_ref())?;
            opaque_dirs.extend(value.map(|value| (Path::new(PARTIAL_LAYER).join(path), value)));
        }
        Ok(CopyFilterDecision::ALL)
    };
    let options = DirTreeCopyOptions::default();
    copy_selected(&source, ".", &parent, PARTIAL_LAYER, &options, &mut select)?;
    for (path, value) in opaque_dirs {
        parent.set_xattr(path, OPAQUE_ATTRIBUTE.as_ref(), &value)?;
    }
    nix::unistd::syncfs(fs::File::open(parent.path())?)?;
    fs::rename(target.with_file_name(PARTIAL_LAYER), target)
}

/// Returns the `SANDBOX/PROCESS` keys of the entries that have layers.
pub fn entries(scratch_dir: &Path) -> io::Result<Vec<String>> {
    let top = scratch_dir.join(LAYERS_DIR);
    let mut keys = Vec::new();
    for sandbox in subdirectories(&top)? {
        let processes = subdirectories(&sandbox)?;
        let relative = processes.iter().filter_map(|dir| dir.strip_prefix(&top).ok());
        keys.extend(relative.map(|key| key.display().to_string()));
    }
    Ok(keys)
}

/// Sets the protected files of `layer` aside and removes it, unless a container uses it.
pub fn discard(scratch_dir: &Path, layer: &Path) -> io::Result<()> {
    let process_lock = layer.with_file_name(LOCK_FILE);
    let _held = match lock_waiting(&process_lock, || ()) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        held => held?,
    };
    if layer.try_exists()? && !is_in_use(layer)? {
        set_aside::move_protected_files(scratch_dir, layer)?;
        scratch::adopt(scratch_dir, layer)?;
    }
    if subdirectories(&layer.with_file_name(""))?.is_empty() {
        fs::remove_file(&process_lock)?;
        // The directory of the sandbox stays while it has other processes.
        let _ = layer.ancestors().skip(1).take(2).try_for_each(fs::remove_dir);
    }
    Ok(())
}
