//! Computes the version of a container, which is a hash of its build steps and their input files, and finds
//! an existing image of that version.

use std::path::Path;
use std::{fs, io};

use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_base::ids::ContainerIdMaps;

use super::{ContainerBuildCoordinator, fail};
use crate::images::build::compaction::compacted_dir;
use crate::images::build::input_tracking::BuildInputChangeTiming;
use crate::images::layers::{has_layers, image_layers};
use crate::images::version::{
    self, ContainerVersionHash, ContainerVersionHasher, RecordedContainerHashes, VersionHashError,
};
use crate::storage::ContainerImage;
use crate::storage::metadata::{self, ImageFlag};

/// Name of a file next to an image's root directory. It holds the digest of the input files that affect the
/// image but are not part of its version hash, such as local archives. An image without this file is assumed
/// to be up to date with those inputs.
const EXTRA_INPUTS_FILE: &str = "inputs";

/// Writes `extra_inputs` to the image directory `dir`. It is the digest of the files that affect the image
/// but are not part of its version hash, such as local archives.
pub(super) fn write_extra_inputs_digest(dir: &Path, extra_inputs: &str) -> Result<(), VaggaError> {
    let path = dir.join(EXTRA_INPUTS_FILE);
    fs::write(&path, extra_inputs).with_path("write", &path)
}

impl ContainerBuildCoordinator<'_> {
    /// Returns the container's image without recomputing its version hash, which avoids reading the input
    /// files. This succeeds if an earlier vagga run cached the hash and the files have not changed since.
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

    /// Computes the container's version, a hash of its build steps and their input files. Returns `None` if
    /// the version can be determined only after the build.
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

    /// Returns the image of `version` if it exists and can be reused. It must have been built with the same
    /// UID and GID maps, and from the same input files that are not covered by the version hash (such as
    /// local archives).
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
            Ok(true) if metadata::is_copy(&dir, ids) => None,
            Ok(true) if !self.extra_inputs_match(name, &dir) => None,
            Ok(true) if !self.has_files(name, &dir) => None,
            Ok(true) if self.verify_files && ImageFlag::Unchecked.is_set(&dir) => None,
            Ok(true) => Some(ContainerImage {
                name: name.to_string(),
                dir,
            }),
            Ok(false) => None,
            Err(e) => {
                if e.kind() != io::ErrorKind::NotFound {
                    log::warn!(
                        "cannot read the uid_map or gid_map file of the existing image {dir:?}: {e}; this \
                         image will not be reused, so vagga builds a new one and no action is needed"
                    );
                }
                None
            }
        }
    }

    /// Returns whether the files of the image in `dir` are available. The files of an intermediate Dockerfile
    /// stage are available only to other stages, and only while its layers exist.
    pub(super) fn has_files(&self, name: &str, dir: &Path) -> bool {
        if !ImageFlag::LayersOnly.is_set(dir) {
            return true;
        }
        self.stages.contains(name)
            && self.project.settings.layers
            && image_layers::stack(dir).is_some_and(|ids| has_layers(&self.storage.layers(), &ids))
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
                common::report!("warning: {dir:?} was built with different user or group IDs; rebuilding it");
            }
            Ok(true) if !self.force && metadata::is_copy(&dir, ids) => {
                common::report!(
                    "warning: {dir:?} was copied without preserving file ownership; rebuilding it"
                );
            }
            Ok(true) if !self.force && !self.extra_inputs_match(name, &dir) => {
                common::report!("An archive or symlink target used by container {name:?} has changed.");
            }
            _ => {}
        }
    }

    /// Returns whether the image in `dir` is up to date with the files that affect it but are not part of its
    /// version hash, such as local archives.
    pub(super) fn extra_inputs_match(&self, name: &str, dir: &Path) -> bool {
        let current = self.extra_input_digests.borrow().get(name).cloned().flatten();
        match sys::fs::read_small(dir.join(EXTRA_INPUTS_FILE)) {
            Ok(recorded) => current.is_none_or(|now| now.as_bytes() == recorded),
            Err(_) => true,
        }
    }

    /// Returns whether a local image of `version` exists but is outdated because of input files that the
    /// version hash does not cover, such as local archives. A prebuilt image of the same version could then
    /// be outdated too.
    pub(super) fn extra_inputs_changed(&self, name: &str, version: ContainerVersionHash) -> bool {
        let dir = self.storage.image_dir(name, &version.short());
        !self.extra_inputs_match(name, &dir) || !self.extra_inputs_match(name, &compacted_dir(&dir))
    }

    /// Returns the version hash under which to store a newly built image. It is based on the file contents
    /// that the build actually read, which may have changed during the build. `dependencies` names the
    /// containers that the image was built from.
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
                "cannot compute the version of container {name:?} (a hash of its build inputs) even after \
                 building it; create or update the input file that is missing or out of date (/work is the \
                 project directory){reason}"
            )));
        }
        let is_outdated = dependencies
            .iter()
            .any(|image| self.outdated.borrow().contains(image));
        let version = input_state.version(before, after).filter(|_| !is_outdated);
        if version.is_none() || after.is_some_and(|after| version != Some(after)) {
            self.outdated.borrow_mut().insert(name.to_string());
            common::report!(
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
