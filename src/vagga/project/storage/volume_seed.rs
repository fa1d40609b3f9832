//! Records the image content with which an anonymous volume was filled (its seed).
//!
//! The record of the volume `NAME` is the JSON file `.volumes/.NAME.seed`. Records are used only for warnings, so a
//! missing or invalid one is never an error. A volume that started empty, such as that of a database, has none.

use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustc_serialize::hex::ToHex;
use serde_derive::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use sys::fs::{FileKind, for_each_entry};
use sys::path::ConfinedRootDir;
use sys::random;
use vagga_base::fetch::digest::sha256_of_open;

use super::ContainerImage;

const SUFFIX: &str = ".seed";
const MAX_RECORD_BYTES: u64 = 16 << 10;

#[derive(Debug, Serialize, Deserialize)]
pub struct VolumeSeedRecord {
    pub mount_point: PathBuf,
    /// The record does not apply to a directory that has replaced the volume, such as a restored backup.
    volume_inode: u64,
    digest: String,
    /// The image that was last compared with `digest`.
    compared_image: String,
    /// Whether `compared_image` has different files at the mount point.
    pub is_outdated: bool,
}

impl VolumeSeedRecord {
    /// Records that `volume` has just been filled from `mount_point` in `image`, whose path is `image_root`.
    pub fn create(
        volumes: &ConfinedRootDir,
        volume: &str,
        (image, image_root): (&ConfinedRootDir, &Path),
        mount_point: &Path,
    ) -> io::Result<()> {
        volumes.remove_all(file_name(volume))?;
        let Some(digest) = content_digest(image, mount_point)? else {
            return Ok(());
        };
        let record = VolumeSeedRecord {
            mount_point: mount_point.into(),
            volume_inode: volumes.lstat(volume)?.ino,
            digest,
            compared_image: image_identity(image_root)?,
            is_outdated: false,
        };
        record.write(volumes, volume)
    }

    pub fn read(volumes: &ConfinedRootDir, volume: &str) -> Option<VolumeSeedRecord> {
        let file = volumes.open_read(file_name(volume)).ok()?;
        let record: VolumeSeedRecord =
            serde_json::from_reader(io::BufReader::new(file.take(MAX_RECORD_BYTES))).ok()?;
        (volumes.lstat(volume).ok()?.ino == record.volume_inode).then_some(record)
    }

    pub fn write(&self, volumes: &ConfinedRootDir, volume: &str) -> io::Result<()> {
        let temporary = file_name(&format!("tmp.{:x}", u64::from_ne_bytes(random::bytes()?)));
        volumes
            .create_new(&temporary, 0o644)?
            .write_all(&serde_json::to_vec(self)?)?;
        volumes.rename(temporary, file_name(volume))
    }

    pub fn was_compared_with(&self, image: &ContainerImage) -> bool {
        image_identity(&image.root()).is_ok_and(|identity| identity == self.compared_image)
    }

    /// Updates `is_outdated`. The caller must be able to read the files of every user in `image`.
    pub fn compare_with(&mut self, image: &ContainerImage) -> io::Result<()> {
        let digest = content_digest(&ConfinedRootDir::open(image.root())?, &self.mount_point)?;
        self.is_outdated = digest.is_some_and(|digest| digest != self.digest);
        self.compared_image = image_identity(&image.root())?;
        Ok(())
    }
}

/// Returns the names of the volumes that have a record in the directory `volumes`.
pub fn recorded_volumes(volumes: &Path) -> Vec<String> {
    let entries = volumes.read_dir().into_iter().flatten().flatten();
    entries
        .filter_map(|entry| Some(entry.file_name().to_str()?.strip_circumfix('.', SUFFIX)?.into()))
        .collect()
}

/// Removes the records of deleted volumes. A record that remains is harmless.
pub fn remove_unused_records(volumes: &Path) {
    if !super::is_real_dir(volumes) {
        return;
    }
    for volume in recorded_volumes(volumes) {
        if !volumes.join(&volume).exists() {
            let _ = std::fs::remove_file(volumes.join(file_name(&volume)));
        }
    }
}

fn file_name(volume: &str) -> String {
    format!(".{volume}{SUFFIX}")
}

/// Returns `NAME.HASH8:INODE`. The inode number distinguishes a forced rebuild of the same version.
fn image_identity(image_root: &Path) -> io::Result<String> {
    use std::os::unix::fs::MetadataExt;
    let dir = image_root.parent().unwrap_or(image_root);
    let version = dir.file_name().unwrap_or_default().to_string_lossy();
    Ok(format!("{version}:{}", dir.metadata()?.ino()))
}

/// Hashes the paths, file contents and symlink targets below `path`. Returns `None` if there are only directories
/// and empty files, which images use to prepare a data directory.
fn content_digest(image: &ConfinedRootDir, path: &Path) -> io::Result<Option<String>> {
    if !image.stat(path).is_ok_and(|stat| stat.kind() == FileKind::Dir) {
        return Ok(None);
    }
    let dir = image.subroot(path)?;
    let (mut hasher, mut has_content) = (Sha256::new(), false);
    for_each_entry(&dir, &mut |path, stat| {
        let content = match stat.kind() {
            FileKind::File => sha256_of_open(&mut dir.open_read(path)?)?,
            FileKind::Symlink => Sha256::digest(dir.read_link(path)?.as_os_str().as_bytes()).to_hex(),
            _ => "-".into(),
        };
        has_content |= stat.kind() != FileKind::Dir && stat.size > 0;
        hasher.update([path.as_os_str().as_bytes(), b"\0", content.as_bytes()].concat());
        Ok(())
    })?;
    Ok(has_content.then(|| hasher.finalize().to_hex()))
}
