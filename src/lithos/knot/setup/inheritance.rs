//! Copies the files that a daemon has written to its [layer](super::layer) into a new volume at the same path.
//!
//! A job or another service may start the volume first, while the old instance still writes. The container that finds a
//! volume empty therefore only marks it as new in all layers of the sandbox. The daemon's next instance copies the files.
//! The mark names the volume's inode, so a volume that is restored or attached with its data receives nothing.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use common::container::{BindMountSource, MountOperation};
use common::lithos_config::layers::{LAYERS_DIR, LayerMount, subdirectories};
use nix::fcntl::OFlag;
use sys::at;
use sys::fs::{
    CopyFilterDecision, DirTreeCopyOptions, FileKind, FileStatMetadata, FileTimestamp, copy_selected,
    identity, replace,
};
use sys::mount::MountFlags;
use sys::path::ConfinedRootDir;

use crate::knot::planning::spec::VolumeDirectorySpec;
use crate::knot::setup::layer::short_digest;
use crate::knot::setup::seed;

/// Starts the name of a file in a layer that has the mount point of a volume which has received the layer's files.
const COPY_RECORD_PREFIX: &str = "copied.";

/// Returns whether `volume` is a persistent volume that is missing or empty.
pub fn is_new(volume: &VolumeDirectorySpec) -> bool {
    let opened = ConfinedRootDir::open(&volume.beneath).and_then(|base| base.subroot(&volume.path));
    !volume.reset_if_exists
        && opened.map_or_else(
            |e| e.kind() == io::ErrorKind::NotFound,
            |dir| seed::is_pending(&dir),
        )
}

fn mark_name(volume: &VolumeDirectorySpec) -> io::Result<String> {
    let opened = ConfinedRootDir::open(&volume.beneath)?.open_with(&volume.path, OFlag::O_PATH, 0)?;
    let (inode, birth_time) = identity(opened.as_fd())?;
    Ok(format!("new-volume.{inode}.{birth_time}"))
}

/// Marks `volume`, which has just been created or seeded, in the layers of `sandbox`.
pub fn mark_as_new(scratch_dir: &Path, sandbox: &str, volume: &VolumeDirectorySpec) -> io::Result<()> {
    for process in subdirectories(&scratch_dir.join(LAYERS_DIR).join(sandbox))? {
        for layer in subdirectories(&process)? {
            match File::create_new(layer.join(mark_name(volume)?)) {
                Err(e) if matches!(e.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::NotFound) => {}
                created => drop(created?),
            }
        }
    }
    Ok(())
}

/// Copies the files of the replaced `layers` into the new ones of `volumes` that `ops` mounts writable.
pub fn fill_new_volumes(
    layers: &[PathBuf],
    image: &ConfinedRootDir,
    ops: &[MountOperation],
    volumes: &[VolumeDirectorySpec],
) -> io::Result<()> {
    for op in ops {
        let MountOperation::Volume {
            source: BindMountSource::Beneath { dir, path },
            target,
            flags,
        } = op
        else {
            continue;
        };
        let volume = volumes
            .iter()
            .find(|volume| volume.beneath == *dir && volume.path == *path);
        if let Some(volume) = volume.filter(|_| flags.bits() & MountFlags::READ_ONLY.bits() == 0) {
            for layer in layers {
                copy_into(layer, image, target, volume)?;
            }
        }
    }
    Ok(())
}

/// Copies the files that `layer` has at `point` into `volume`, if the volume is marked as new there.
fn copy_into(
    layer: &Path,
    image: &ConfinedRootDir,
    point: &Path,
    volume: &VolumeDirectorySpec,
) -> io::Result<()> {
    let mark = layer.join(mark_name(volume)?);
    let seeded_at = match File::open(&mark) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => at::fstat(file?.as_fd())?.mtime,
    };
    let mounts = LayerMount::read_all(layer)?;
    let enclosing = mounts.iter().filter(|(mount, _)| point.starts_with(&mount.point));
    let Some((mount, upper)) = enclosing.max_by_key(|(mount, _)| &mount.point) else {
        return Ok(());
    };
    let relative = point.iter().skip(mount.point.iter().count());
    let path = image.resolve_symlinks(&PathBuf::from_iter(mount.path.iter().chain(relative)))?;
    let written = match upper.lstat(&path) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => return Ok(()),
        stat => stat?,
    };
    let base = ConfinedRootDir::open(&volume.beneath)?;
    // An empty file or directory may be only the mount point of an earlier volume.
    match (written.kind(), base.stat(&volume.path)?.kind()) {
        (FileKind::Dir, FileKind::Dir) if !upper.read_dir(&path)?.is_empty() => {
            merge(&upper.subroot(&path)?, &base.subroot(&volume.path)?, seeded_at)?;
        }
        (FileKind::File, FileKind::File) if written.size > 0 => {
            // The file is overwritten in place, because other containers may have mounted it.
            let mut file = base.create(&volume.path, volume.mode)?;
            io::copy(&mut upper.open_read(&path)?, &mut file)?;
            file.sync_all()?;
            fs::remove_file(mark)?;
        }
        _ => return Ok(()),
    }
    let point = point.to_string_lossy();
    let record = layer.join(format!("{COPY_RECORD_PREFIX}{}", short_digest(&point)));
    replace(&record, point.as_bytes(), 0o600)
}

/// Returns the mount points of the volumes that have received files of `layer`, each with the time of the copy.
pub fn copied_paths(layer: &Path) -> io::Result<Vec<(PathBuf, FileTimestamp)>> {
    let dir = ConfinedRootDir::open(layer)?;
    let mut paths = Vec::new();
    for entry in dir.read_dir(".")? {
        if entry.name.to_string_lossy().starts_with(COPY_RECORD_PREFIX) {
            let point = io::read_to_string(dir.open_read(&entry.name)?)?;
            paths.push((point.into(), dir.stat(&entry.name)?.mtime));
        }
    }
    Ok(paths)
}

/// Applies the changes in the upper directory `source` to `volume`. A newer file of another container stays.
fn merge(source: &ConfinedRootDir, volume: &ConfinedRootDir, seeded_at: FileTimestamp) -> io::Result<()> {
    let mut select = |path: &Path, stat: &FileStatMetadata| {
        // overlayfs stores a deletion as a device.
        let is_deletion = stat.kind() == FileKind::CharDevice;
        let is_dir = stat.kind() == FileKind::Dir;
        match volume.lstat(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
            Ok(existing) if is_dir && existing.kind() == FileKind::Dir => {}
            Ok(existing) => {
                let is_interrupted_copy = existing.uid == 0 && existing.permissions() == 0o600;
                let is_written = existing.mtime.min(existing.ctime) > seeded_at && !is_interrupted_copy;
                if is_written && (existing.mtime >= stat.mtime || existing.kind() == FileKind::Dir) {
                    return Ok(CopyFilterDecision::NONE);
                }
                volume.remove_all(path)?;
            }
        }
        Ok(match is_deletion {
            true => CopyFilterDecision::NONE,
            false => CopyFilterDecision::ALL,
        })
    };
    let options = DirTreeCopyOptions {
        skip_xattrs: true,
        overwrite_dir_attributes: true,
        ..DirTreeCopyOptions::default()
    };
    copy_selected(source, ".", volume, ".", &options, &mut select)?;
    Ok(nix::unistd::syncfs(at::open_dir(volume.as_fd(), ".".as_ref())?)?)
}
