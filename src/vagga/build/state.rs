//! What steps leave behind for later steps and for the end of the build.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};

use super::distro::{Distribution, Feature};
use super::step::node::npm::Npm;
use super::step::python::pip::Pip;
use super::step::{ComposerConfig, GemConfig, NpmConfig, PipConfig};
use crate::vagga::failure::Failure;
use crate::vagga::storage::Startup;

/// The build's memory from step to step. A derived container restores it by replaying the base's steps.
#[derive(Default)]
pub struct State {
    /// The active base system.
    pub distribution: Option<Box<dyn Distribution>>,
    /// Paths to delete at the end (`!Remove`).
    pub remove: BTreeSet<PathBuf>,
    /// Directories to empty at the end (`!EmptyDir`), besides `/tmp` and `/var/tmp`.
    pub empty: BTreeSet<PathBuf>,
    /// What steps have written, besides copies, that programs of later steps may compile.
    pub sources: BTreeSet<PathBuf>,
    /// Directories that must exist at the end (`!EnsureDir`), besides the standard ones.
    pub ensure: BTreeSet<PathBuf>,
    /// Variables of the image that this one is made of (`!FromImage`), for its commands.
    pub image_environ: BTreeMap<String, String>,
    /// How this image starts (`!FromImage`, `!Dockerfile`).
    pub startup: Startup,
    /// The latest modification time that `preserve-times` has copied, in seconds since 1970; 0 if there is none.
    pub newest_preserved_time: i64,
    /// What instructions of a Dockerfile leave to later ones; `None`: there were none.
    pub docker: Option<Docker>,
    /// The last `!PipConfig`.
    pub pip: Option<PipConfig>,
    /// Interpreters whose pip was used.
    pub pips: Vec<Pip>,
    /// The last `!NpmConfig`.
    pub npm: Option<NpmConfig>,
    /// The last `!GemConfig`.
    pub gem: Option<GemConfig>,
    /// The last `!ComposerConfig`.
    pub composer: Option<ComposerConfig>,
    /// Package managers whose packages are listed at the end.
    pub used: Used,
    /// Keys of layers with nothing but packages for the build.
    pub tools: BTreeSet<String>,
    /// What steps of languages count on: true when it is installed, false when it comes before the first program
    /// that could use it, see `tools.rs`.
    pub features: BTreeMap<Feature, bool>,
}

/// Package managers that steps have used.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Used {
    /// npm as it was found.
    pub npm: Option<Npm>,
    /// The gem command.
    pub gem: Option<String>,
    /// Directories with a `composer.json` whose packages composer has installed.
    pub composer: BTreeSet<PathBuf>,
}

/// See [`State::docker`]. What belongs to the image is in [`State::startup`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Docker {
    /// `SHELL`, if it was said.
    pub shell: Vec<String>,
    /// Values of `ARG` in this stage.
    pub arguments: BTreeMap<String, String>,
    /// This stage has a `CMD` of its own, which an `ENTRYPOINT` leaves alone.
    pub has_command: bool,
}

impl State {
    /// Activates a base system; a second one is an error that names both.
    pub fn set_distribution(&mut self, new: Box<dyn Distribution>) -> Result<(), Failure> {
        if let Some(old) = &self.distribution {
            return Err(Failure::new(format!(
                "cannot install {}: this container is already based on {}; use only one base system step",
                new.name(),
                old.name()
            )));
        }
        self.distribution = Some(new);
        Ok(())
    }
}
