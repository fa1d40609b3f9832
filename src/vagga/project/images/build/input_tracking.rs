//! Tracks whether the project files that a build reads change during the build. An image's version is a hash
//! of these files.
//!
//! Files can change at any time, for example when the user switches branches. The image is then stored under
//! the version of the files that the build steps actually read. If that version is unknown, the image is
//! stored in such a way that no configuration matches it.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;

use sys::namespace::{IdMapWriteMethod, UidGidMapRange, UserNamespaceIdMap};
use vagga_base::failure::VaggaError;
use vagga_base::ids::ContainerIdMaps;

use super::builder::ImageBuilder;
use super::dockerfile::git_history;
use super::job::ContainerBuildJob;
use crate::config::SetupStep;
use crate::images::version::{self, ContainerVersionHash, ContainerVersionHasher};

/// Describes whether the project files that a build reads were modified during the build, and which of their
/// contents the build steps saw.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum BuildInputChangeTiming {
    /// The build steps read the project files with the contents that they had before the build.
    #[default]
    AsBeforeBuild,
    /// Some project files were changed or created during the build, but before a build step read them.
    ChangedBeforeRead,
    /// The build steps read the project files with the contents that they still have after the build.
    AsAfterBuild,
    /// The project files changed more than once. The value is the version hash of the contents that the build
    /// steps read, which differs from the hashes before and after the build.
    Intermediate(ContainerVersionHash),
    /// Project files changed while a build step was reading them.
    ChangedDuringRead,
    /// The builder process cannot determine which contents of the project files the build steps read.
    Unknown,
}

impl BuildInputChangeTiming {
    /// Returns the version hash under which to store the built image, given the hashes of the project files
    /// `before` and `after` the build. Returns `None` if no hash describes the files that the build read.
    pub fn version(
        self,
        before: Option<ContainerVersionHash>,
        after: Option<ContainerVersionHash>,
    ) -> Option<ContainerVersionHash> {
        match self {
            BuildInputChangeTiming::AsBeforeBuild => before.or(after),
            BuildInputChangeTiming::AsAfterBuild => after.or(before),
            BuildInputChangeTiming::Intermediate(version) => Some(version),
            BuildInputChangeTiming::ChangedDuringRead => None,
            BuildInputChangeTiming::ChangedBeforeRead | BuildInputChangeTiming::Unknown => {
                match (before, after) {
                    (Some(before), Some(after)) if before != after => None,
                    _ => before.or(after),
                }
            }
        }
    }

    /// Sends this value over a pipe from the builder process to its parent, which waits for the build to
    /// finish.
    pub fn send(self, to: OwnedFd) -> std::io::Result<()> {
        let mut bytes = vec![match self {
            BuildInputChangeTiming::AsBeforeBuild => b'=',
            BuildInputChangeTiming::AsAfterBuild => b'+',
            BuildInputChangeTiming::Intermediate(_) => b'-',
            BuildInputChangeTiming::ChangedDuringRead => b'!',
            BuildInputChangeTiming::ChangedBeforeRead | BuildInputChangeTiming::Unknown => b'?',
        }];
        if let BuildInputChangeTiming::Intermediate(version) = self {
            bytes.extend(version.0);
        }
        File::from(to).write_all(&bytes)
    }

    /// Reads the value that the builder process wrote with `send`. Returns `Unknown` if the data is missing
    /// or invalid.
    pub fn receive(from: OwnedFd) -> BuildInputChangeTiming {
        let mut bytes = Vec::new();
        let _ = File::from(from).read_to_end(&mut bytes);
        match bytes.split_first() {
            Some((b'=', _)) => BuildInputChangeTiming::AsBeforeBuild,
            Some((b'+', _)) => BuildInputChangeTiming::AsAfterBuild,
            Some((b'!', _)) => BuildInputChangeTiming::ChangedDuringRead,
            Some((b'-', digest)) => digest
                .try_into()
                .map_or(BuildInputChangeTiming::Unknown, |digest| {
                    BuildInputChangeTiming::Intermediate(ContainerVersionHash(digest))
                }),
            _ => BuildInputChangeTiming::Unknown,
        }
    }
}

