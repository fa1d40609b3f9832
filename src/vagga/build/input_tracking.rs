//! Tracks whether the project files that determine an image's version change during the build.
//!
//! Files can change at any time, for example when the user switches branches. The image is then labelled with
//! the version of the files that the steps actually read. If that version is unknown, the image gets no
//! version that a configuration could match.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;

use super::builder::ImageBuilder;
use super::job::ContainerBuildJob;
use crate::sys::namespace::{IdMapWriteMethod, UidGidMapRange, UserNamespaceIdMap};
use crate::vagga::config::SetupStep;
use crate::vagga::ids::ContainerIdMaps;
use crate::vagga::version::{self, ContainerVersionHash, ContainerVersionHasher};

/// Describes which state of the project's input files a build actually read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum BuildInputChangeTiming {
    /// The steps read the files as they were before the build.
    #[default]
    AsBeforeBuild,
    /// Some files were changed or created before a step read them.
    ChangedBeforeRead,
    /// The steps read the files as they are after the build.
    AsAfterBuild,
    /// The input files changed more than once. The variant holds the version of the files that the steps
    /// read, which differs from the versions before and after the build.
    Intermediate(ContainerVersionHash),
    /// The files changed while a step was reading them.
    ChangedDuringRead,
    /// The builder process cannot determine which state of the files was read.
    Unknown,
}

impl BuildInputChangeTiming {
    /// Returns the version of the built image, given the versions computed `before` and `after` the build.
    /// Returns `None` if no version describes the image.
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

    /// Sends this state over a pipe to the parent process, which waits for the builder.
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

    /// Reads a state written by `send`. Returns `Unknown` if the data is missing or invalid.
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
    /// Recomputes the container's version digest up to step `n` from the current project files, and updates
    /// the cache key of the step's layer. Later layer keys depend on this digest. Called before each step,
    /// and also after a step that generates its own inputs.
    pub(super) fn update_step_digest(&mut self, n: usize, step: &SetupStep) {
        let Some(after) = self.version_after(n, step) else {
            return;
        };
        match self.step_digests.get(n + 1) {
            Some(planned) if is_same(planned, &after) => return,
            // This step uses the image of another container. That image is already built, possibly from a
            // different state of the files.
            Some(_) if step.container().is_some() => self.input_state = BuildInputChangeTiming::Unknown,
            Some(_) => self.input_state = BuildInputChangeTiming::ChangedBeforeRead,
            None => {}
        }
        self.step_digests.truncate(n + 1);
        let container = self.project.config.containers.get(&self.name);
        if let (Some(stack), Some(container)) = (self.stack.as_mut().filter(|s| s.cacheable), container) {
            let key_context = (self.ids, &self.project.settings);
            stack.update_step_key(key_context, container, (n, step), &after);
        }
        self.step_digests.push(after);
    }

    /// Returns whether the inputs of step `n` still match the digest computed before the step ran.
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

    /// Returns the container's version digest after step `n`, computed from the current project files.
    /// Returns `None` if the digest cannot be computed, or if it is already uncertain which files the build
    /// has read.
    fn version_after(&self, n: usize, step: &SetupStep) -> Option<ContainerVersionHasher> {
        let before = self.step_digests.get(n)?;
        match self.input_state {
            BuildInputChangeTiming::ChangedDuringRead | BuildInputChangeTiming::Unknown => None,
            _ => version::hash_next_step(self.project, self.storage, &identity_id_maps(), before, step).ok(),
        }
    }

    /// Returns which state of the project's input files the whole build has read. Call this after the last
    /// step.
    pub(super) fn final_input_state(&self, job: &ContainerBuildJob) -> BuildInputChangeTiming {
        let digest_count = job.config.setup.len() + 1;
        match self.input_state {
            BuildInputChangeTiming::ChangedDuringRead | BuildInputChangeTiming::Unknown => {
                return self.input_state
            }
            BuildInputChangeTiming::AsBeforeBuild if job.step_digests.len() == digest_count => {
                return BuildInputChangeTiming::AsBeforeBuild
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

/// Returns identity ID maps. Inside the container's user namespace, file owners already appear as container
/// IDs.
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
    use super::*;
    use crate::sys::process;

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
