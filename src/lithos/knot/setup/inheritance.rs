//! Copies the files that a daemon has written to its [layer](super::layer) into a new volume at the same path.
//!
//! A job or another service may start the volume first, while the old instance still writes. The container that finds a
//! volume empty therefore only marks it as new in all layers of the sandbox. The daemon's next instance copies the files,
//! unless a job with `inherit-from` has done so.
//! The mark names the volume's inode, so a volume that is restored or attached with its data receives nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use common::container::{BindMountSource, MountOperation};
use common::lithos_config::layers::{LAYERS_DIR, LayerOverlay, subdirectories};
use nix::fcntl::OFlag;
use serde_derive::{Deserialize, Serialize};
use sys::at;
use sys::fs::{
    CopyFilterDecision, DirTreeCopyOptions, FileKind, FileStatMetadata, FileTimestamp, copy_selected,
    identity, lock_waiting, replace,
};
use sys::mount::MountFlags;
use sys::path::ConfinedRootDir;

use crate::knot::planning::spec::VolumeDirectorySpec;
use crate::knot::setup::layer::{LOCK_FILE, short_digest};
use crate::knot::setup::seed::{self, VolumeSeeder};

/// Starts the name of each [`CopyRecord`] in a layer.
const COPY_RECORD_PREFIX: &str = "copied.";

/// Records that a volume has received the files of a layer.
#[derive(Serialize, Deserialize)]
pub struct CopyRecord {
    point: PathBuf,
    /// The container's paths of the files for which the volume had a newer one.
    skipped: BTreeSet<PathBuf>,
    /// The modification time of the record.
    #[serde(skip)]
    time: Option<FileTimestamp>,
}

impl CopyRecord {
    /// Returns whether the volume has received the current version of the layer's entry at the container's `path`.
    pub fn includes(&self, path: &Path, stat: &FileStatMetadata) -> bool {
        path.starts_with(&self.point)
            && Some(stat.ctime) <= self.time
            && !path.ancestors().any(|path| self.skipped.contains(path))
    }
}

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

/// Copies the files of the `daemons` into a new volume, as soon as their instances have exited. `sandbox_dir` has their
/// layers.
pub fn fill_from_daemons(
    sandbox_dir: &Path,
    daemons: &BTreeMap<String, PathBuf>,
    seeder: &VolumeSeeder,
) -> io::Result<()> {
    for process in subdirectories(sandbox_dir)? {
        let Some(point) = process.file_name().and_then(|name| daemons.get(name.to_str()?)) else {
            continue;
        };
        for layer in subdirectories(&process)? {
            if layer.join(mark_name(seeder.volume)?).try_exists()? {
                let _unused = lock_waiting(&layer.join(LOCK_FILE), || ())?;
                copy_into(&layer, seeder.image, point, seeder.volume)?;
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
    let overlays = LayerOverlay::read_all(layer)?;
    let enclosing = overlays
        .iter()
        .filter(|overlay| point.starts_with(&overlay.mount.point));
    let Some(overlay) = enclosing.max_by_key(|overlay| &overlay.mount.point) else {
        return Ok(());
    };
    let LayerOverlay { mount, upper, .. } = overlay;
    let relative = PathBuf::from_iter(point.iter().skip(mount.point.iter().count()));
    let path = image.resolve_symlinks(&mount.upper_path(&relative))?;
    let written = match upper.lstat(&path) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => return Ok(()),
        stat => stat?,
    };
    let base = ConfinedRootDir::open(&volume.beneath)?;
    let mut skipped = BTreeSet::new();
    // An empty file or directory may be only the mount point of an earlier volume.
    match (written.kind(), base.stat(&volume.path)?.kind()) {
        (FileKind::Dir, FileKind::Dir) if !upper.read_dir(&path)?.is_empty() => {
            let target = base.subroot(&volume.path)?;
            let earlier = copy_records(layer)?;
            let is_needed = |file: &Path, stat: &FileStatMetadata| {
                // After `chown -R`, the layer has all files of the old image, which must not replace the new ones.
                let is_original = matches!(stat.kind(), FileKind::File | FileKind::Symlink)
                    && !overlay.is_written(&relative.join(file), stat)
                    && (target.exists(file) || mount.point != mount.path);
                // A job may have deleted its copy, such as the journal of a database.
                let is_copied = earlier.iter().any(|copy| copy.includes(&point.join(file), stat));
                stat.kind() == FileKind::Dir || !is_original && !is_copied
            };
            let newer = merge(&upper.subroot(&path)?, &target, seeded_at, is_needed)?;
            skipped.extend(newer.iter().map(|file| point.join(file)));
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
    let file = layer.join(format!(
        "{COPY_RECORD_PREFIX}{}",
        short_digest(&point.to_string_lossy())
    ));
    let record = CopyRecord {
        point: point.into(),
        skipped,
        time: None,
    };
    replace(&file, &serde_json::to_vec(&record)?, 0o600)
}

pub fn copy_records(layer: &Path) -> io::Result<Vec<CopyRecord>> {
    let dir = ConfinedRootDir::open(layer)?;
    let mut records = Vec::new();
    for entry in dir.read_dir(".")? {
        if entry.name.to_string_lossy().starts_with(COPY_RECORD_PREFIX) {
            records.push(CopyRecord {
                time: Some(dir.stat(&entry.name)?.mtime),
                ..serde_json::from_str(&io::read_to_string(dir.open_read(&entry.name)?)?)?
            });
        }
    }
    Ok(records)
}

/// Applies the changes in the upper directory `source` to `volume`. Returns the paths at which a newer file of another
/// container has stayed.
fn merge(
    source: &ConfinedRootDir,
    volume: &ConfinedRootDir,
    seeded_at: FileTimestamp,
    is_needed: impl Fn(&Path, &FileStatMetadata) -> bool,
) -> io::Result<Vec<PathBuf>> {
    let mut newer = Vec::new();
    let mut select = |path: &Path, stat: &FileStatMetadata| {
        if !is_needed(path, stat) {
            return Ok(CopyFilterDecision::NONE);
        }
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
                    newer.push(path.into());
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
    nix::unistd::syncfs(at::open_dir(volume.as_fd(), ".".as_ref())?)?;
    Ok(newer)
}