impl ImageBuilder<'_> {
    /// Recomputes the container's version hash up to build step `n` from the current project files. Also
    /// updates the cache key of the step's image layer, on which the keys of later layers depend. Called
    /// before each step, and again after a step that generates its own input files.
    pub(super) fn update_step_digest(&mut self, n: usize, step: &SetupStep) {
        let Some(after) = self.version_after(n, step) else {
            return;
        };
        match self.step_digests.get(n + 1) {
            Some(planned) if is_same(planned, &after) => return,
            // The step reads a copy that was made at an unknown point of the change.
            Some(_) if self.release_checkout.is_some() => {
                self.input_state = BuildInputChangeTiming::ChangedDuringRead;
                return;
            }
            // The step's inputs have changed, and the step uses the image of another container. That image is
            // already built, possibly from the old project files, so it is unknown which contents this build
            // reflects.
            Some(_) if step.container().is_some() => self.input_state = BuildInputChangeTiming::Unknown,
            Some(_) => self.input_state = BuildInputChangeTiming::ChangedBeforeRead,
            None => {}
        }
        self.step_digests.truncate(n + 1);
        let container = self.project.config.containers.get(&self.name);
        if let (Some(stack), Some(container)) = (self.stack.as_mut().filter(|s| s.cacheable), container) {
            let key_context = (self.ids, self.project);
            stack.update_step_key(key_context, container, (n, step), &after);
        }
        self.step_digests.push(after);
    }

    /// Records whether build step `n` has read the git history, which changes the hash of the step and its successors.
    pub(super) fn record_history_use(&mut self, n: usize, step: &SetupStep) -> Result<(), VaggaError> {
        let has_read = std::mem::take(&mut self.has_read_history);
        let SetupStep::Instruction(instruction) = step else {
            return Ok(());
        };
        let key = &instruction.history_key;
        if key.is_empty() || git_history::is_reader(self.storage, key) == has_read {
            return Ok(());
        }
        let inputs_unchanged = self.step_inputs_unchanged(n, step);
        git_history::set_reader(self.storage, key, has_read)?;
        if inputs_unchanged {
            self.input_state = BuildInputChangeTiming::ChangedBeforeRead;
            self.step_digests.truncate(n + 1);
            self.update_step_digest(n, step);
        }
        Ok(())
    }

    /// Returns whether the project files that build step `n` reads still have the hash that was computed
    /// before the step ran.
    pub(super) fn step_inputs_unchanged(&mut self, n: usize, step: &SetupStep) -> bool {
        if self.step_digests.len() <= n + 1 {
            self.update_step_digest(n, step);
            return self.step_digests.len() > n + 1;
        }
        let now = self.version_after(n, step);
        match (now, self.step_digests.get(n + 1)) {
            (Some(now), Some(expected)) if is_same(&now, expected) => true,
            (Some(_), _) => {
                self.input_state = BuildInputChangeTiming::ChangedDuringRead;
                false
            }
            (None, _) => {
                if self.input_state != BuildInputChangeTiming::ChangedDuringRead {
                    self.input_state = BuildInputChangeTiming::Unknown;
                }
                false
            }
        }
    }

    /// Returns the container's version hash up to and including build step `n`, computed from the current
    /// project files. Returns `None` if the hash cannot be computed, or if it is already unknown which file
    /// contents the build has read.
    fn version_after(&self, n: usize, step: &SetupStep) -> Option<ContainerVersionHasher> {
        let (before, ids) = (self.step_digests.get(n)?, identity_id_maps());
        match self.input_state {
            BuildInputChangeTiming::ChangedDuringRead | BuildInputChangeTiming::Unknown => None,
            _ => version::hash_next_step(
                &self.version_cache,
                self.project,
                self.storage,
                &ids,
                before,
                step,
            )
            .ok(),
        }
    }

    /// Determines whether the project files changed during the build, and which of their contents the build
    /// read. Call this after the last step.
    pub(super) fn final_input_state(&self, job: &ContainerBuildJob) -> BuildInputChangeTiming {
        let digest_count = job.config.setup.len() + 1;
        match self.input_state {
            BuildInputChangeTiming::ChangedDuringRead | BuildInputChangeTiming::Unknown => {
                return self.input_state;
            }
            BuildInputChangeTiming::AsBeforeBuild if job.step_digests.len() == digest_count => {
                return BuildInputChangeTiming::AsBeforeBuild;
            }
            _ if self.step_digests.len() != digest_count => return BuildInputChangeTiming::Unknown,
            _ => {}
        }
        let (project, storage, ids) = (self.project, self.storage, identity_id_maps());
        let built = self
            .step_digests
            .last()
            .map(|last| version::finish_version(project, storage, &ids, job.config, last));
        match (built, version::version(project, storage, &ids, job.name)) {
            (Some(Ok(built)), Ok(now)) if built == now => BuildInputChangeTiming::AsAfterBuild,
            (Some(Ok(built)), _) => BuildInputChangeTiming::Intermediate(built),
            _ => BuildInputChangeTiming::Unknown,
        }
    }
}

