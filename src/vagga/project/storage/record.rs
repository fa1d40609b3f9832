//! Records which checkout a storage directory belongs to.
//!
//! A path does not identify a checkout, because checkouts are renamed and cloned again. Nor does a file in it, because
//! files are copied and cleaned away. A checkout is therefore identified by the inode number and birth time of its
//! directory. Device numbers are not recorded, because they can change at a reboot.

use std::ffi::OsString;
use std::os::fd::AsFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_derive::{Deserialize, Serialize};
use sys::fs::{InodeAndBirthTime, identity, read_small};
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::links::{self, CHECKOUTS_DIR};
use super::{VAGGA_DIR, VOLUMES_DIR, is_project_dir, is_real_dir, migrate, same_dir};

pub(super) const RECORD_FILE: &str = ".checkouts.json";
/// An identity that no directory has.
pub(super) const NO_IDENTITY: InodeAndBirthTime = (0, 0);

/// A project directory, as it was at its last use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkout {
    #[serde(serialize_with = "serialize_path", deserialize_with = "deserialize_path")]
    pub path: PathBuf,
    pub(super) identity: InodeAndBirthTime,
}

impl Checkout {
    pub(super) fn at(path: &Path) -> io::Result<Checkout> {
        let dir = fs::File::from(sys::path::ConfinedRootDir::open(path)?.open_dir("/")?);
        // A seccomp filter can refuse statx(2).
        let identity = identity(dir.as_fd()).or_else(|_| dir.metadata().map(|dir| (dir.ino(), 0)))?;
        Ok(Checkout {
            path: path.into(),
            identity,
        })
    }

    /// Without a birth time, a new directory can have the identity of a deleted one.
    pub(super) fn has_birth_time(&self) -> bool {
        self.identity.1 != 0
    }

    /// Finds the directory at its recorded path, or under the new name that it or one of its ancestors has got.
    fn locate(&self) -> io::Result<Option<PathBuf>> {
        match Checkout::at(&self.path) {
            Ok(found) if found.identity == self.identity => return Ok(Some(found.path)),
            Err(e) if !matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Err(e);
            }
            _ => {}
        }
        let Some(parent) = self.path.ancestors().skip(1).find(|dir| dir.is_dir()) else {
            return Ok(None);
        };
        let below = PathBuf::from_iter(self.path.iter().skip(parent.iter().count() + 1));
        let siblings = parent.read_dir().into_iter().flatten().flatten();
        let mut candidates = siblings.filter_map(|entry| Checkout::at(&entry.path().join(&below)).ok());
        let found = candidates.find(|other| other.identity == self.identity && self.has_birth_time());
        Ok(found.map(|other| other.path.components().collect()))
    }

    /// Returns whether this record describes the directory `current`. `is_linked` tells whether `current` links to the
    /// storage directory with this record.
    fn describes(&self, current: &Checkout, is_linked: bool) -> bool {
        let is_elsewhere = || match self.locate() {
            Ok(found) => found.is_some_and(|path| !same_dir(&path, &current.path)),
            Err(_) => true,
        };
        if self.identity == current.identity {
            // A file system snapshot has the identity of its original.
            (self.has_birth_time() || is_linked) && (self.path == current.path || !is_elsewhere())
        } else {
            // A checkout that was restored from a backup or a CI cache has only its path and its link.
            is_linked && self.path == current.path && !is_elsewhere()
        }
    }
}

fn serialize_path<S: serde::Serializer>(path: &Path, serializer: S) -> Result<S::Ok, S::Error> {
    match path.to_str() {
        Some(text) => serializer.serialize_str(text),
        None => serializer.serialize_bytes(path.as_os_str().as_bytes()),
    }
}

fn deserialize_path<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<PathBuf, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum StoredPath {
        Text(String),
        Bytes(Vec<u8>),
    }
    Ok(match serde::Deserialize::deserialize(deserializer)? {
        StoredPath::Text(text) => text.into(),
        StoredPath::Bytes(bytes) => OsString::from_vec(bytes).into(),
    })
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageRecord {
    /// The directory's own name, which a container that mounts the directory cannot see.
    pub(super) name: String,
    /// The name of the storage directory that has the images, if that is the directory of another worktree.
    pub(super) images: Option<String>,
    /// Whether the user has allowed several checkouts to use the volumes.
    pub(super) is_shared: bool,
    /// Empty if the directory remains only for the images of other worktrees.
    pub checkouts: Vec<Checkout>,
}

/// One subdirectory of the storage root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageDir {
    pub path: PathBuf,
    pub record: StorageRecord,
}

impl StorageDir {
    pub(super) fn new(path: PathBuf) -> StorageDir {
        let record = StorageRecord {
            name: path.file_name().unwrap_or_default().to_string_lossy().into(),
            ..StorageRecord::default()
        };
        StorageDir { path, record }
    }

