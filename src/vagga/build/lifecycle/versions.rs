//! Computes container versions and finds existing images for them.

use std::fs;
use std::io;
use std::path::Path;

use super::{fail, ContainerBuildCoordinator};
use crate::vagga::build::input_tracking::BuildInputChangeTiming;
use crate::vagga::build::step::repositories::tracked::is_tracked_image;
use crate::vagga::failure::{exit, IoErrorContextExt, VaggaError};
use crate::vagga::ids::ContainerIdMaps;
use crate::vagga::storage::{metadata, ContainerImage};
use crate::vagga::version::{
    self, ContainerVersionHash, ContainerVersionHasher, RecordedContainerHashes, VersionHashError,
};

/// Name of the file that holds the digest of an image's extra inputs, which are files that affect the image
/// but not its version. The file is next to the image's root directory. An image without this file is assumed
/// to match the current inputs.
const EXTRA_INPUTS_FILE: &str = "inputs";

/// Writes the digest of the extra inputs to the image directory `dir`. Extra inputs are files that affect the
/// image but not its version, such as local archives.
pub(super) fn write_extra_inputs_digest(dir: &Path, extra_inputs: &str) -> Result<(), VaggaError> {
    let path = dir.join(EXTRA_INPUTS_FILE);
    fs::write(&path, extra_inputs).with_path("write", &path)
}

impl ContainerBuildCoordinator<'_> {
    /// Looks up the container's version in the version cache, and returns the image of that version. The
    /// lookup succeeds if an earlier run computed the version from the same files. This avoids reading the
    /// files again.
    pub(super) fn image_from_version_cache(
        &self,
        name: &str,
        ids: &ContainerIdMaps,
    ) -> Option<ContainerImage> {
        if self.force {
            return None;
        }
        let cached = self
            .version_cache
            .recorded_version(self.project, self.active_storage(), ids, name)?;
        self.extra_input_digests
            .borrow_mut()
            .insert(name.to_string(), cached.extra_hash);
        self.reusable_image(name, Some(cached.version), ids)
    }

    /// Computes the container's version. Returns `None` if it can be determined only after the build.
    pub(super) fn version(
        &self,
        name: &str,
        ids: &ContainerIdMaps,
    ) -> Result<Option<ContainerVersionHash>, VaggaError> {
        let (version, step_digests) = version::version_by_steps(
            &self.version_cache,
            self.project,
            self.active_storage(),
            ids,
            name,
        );
        let extra_inputs = step_digests.last().and_then(ContainerVersionHasher::extra_hash);
        self.extra_input_digests
            .borrow_mut()
            .insert(name.to_string(), extra_inputs.clone());
        self.step_digests
            .borrow_mut()
            .insert(name.to_string(), step_digests);
        match version {
            Ok(version) => {
                let cached = RecordedContainerHashes {
                    version,
                    extra_hash: extra_inputs,
                };
                self.version_cache.record_version(self.storage, name, &cached);
                Ok(Some(version))
            }
            Err(VersionHashError::NotReady(reason)) => {
                log::info!("the version of container {name:?} cannot be computed yet: {reason}");
                Ok(None)
            }
            Err(VersionHashError::Failed(failure) | VersionHashError::FailedInStep(failure)) => Err(failure
                .with_context(format!("container {name:?}"))
                .with_exit(exit::LAUNCHER)),
        }
    }

    /// Returns the image of `version` if it exists and was built with the same ID maps and inputs.
    pub(super) fn reusable_image(
        &self,
        name: &str,
        version: Option<ContainerVersionHash>,
        ids: &ContainerIdMaps,
    ) -> Option<ContainerImage> {
        let dir = self
            .storage
            .image_dir(name, &version.filter(|_| !self.force)?.short());
        match metadata::same_maps(&dir, ids) {
            Ok(true) if !self.storage.is_image_dir(&dir) => None,
            Ok(true) if is_tracked_image(&dir) || metadata::is_copy(&dir, ids) => None,
            Ok(true) if !self.extra_inputs_match(name, &dir) => None,
            Ok(true) => Some(ContainerImage {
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
    pub(super) fn explain_rebuild(
        &self,
        name: &str,
        version: Option<ContainerVersionHash>,
        ids: &ContainerIdMaps,
    ) {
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
            Ok(true) if !self.force && !self.extra_inputs_match(name, &dir) => {
                crate::tell!("An archive or symlink target used by container {name:?} has changed.");
            }
            _ => {}
        }
    }

    /// Returns whether the image in `dir` was built from the current extra inputs. Extra inputs are files
    /// that affect the image but not its version, such as local archives.
    fn extra_inputs_match(&self, name: &str, dir: &Path) -> bool {
        let current = self.extra_input_digests.borrow().get(name).cloned().flatten();
        match fs::read_to_string(dir.join(EXTRA_INPUTS_FILE)) {
            Ok(recorded) => current.is_none_or(|now| now == recorded),
            Err(_) => true,
        }
    }

    /// Returns whether a local image of `version` exists and its extra inputs (files that are not part of the
    /// version) have changed since it was built. A downloaded prebuilt image could then be stale too.
    pub(super) fn extra_inputs_changed(&self, name: &str, version: ContainerVersionHash) -> bool {
        !self.extra_inputs_match(name, &self.storage.image_dir(name, &version.short()))
    }

    /// Returns the version under which to store a newly built image, based on the files that the build
    /// actually read. `dependencies` names the containers that it was built from.
    pub(super) fn final_version(
        &self,
        name: &str,
        ids: &ContainerIdMaps,
        before: Option<ContainerVersionHash>,
        input_state: BuildInputChangeTiming,
        dependencies: &[String],
    ) -> Result<ContainerVersionHash, VaggaError> {
        let after = self.version(name, ids)?;
        if before.or(after).is_none() {
            let (recomputed, _) = version::version_by_steps(
                &self.version_cache,
                self.project,
                self.active_storage(),
                ids,
                name,
            );
            let reason = match recomputed {
                Err(VersionHashError::NotReady(reason)) => format!(": {reason}"),
                _ => String::new(),
            };
            return Err(fail(format!(
                "cannot compute the version of container {name:?} even after building it, because a file \
                 that its steps depend on is missing or out of date{reason}"
            )));
        }
        let is_outdated = dependencies
            .iter()
            .any(|image| self.outdated.borrow().contains(image));
        let version = input_state.version(before, after).filter(|_| !is_outdated);
        if version.is_none() || after.is_some_and(|after| version != Some(after)) {
            self.outdated.borrow_mut().insert(name.to_string());
            crate::tell!(
                "warning: files that container {name:?} depends on changed during the build; it will be \
                 rebuilt on next use"
            );
        }
        match version {
            Some(version) => Ok(version),
            None => ContainerVersionHash::random().map_err(|e| {
                fail(format!(
                    "cannot generate a name for the image of {name:?}: {e}; check that no seccomp filter or sandbox blocks getrandom(2)"
                ))
            }),
        }
    }
}