fn is_same(a: &ContainerVersionHasher, b: &ContainerVersionHasher) -> bool {
    a.hashes() == b.hashes()
}

/// Returns UID and GID maps in which every ID maps to itself. No translation is needed, because inside the
/// container's user namespace file owners already appear as container IDs.
fn identity_id_maps() -> ContainerIdMaps {
    let map = UserNamespaceIdMap(vec![UidGidMapRange {
        inside: 0,
        outside: 0,
        count: u32::MAX,
    }]);
    ContainerIdMaps {
        uid: map.clone(),
        gid: map,
        method: IdMapWriteMethod::Direct,
    }
}

#[cfg(test)]
mod tests {
    use sys::process;

    use super::*;

    const A: ContainerVersionHash = ContainerVersionHash([1; 64]);
    const B: ContainerVersionHash = ContainerVersionHash([2; 64]);
    const C: ContainerVersionHash = ContainerVersionHash([3; 64]);

    #[test]
    fn image_version_reflects_files_actually_read() {
        for (basis, before, after, version) in [
            (BuildInputChangeTiming::AsBeforeBuild, Some(A), Some(A), Some(A)),
            // The files changed after the step read them.
            (BuildInputChangeTiming::AsBeforeBuild, Some(A), Some(B), Some(A)),
            (BuildInputChangeTiming::AsBeforeBuild, Some(A), None, Some(A)),
            (BuildInputChangeTiming::AsAfterBuild, Some(A), Some(B), Some(B)),
            (BuildInputChangeTiming::AsAfterBuild, None, Some(B), Some(B)),
            // The files changed and were then reverted.
            (BuildInputChangeTiming::Intermediate(C), Some(A), Some(A), Some(C)),
            (BuildInputChangeTiming::ChangedDuringRead, Some(A), Some(A), None),
            (BuildInputChangeTiming::Unknown, Some(A), Some(A), Some(A)),
            (BuildInputChangeTiming::Unknown, Some(A), Some(B), None),
            (BuildInputChangeTiming::Unknown, None, Some(B), Some(B)),
        ] {
            assert_eq!(
                basis.version(before, after),
                version,
                "{basis:?} {before:?} {after:?}"
            );
        }
    }

    #[test]
    fn input_state_round_trips_through_pipe() {
        for basis in [
            BuildInputChangeTiming::AsBeforeBuild,
            BuildInputChangeTiming::AsAfterBuild,
            BuildInputChangeTiming::Intermediate(C),
            BuildInputChangeTiming::ChangedDuringRead,
            BuildInputChangeTiming::Unknown,
        ] {
            let (read, write) = process::pipe().unwrap();
            basis.send(write).unwrap();
            assert_eq!(BuildInputChangeTiming::receive(read), basis);
        }
        let (read, write) = process::pipe().unwrap();
        drop(write);
        assert_eq!(
            BuildInputChangeTiming::receive(read),
            BuildInputChangeTiming::Unknown
        );
    }
}
