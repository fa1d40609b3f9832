//! Tracks whether the project files that determine an image's version change during the build.
//!
//! Files can change at any time, for example when the user switches branches. The image is then labelled with
//! the version of the files that the steps actually read. If that version is unknown, the image gets no
//! version that a configuration could match.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;

use super::builder::Builder;
use super::job::Job;
use crate::sys::namespace::{IdMap, IdMapping, MapMethod};
use crate::vagga::config::Step;
use crate::vagga::ids::IdMaps;
use crate::vagga::version::{self, Digest, Version};

/// Describes which state of the project's input files a build actually read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Basis {
    /// The steps read the files as they were before the build.
    #[default]
    Planned,
    /// Some files were changed or created before a step read them.
    Other,
    /// The steps read the files as they are after the build.
    Present,
    /// The files that the steps read had this version, which differs from the versions before and after the
    /// build.
    Past(Version),
    /// The files changed while a step was reading them.
    Mixed,
    /// The builder process cannot determine which state of the files was read.
    Unknown,
}

impl Basis {
    /// Returns the version of the built image, given the versions computed `before` and `after` the build.
    /// Returns `None` if no version describes the image.
    pub fn version(self, before: Option<Version>, after: Option<Version>) -> Option<Version> {
        match self {
            Basis::Planned => before.or(after),
            Basis::Present => after.or(before),
            Basis::Past(version) => Some(version),
            Basis::Mixed => None,
            Basis::Other | Basis::Unknown => match (before, after) {
                (Some(before), Some(after)) if before != after => None,
                _ => before.or(after),
            },
        }
    }

    /// Sends this state over a pipe to the parent process, which waits for the builder.
    pub fn send(self, to: OwnedFd) -> std::io::Result<()> {
        let mut bytes = vec![match self {
            Basis::Planned => b'=',
            Basis::Present => b'+',
            Basis::Past(_) => b'-',
            Basis::Mixed => b'!',
            Basis::Other | Basis::Unknown => b'?',
        }];
        if let Basis::Past(version) = self {
            bytes.extend(version.0);
        }
        File::from(to).write_all(&bytes)
    }

    /// Reads a state written by `send`. Returns `Unknown` if the data is missing or invalid.
    pub fn receive(from: OwnedFd) -> Basis {
        let mut bytes = Vec::new();
        let _ = File::from(from).read_to_end(&mut bytes);
        match bytes.split_first() {
            Some((b'=', _)) => Basis::Planned,
            Some((b'+', _)) => Basis::Present,
            Some((b'!', _)) => Basis::Mixed,
            Some((b'-', digest)) => digest
                .try_into()
                .map_or(Basis::Unknown, |digest| Basis::Past(Version(digest))),
            _ => Basis::Unknown,
        }
    }
}