    /// Reads the record of the existing directory `path`.
    pub fn read(path: &Path) -> Result<StorageDir, VaggaError> {
        let file = path.join(RECORD_FILE);
        match read_small(&file).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(migrate::unrecorded_storage_dir(path)),
            record => Ok(StorageDir {
                path: path.into(),
                record: record.with_path("read", &file)?,
            }),
        }
    }

    /// Returns the current user's storage directories in `root`, sorted by name.
    pub fn list(root: &Path) -> Result<Vec<StorageDir>, VaggaError> {
        let entries = match root.read_dir().and_then(Iterator::collect::<io::Result<Vec<_>>>) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries.with_path("list", root)?,
        };
        let mut paths = Vec::from_iter(entries.iter().map(fs::DirEntry::path));
        paths.retain(|path| is_own(path) && is_project_dir(path));
        paths.sort();
        paths.iter().map(|path| StorageDir::read(path)).collect()
    }

    pub(super) fn write(&self) -> Result<(), VaggaError> {
        let file = self.path.join(RECORD_FILE);
        let write = || sys::fs::replace(&file, &serde_json::to_vec(&self.record)?, 0o644);
        write().with_path("write", &file)
    }

    /// Returns the storage directory that has this directory's images.
    pub(super) fn images(&self) -> PathBuf {
        match &self.record.images {
            Some(name) => self.path.with_file_name(name),
            None => self.path.clone(),
        }
    }

    /// Returns the directory in `images` with the links to the checkout's current images. Checkouts that share their
    /// volumes can be at different commits, so they keep these links only in their `.vagga`.
    pub(super) fn links(&self, images: &Path) -> Option<PathBuf> {
        (!self.record.is_shared).then(|| images.join(CHECKOUTS_DIR).join(&self.record.name))
    }

    pub(super) fn belongs_to(&self, current: &Checkout, is_linked: bool) -> bool {
        let mut checkouts = self.record.checkouts.iter();
        checkouts.any(|checkout| checkout.describes(current, is_linked))
    }

    /// Returns the paths of the recorded checkouts that still exist, or that cannot be inspected.
    pub(super) fn existing_checkouts(&self) -> impl Iterator<Item = PathBuf> + '_ {
        self.record.checkouts.iter().filter_map(|checkout| {
            let link = checkout.path.join(VAGGA_DIR).join(links::STORAGE_LINK);
            match checkout.locate() {
                Ok(None) if !same_dir(&link, &self.path) => None,
                found => Some(found.ok().flatten().unwrap_or(checkout.path.clone())),
            }
        })
    }

    /// Returns the checkout that has left this directory behind. It was deleted, or moved and not used since.
    pub fn deleted_checkout(&self) -> Option<&Checkout> {
        let checkout = self.record.checkouts.first()?;
        (!self.record.is_shared && self.existing_checkouts().next().is_none()).then_some(checkout)
    }

    /// Returns whether the directory remains only for the images of other worktrees.
    pub fn is_released(&self) -> bool {
        self.record.checkouts.is_empty() && !self.record.is_shared
    }

    /// Records that no checkout has its volumes here.
    pub fn release(mut self) -> Result<(), VaggaError> {
        self.record.checkouts.clear();
        self.record.is_shared = false;
        self.write()
    }

    pub fn volumes(&self) -> Vec<String> {
        volume_names(&self.path.join(VOLUMES_DIR))
    }
}

/// Returns the sorted names of the volumes in the directory `volumes`.
pub(super) fn volume_names(volumes: &Path) -> Vec<String> {
    let entries = volumes.read_dir().into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| is_real_dir(&entry.path()));
    let mut names = Vec::from_iter(dirs.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    names.retain(|name| !name.starts_with(".tmp.") && name != migrate::GIT_MARKER);
    names.sort();
    names
}

pub(super) fn is_own(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|dir| dir.uid() == nix::unistd::geteuid().as_raw())
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn inode_without_birth_time_needs_the_link() {
        let t = TestTempDir::new();
        let checkout = Checkout {
            path: t.0.join("gone"),
            identity: (7, 0),
        };
        assert!(checkout.describes(&checkout, true) && !checkout.describes(&checkout, false));
    }

    #[test]
    fn snapshot_of_an_existing_checkout_is_another_checkout() {
        let t = TestTempDir::new();
        let original = Checkout::at(&t.0).unwrap();
        let snapshot = Checkout {
            path: "/".into(),
            ..original.clone()
        };
        assert!(!original.describes(&snapshot, true));
    }

    #[test]
    fn path_need_not_be_utf8() {
        let checkout = Checkout {
            path: OsString::from_vec(b"/caf\xe9".to_vec()).into(),
            identity: (1, 2),
        };
        let text = serde_json::to_string(&checkout).unwrap();
        assert_eq!(serde_json::from_str::<Checkout>(&text).unwrap(), checkout);
    }
}
