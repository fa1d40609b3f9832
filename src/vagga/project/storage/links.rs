//! The symlinks in `.vagga`, which lead editors and scripts to the storage. vagga restores them on each use.
//!
//! The links to a checkout's current images also exist in `.checkouts/NAME` of the directory with the images. Those
//! survive `git clean`, and show the other worktrees which images are in use.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::{ProjectStorage, migrate, path_failure};

/// The link to the checkout's storage directory.
pub(super) const STORAGE_LINK: &str = ".lnk";
/// The link to the storage directory with the images.
pub(super) const IMAGES_LINK: &str = ".images";
pub(super) const CHECKOUTS_DIR: &str = ".checkouts";

/// The links to directories of the storage, with their targets.
pub(super) const DIRECTORY_LINKS: [(&str, &str); 4] = [
    (".volumes", ".lnk/.volumes"),
    (".roots", ".images/.roots"),
    (".layers", ".images/.layers"),
    (".cache", ".images/.cache"),
];

/// The names of image directories (`NAME.HASH8`), by the name of their link.
pub(super) type ImageLinks = BTreeMap<OsString, OsString>;

/// Returns the target of a link to the image directory `version`.
pub(super) fn image_target(version: impl AsRef<Path>) -> PathBuf {
    Path::new(".roots").join(version).join("root")
}

/// Returns the name of the image directory that `link` points to.
pub(super) fn read_image_link(link: &Path) -> Option<OsString> {
    let target = fs::read_link(link).ok()?;
    let rest = migrate::without_storage_link(&target)
        .strip_prefix(".roots")
        .ok()?;
    let mut parts = rest.components();
    let Component::Normal(version) = parts.next()? else {
        return None;
    };
    (parts.as_path() == Path::new("root")).then(|| version.into())
}

/// Returns the links to images in `dir`. A missing directory has none.
pub(super) fn image_links(dir: &Path) -> io::Result<ImageLinks> {
    let mut links = ImageLinks::new();
    for entry in entries(dir)? {
        let name = entry.file_name();
        if entry.file_type()?.is_symlink() && !name.as_encoded_bytes().starts_with(b".") {
            links.extend(read_image_link(&entry.path()).map(|version| (name, version)));
        }
    }
    Ok(links)
}

fn entries(dir: &Path) -> io::Result<Vec<fs::DirEntry>> {
    match dir.read_dir() {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.collect(),
    }
}

/// Atomically replaces the symlink `link`.
pub(super) fn replace(link: &Path, target: &Path) -> io::Result<()> {
    let (dir, name) = sys::fs::open_parent(link)?;
    sys::fs::replace_symlink_at(dir.open_dir("/")?.as_fd(), name, target.as_os_str())
}

impl ProjectStorage {
    fn missing_directory_links(&self) -> impl Iterator<Item = (PathBuf, &Path)> {
        let fixed = DIRECTORY_LINKS.map(|(name, target)| (name, Path::new(target)));
        let all = fixed.into_iter().chain([(IMAGES_LINK, self.images.as_path())]);
        all.map(|(name, target)| (self.vagga_dir.join(name), target))
            .filter(|(link, target)| !fs::read_link(link).is_ok_and(|actual| actual == *target))
    }

    pub(super) fn has_directory_links(&self) -> bool {
        self.missing_directory_links().next().is_none() && self.links.is_dir()
    }

    pub(super) fn create_directory_links(&self) -> Result<(), VaggaError> {
        self.missing_directory_links().try_for_each(|(link, target)| {
            replace(&link, target).map_err(|e| path_failure("cannot create", &link, &e))
        })
    }

    /// Makes the links `.vagga/NAME` agree with the recorded ones.
    pub(super) fn restore_image_links(&self) -> io::Result<()> {
        // A concurrent build records its link first, so this order never removes that link.
        let visible = image_links(&self.vagga_dir)?;
        let recorded = image_links(&self.links)?;
        for name in visible.keys().filter(|name| !recorded.contains_key(*name)) {
            fs::remove_file(self.vagga_dir.join(name))?;
        }
        for (name, version) in &recorded {
            if visible.get(name) != Some(version) {
                replace(&self.vagga_dir.join(name), &image_target(version))?;
            }
        }
        Ok(())
    }

    /// Returns the link directories of the other checkouts that use the same images.
    pub fn other_checkouts(&self) -> Result<Vec<PathBuf>, VaggaError> {
        let dir = self.images.join(CHECKOUTS_DIR);
        let all = entries(&dir).with_path("list", &dir)?;
        let paths = all.iter().map(fs::DirEntry::path);
        Ok(paths.filter(|path| *path != self.links).collect())
    }

    /// Returns the directory names of the images that are current in other checkouts.
    pub fn images_of_other_checkouts(&self) -> Result<BTreeSet<OsString>, VaggaError> {
        let mut versions = BTreeSet::new();
        for dir in self.other_checkouts()? {
            versions.extend(image_links(&dir).with_path("list", &dir)?.into_values());
        }
        Ok(versions)
    }

    /// Returns the directory names of the images that are current in any checkout.
    pub fn linked_images(&self) -> Result<BTreeSet<OsString>, VaggaError> {
        let mut versions = self.images_of_other_checkouts()?;
        versions.extend(
            image_links(&self.links)
                .with_path("list", &self.links)?
                .into_values(),
        );
        Ok(versions)
    }
}