impl Builder<'_> {
    /// Computes the version digest up to step `n` from the current files, and uses it to key the layers from
    /// that step on. Called before each step, and also after a step that generates its own inputs.
    pub(super) fn foresee(&mut self, n: usize, step: &Step) {
        let Some(after) = self.version_after(n, step) else {
            return;
        };
        match self.boundaries.get(n + 1) {
            Some(planned) if is_same(planned, &after) => return,
            // The other container's image is already built, possibly from different files.
            Some(_) if step.container().is_some() => self.basis = Basis::Unknown,
            Some(_) => self.basis = Basis::Other,
            None => {}
        }
        self.boundaries.truncate(n + 1);
        let container = self.project.config.containers.get(&self.name);
        if let (Some(stack), Some(container)) = (self.stack.as_mut().filter(|s| s.keyed), container) {
            let place = (self.ids, &self.project.settings);
            stack.extend(place, container, (n, step), &after);
        }
        self.boundaries.push(after);
    }

    /// Returns whether the inputs of step `n` still match the digest computed before the step ran.
    pub(super) fn is_as_foreseen(&mut self, n: usize, step: &Step) -> bool {
        if self.boundaries.len() <= n + 1 {
            self.foresee(n, step);
            return self.boundaries.len() > n + 1;
        }
        let now = self.version_after(n, step);
        match (now, self.boundaries.get(n + 1)) {
            (Some(now), Some(foreseen)) if is_same(&now, foreseen) => true,
            (Some(_), _) => {
                self.basis = Basis::Mixed;
                false
            }
            (None, _) => {
                if self.basis != Basis::Mixed {
                    self.basis = Basis::Unknown;
                }
                false
            }
        }
    }

    /// Extends the version digest by step `n`, using the current files. Returns `None` if the digest cannot
    /// be computed or the input state is already unreliable.
    fn version_after(&self, n: usize, step: &Step) -> Option<Digest> {
        let before = self.boundaries.get(n)?;
        match self.basis {
            Basis::Mixed | Basis::Unknown => None,
            _ => version::extended(self.project, self.storage, &identity(), before, step).ok(),
        }
    }

    /// Returns the input state of the whole build. Call this after the last step.
    pub(super) fn basis(&self, job: &Job) -> Basis {
        let all = job.config.setup.len() + 1;
        match self.basis {
            Basis::Mixed | Basis::Unknown => return self.basis,
            Basis::Planned if job.boundaries.len() == all => return Basis::Planned,
            _ if self.boundaries.len() != all => return Basis::Unknown,
            _ => {}
        }
        let (project, storage, ids) = (self.project, self.storage, identity());
        let made = self
            .boundaries
            .last()
            .map(|last| version::completed(project, storage, &ids, job.config, last));
        match (made, version::version(project, storage, &ids, job.name)) {
            (Some(Ok(made)), Ok(now)) if made == now => Basis::Present,
            (Some(Ok(made)), _) => Basis::Past(made),
            _ => Basis::Unknown,
        }
    }
}

fn is_same(a: &Digest, b: &Digest) -> bool {
    a.whole() == b.whole()
}

/// Returns identity ID maps. Inside the container's user namespace, file owners already appear as container
/// IDs.
fn identity() -> IdMaps {
    let map = IdMap(vec![IdMapping {
        inside: 0,
        outside: 0,
        count: u32::MAX,
    }]);
    IdMaps {
        uid: map.clone(),
        gid: map,
        method: MapMethod::Direct,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::process;

    const A: Version = Version([1; 64]);
    const B: Version = Version([2; 64]);
    const C: Version = Version([3; 64]);

    #[test]
    fn an_image_has_the_version_of_what_it_is_made_of() {
        for (basis, before, after, version) in [
            (Basis::Planned, Some(A), Some(A), Some(A)),
            // The files changed after the step read them.
            (Basis::Planned, Some(A), Some(B), Some(A)),
            (Basis::Planned, Some(A), None, Some(A)),
            (Basis::Present, Some(A), Some(B), Some(B)),
            (Basis::Present, None, Some(B), Some(B)),
            // The files changed and were then reverted.
            (Basis::Past(C), Some(A), Some(A), Some(C)),
            (Basis::Mixed, Some(A), Some(A), None),
            (Basis::Unknown, Some(A), Some(A), Some(A)),
            (Basis::Unknown, Some(A), Some(B), None),
            (Basis::Unknown, None, Some(B), Some(B)),
        ] {
            assert_eq!(
                basis.version(before, after),
                version,
                "{basis:?} {before:?} {after:?}"
            );
        }
    }

    #[test]
    fn what_is_sent_arrives() {
        for basis in [
            Basis::Planned,
            Basis::Present,
            Basis::Past(C),
            Basis::Mixed,
            Basis::Unknown,
        ] {
            let (read, write) = process::pipe().unwrap();
            basis.send(write).unwrap();
            assert_eq!(Basis::receive(read), basis);
        }
        let (read, write) = process::pipe().unwrap();
        drop(write);
        assert_eq!(Basis::receive(read), Basis::Unknown);
    }
}
