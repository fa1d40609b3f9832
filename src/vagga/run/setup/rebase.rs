//! Fits the files that a service has written on top of a new image. Where both have a path, the image wins, unless its
//! file is the same as in the previous image.
//!
//! A build may delete the previous image, so the comparison uses that image's layers in the build cache.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use sys::fs::{FileKind, FileStatMetadata, for_each_entry, identity};
use sys::path::ConfinedRootDir;
use vagga_project::images::build::has_same_content;
use vagga_project::images::layers::{DIFF_DIR, image_layers};
use vagga_project::storage::{ContainerImage, ProjectStorage};

/// Lists the directories of the layers of the record's image, lowest first.
const LAYERS_FILE: &str = "layers.json";
/// Marks a service's record whose upper layer was written on top of another image. It is that image's [`LAYERS_FILE`].
const PENDING_MARKER: &str = "rebase";
/// Marks a record that Compose would still run on its first image.
pub(super) const REBASED_MARKER: &str = "rebased";

pub(super) fn record_layers(
    record: &ConfinedRootDir,
    storage: &ProjectStorage,
    image: &ContainerImage,
) -> io::Result<()> {
    let Some(stack) = image_layers::stack(&image.dir).filter(|_| !record.exists(LAYERS_FILE)) else {
        return Ok(());
    };
    let dirs = stack
        .iter()
        .map(|id| storage.layers().join(&id.key).join(DIFF_DIR));
    let text = serde_json::to_vec(&Vec::from_iter(dirs))?;
    record.create(LAYERS_FILE, 0o644)?.write_all(&text)
}

/// Marks `record`, which gets a new image.
pub(super) fn begin(record: &ConfinedRootDir) -> io::Result<()> {
    record.create(REBASED_MARKER, 0o644)?;
    match (record.exists(PENDING_MARKER), record.exists(LAYERS_FILE)) {
        (false, true) => record.rename(LAYERS_FILE, PENDING_MARKER),
        (false, false) => record.create(PENDING_MARKER, 0o644).map(drop),
        // The service has never run with the image in between.
        (true, true) => record.unlink(LAYERS_FILE),
        (true, false) => Ok(()),
    }
}

pub(super) fn is_pending(record: &ConfinedRootDir) -> bool {
    record.exists(PENDING_MARKER)
}

/// Completes the change of the image. An interrupted call can be repeated.
pub(super) fn finish(
    record: &ConfinedRootDir,
    upper: &ConfinedRootDir,
    image: &ConfinedRootDir,
) -> io::Result<()> {
    reveal_image(upper, image, open_previous_layers(record).as_deref())?;
    record.unlink(PENDING_MARKER)
}

fn open_previous_layers(record: &ConfinedRootDir) -> Option<Vec<ConfinedRootDir>> {
    let text = io::read_to_string(record.open_read(PENDING_MARKER).ok()?).ok()?;
    let dirs: Vec<PathBuf> = serde_json::from_str(&text).ok()?;
    dirs.iter().map(|dir| ConfinedRootDir::open(dir).ok()).collect()
}

/// Returns whether the regular file `path` of `image`, with the metadata `new`, is the same in the `previous` layers.
fn is_unchanged(
    image: &ConfinedRootDir,
    path: &Path,
    new: &FileStatMetadata,
    previous: &[ConfinedRootDir],
) -> bool {
    let mut layers = previous.iter().rev();
    let Some((layer, old)) = layers.find_map(|layer| Some((layer, layer.lstat(path).ok()?))) else {
        return false;
    };
    old.same_file(new)
        || old.kind() == FileKind::File
            && old.size == new.size
            && has_same_content(layer, image, path.as_os_str()).unwrap_or(false)
}

/// Returns whether overlayfs has copied the file for a new owner or mode, and nothing has written to it since.
fn is_untouched_copy(upper: &ConfinedRootDir, path: &Path, stat: &FileStatMetadata) -> bool {
    let copied = upper
        .open_with(path, OFlag::O_PATH, 0)
        .and_then(|file| identity(file.as_fd()));
    copied.is_ok_and(|(_, birth_time_ns)| stat.mtime.sec < birth_time_ns / 1_000_000_000)
}

/// Removes everything from `upper` that would hide a new or changed file of `image`.
fn reveal_image(
    upper: &ConfinedRootDir,
    image: &ConfinedRootDir,
    previous: Option<&[ConfinedRootDir]>,
) -> io::Result<()> {
    let mut entries = Vec::new();
    for_each_entry(upper, &mut |path, stat| {
        entries.push((path.to_path_buf(), *stat));
        Ok(())
    })?;
    let mut removed: Option<PathBuf> = None;
    for (path, own) in entries {
        if removed.as_ref().is_some_and(|dir| path.starts_with(dir)) {
            continue;
        }
        // Outdated bytecode would look current, because copied source files have a fixed modification time.
        let is_bytecode = path.ends_with("__pycache__");
        let keeps_own = |new: &FileStatMetadata| match previous {
            Some(layers) => is_unchanged(image, &path, new, layers),
            // The cache has been cleaned, so the image's file may be unchanged, and the service's may be data.
            None => !is_untouched_copy(upper, &path, &own),
        };
        match image.lstat(&path) {
            Ok(new) if new.kind() == FileKind::File && own.kind() == FileKind::File && keeps_own(&new) => {}
            Ok(new) if new.kind() == FileKind::Dir && own.kind() == FileKind::Dir && !is_bytecode => {
                upper.set_xattr(&path, OsStr::new("user.overlay.opaque"), b"n")?;
                if (own.uid, own.gid) != (new.uid, new.gid) {
                    upper.chown(&path, new.uid, new.gid)?;
                }
                upper.chmod(&path, new.mode & 0o7777)?;
            }
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            // overlayfs records a deletion as a character device.
            Err(_) if own.kind() != FileKind::CharDevice && !is_bytecode => {}
            _ => {
                upper.remove_all(&path)?;
                removed = Some(path);
            }
        }
    }
    Ok(())
}
