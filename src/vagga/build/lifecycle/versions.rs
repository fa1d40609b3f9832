//! Computes container versions and finds existing images for them.

use std::fs;
use std::io;
use std::path::Path;

use super::{fail, Lifecycle};
use crate::vagga::build::basis::Basis;
use crate::vagga::build::step::repositories::tracked::is_tracked_image;
use crate::vagga::failure::{exit, Failure, IoContext};
use crate::vagga::ids::IdMaps;
use crate::vagga::storage::{metadata, Image};
use crate::vagga::version::{self, Digest, Known, Version, VersionError};

/// Name of the file, next to an image's root directory, that holds the digest of the inputs that are not part
/// of the version. Images without this file are assumed to match.
const OTHERS: &str = "inputs";

/// Writes the digest of the inputs that are not part of the version to the image directory `dir`.
pub(super) fn write_others(dir: &Path, others: &str) -> Result<(), Failure> {
    let path = dir.join(OTHERS);
    fs::write(&path, others).at("write", &path)
}

impl Lifecycle<'_> {
    /// Returns the image for a cached version, if an earlier run computed that version from the same files.
    /// This avoids reading the files again.
    pub(super) fn recalled(&self, name: &str, ids: &IdMaps) -> Option<Image> {
        if self.force {
            return None;
        }
        let known = self.memory.recall(self.project, self.with_cache(), ids, name)?;
        self.others.borrow_mut().insert(name.to_string(), known.others);
        self.usable(name, Some(known.version), ids)
    }

    /// Computes the container's version. Returns `None` if it can be determined only after the build.
    pub(super) fn version(&self, name: &str, ids: &IdMaps) -> Result<Option<Version>, Failure> {
        let (version, boundaries) =
            version::version_by_steps(&self.memory, self.project, self.with_cache(), ids, name);
        let others = boundaries.last().and_then(Digest::others);
        self.others.borrow_mut().insert(name.to_string(), others.clone());
        self.boundaries.borrow_mut().insert(name.to_string(), boundaries);
        match version {
            Ok(version) => {
                let known = Known { version, others };
                self.memory.note(self.storage, name, &known);
                Ok(Some(version))
            }
            Err(VersionError::NotReady(why)) => {
                log::info!("the version of container {name:?} cannot be computed yet: {why}");
                Ok(None)
            }
            Err(VersionError::Failed(failure)) => Err(failure
                .about(format!("container {name:?}"))
                .with_exit(exit::LAUNCHER)),
        }
    }

    /// Returns the image of `version` if it exists and was built with the same ID maps and inputs.
    pub(super) fn usable(&self, name: &str, version: Option<Version>, ids: &IdMaps) -> Option<Image> {
        let dir = self
            .storage
            .image_dir(name, &version.filter(|_| !self.force)?.short());
        match metadata::same_maps(&dir, ids) {
            Ok(true) if !self.storage.is_image_dir(&dir) => None,
            Ok(true) if is_tracked_image(&dir) || metadata::is_copy(&dir, ids) => None,
            Ok(true) if !self.has_same_files(name, &dir) => None,
            Ok(true) => Some(Image {
                name: name.to_string(),
                dir,
            }),
            Ok(false) => None,
            Err(e) => {
                if e.kind() != io::ErrorKind::NotFound {
                    log::warn!("cannot read the ID maps of {dir:?}: {e}; this image will not be reused");
                }
                None
            }
        }
    }

    /// Prints the reason why an existing image is rebuilt even though the configuration has not changed.
    pub(super) fn explain_other_ids(&self, name: &str, version: Option<Version>, ids: &IdMaps) {
        let Some(dir) = version.map(|v| self.storage.image_dir(name, &v.short())) else {
            return;
        };
        match metadata::same_maps(&dir, ids) {
            Ok(false) => {
                crate::tell!("warning: {dir:?} was built with different user or group IDs; rebuilding it");
            }
            Ok(true) if !self.force && is_tracked_image(&dir) => {
                crate::tell!("warning: {dir:?} was checked out by git, not built here; rebuilding it");
            }
            Ok(true) if !self.force && metadata::is_copy(&dir, ids) => {
                crate::tell!("warning: {dir:?} was copied without preserving file ownership; rebuilding it");
            }
            Ok(true) if !self.force && !self.has_same_files(name, &dir) => {
                crate::tell!("An archive or symlink target used by container {name:?} has changed.");
            }
            _ => {}
        }
    }

    /// Returns whether the image in `dir` was built from the current contents of the inputs that are not part
    /// of its version.
    fn has_same_files(&self, name: &str, dir: &Path) -> bool {
        let now = self.others.borrow().get(name).cloned().flatten();
        match fs::read_to_string(dir.join(OTHERS)) {
            Ok(then) => now.is_none_or(|now| now == then),
            Err(_) => true,
        }
    }

    /// Returns whether a local image of `version` exists but was built from different extra inputs. A
    /// prebuilt image could then be stale too.
    pub(super) fn has_other_files(&self, name: &str, version: Version) -> bool {
        !self.has_same_files(name, &self.storage.image_dir(name, &version.short()))
    }

    /// Returns the version under which to store a newly built image, based on the files that the build
    /// actually read. `dependencies` names the containers that it was built from.
    pub(super) fn final_version(
        &self,
        name: &str,
        ids: &IdMaps,
        before: Option<Version>,
        basis: Basis,
        from: &[String],
    ) -> Result<Version, Failure> {
        let after = self.version(name, ids)?;
        if before.or(after).is_none() {
            let (again, _) =
                version::version_by_steps(&self.memory, self.project, self.with_cache(), ids, name);
            let why = match again {
                Err(VersionError::NotReady(why)) => format!(": {why}"),
                _ => String::new(),
            };
            return Err(fail(format!(
                "cannot compute the version of container {name:?} even after building it, because a file \
                 that its steps depend on is missing or out of date{why}"
            )));
        }
        let is_outdated = from.iter().any(|image| self.outdated.borrow().contains(image));
        let version = basis.version(before, after).filter(|_| !is_outdated);
        if version.is_none() || after.is_some_and(|after| version != Some(after)) {
            self.outdated.borrow_mut().insert(name.to_string());
            crate::tell!(
                "warning: files that container {name:?} depends on changed during the build; it will be \
                 rebuilt on next use"
            );
        }
        match version {
            Some(version) => Ok(version),
            None => Version::of_nothing().map_err(|e| {
                fail(format!(
                    "cannot generate a name for the image of {name:?}: {e}; check that no seccomp filter or sandbox blocks getrandom(2)"
                ))
            }),
        }
    }
}
