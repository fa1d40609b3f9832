//! The state that build steps pass on to later steps and to finalization.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};

use super::distro::{DistroPackageManager, RequiredDistroTool};
use super::step::node::npm::DetectedNpmTool;
use super::step::python::pip::DetectedPipTool;
use super::step::{ComposerConfigStep, GemConfigStep, NpmConfigStep, PipConfigStep};
use crate::vagga::failure::VaggaError;
use crate::vagga::storage::ImageStartupConfig;

/// State that is shared between the steps of a build. A derived container restores it by replaying the steps
/// of its base container.
#[derive(Default)]
pub struct AccumulatedBuildSettings {
    /// The active base system, if one has been installed.
    pub distribution: Option<Box<dyn DistroPackageManager>>,
    /// Paths to delete at the end of the build (`!Remove`).
    pub remove: BTreeSet<PathBuf>,
    /// Directories to empty at the end of the build (`!EmptyDir`), in addition to `/tmp` and `/var/tmp`.
    pub empty: BTreeSet<PathBuf>,
    /// Paths of possible source files that steps have written, for example `!Git` and `!Text`. Later steps
    /// may compile these files. Plain copies are not listed.
    pub sources: BTreeSet<PathBuf>,
    /// Directories to create at the end of the build (`!EnsureDir`), in addition to the standard ones.
    pub ensure: BTreeSet<PathBuf>,
    /// Environment variables from the base image (`!FromImage`), which apply to the container's commands.
    pub image_environ: BTreeMap<String, String>,
    /// The image's startup configuration, from `!FromImage` or `!Dockerfile`.
    pub startup: ImageStartupConfig,
    /// The latest modification time copied with `preserve-times`, in seconds since the Unix epoch, or 0 if
    /// there is none.
    pub newest_preserved_time: i64,
    /// State shared between Dockerfile instructions, or `None` if the build has none.
    pub docker: Option<DockerfileBuildTimeSettings>,
    /// Settings from the most recent `!PipConfig` step.
    pub pip: Option<PipConfigStep>,
    /// The pip installations that steps have used, one for each Python interpreter.
    pub pips: Vec<DetectedPipTool>,
    /// Settings from the most recent `!NpmConfig` step.
    pub npm: Option<NpmConfigStep>,
    /// Settings from the most recent `!GemConfig` step.
    pub gem: Option<GemConfigStep>,
    /// Settings from the most recent `!ComposerConfig` step.
    pub composer: Option<ComposerConfigStep>,
    /// The package managers whose installed packages are listed at the end of the build.
    pub used: UsedPackageManagers,
    /// Keys of the layers that contain only build-time packages.
    pub tools: BTreeSet<String>,
    /// The base system features that language steps require. The value is `true` if the feature is installed,
    /// and `false` if it is deferred until a program could use it. See `tools.rs`.
    pub features: BTreeMap<RequiredDistroTool, bool>,
}

/// The language package managers that build steps have used.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct UsedPackageManagers {
    /// The npm installation that was used.
    pub npm: Option<DetectedNpmTool>,
    /// The `gem` command that was used.
    pub gem: Option<String>,
    /// Directories with a `composer.json` whose packages Composer has installed.
    pub composer: BTreeSet<PathBuf>,
}

/// Build-time state that Dockerfile instructions pass on to later instructions. Settings that stay with the
/// image are in `AccumulatedBuildSettings::startup`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DockerfileBuildTimeSettings {
    /// The shell set by `SHELL`, or an empty list for the default shell.
    pub shell: Vec<String>,
    /// Values of the `ARG` variables in the current stage.
    pub arguments: BTreeMap<String, String>,
    /// Whether the current stage has its own `CMD`, which `ENTRYPOINT` must then not reset.
    pub has_command: bool,
}

impl AccumulatedBuildSettings {
    /// Sets the active base system. Fails if the container already has one.
    pub fn set_distribution(&mut self, new: Box<dyn DistroPackageManager>) -> Result<(), VaggaError> {
        if let Some(old) = &self.distribution {
            return Err(VaggaError::new(format!(
                "cannot install {}: this container is already based on {}; use only one base system step",
                new.name(),
                old.name()
            )));
        }
        self.distribution = Some(new);
        Ok(())
    }
}
