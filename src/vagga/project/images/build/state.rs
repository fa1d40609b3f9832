//! The state that build steps pass on to later steps and to finalization.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};
use vagga_base::failure::VaggaError;

use super::distro::{DistroPackageManager, RequiredDistroTool};
use super::dockerfile::git_history::GitLinks;
use super::step::node::npm::DetectedNpmTool;
use super::step::python::pip::DetectedPipTool;
use super::step::{ComposerConfigStep, GemConfigStep, NpmConfigStep, PipConfigStep};
use crate::config::project::ImagePulls;
use crate::storage::ImageStartupConfig;

/// State that is shared between the steps of a build. If a container is based on another container's image,
/// the state is reconstructed by calling `BuildStep::replay` for each of that container's steps.
///
/// Cached layers store this struct, so a new field needs a serde default.
#[derive(Default, Serialize, Deserialize)]
pub struct AccumulatedBuildSettings {
    /// The package manager of the image's Linux distribution, or `None` if no distribution has been
    /// installed.
    #[serde(skip)]
    pub distribution: Option<Box<dyn DistroPackageManager>>,
    /// Paths to delete at the end of the build (`!Remove`).
    pub remove: BTreeSet<PathBuf>,
    /// Directories to empty at the end of the build (`!EmptyDir`), in addition to `/tmp` and `/var/tmp`.
    pub empty: BTreeSet<PathBuf>,
    /// Paths written by build steps such as `!Git` and `!Text`, which later steps may compile as source
    /// files. Files copied by `!Copy` are not listed.
    pub sources: BTreeSet<PathBuf>,
    /// Directories to create at the end of the build (`!EnsureDir`), in addition to those that every image
    /// has, such as `/dev` and `/tmp`.
    pub ensure: BTreeSet<PathBuf>,
    /// Environment variables from the base image (`!FromImage`), which apply to the container's commands.
    pub image_environ: BTreeMap<String, String>,
    /// The registry images that the steps have downloaded.
    pub pulls: ImagePulls,
    /// The image's settings for starting a container, such as its entry point and volumes. They come from a
    /// `!FromImage` or `!Dockerfile` step.
    pub startup: ImageStartupConfig,
    /// The latest modification time of any file that was copied with the `preserve-times` option, in seconds
    /// since the Unix epoch. 0 if there is no such file.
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
    /// The language package managers, such as npm and gem, that build steps have used. Their installed
    /// packages are listed at the end of the build.
    pub used: UsedPackageManagers,
    /// Cache keys of the image layers that contain only build-time packages, such as compilers.
    pub tools: BTreeSet<String>,
    /// The distribution's tools, such as Python or a compiler, that build steps for pip, npm and similar
    /// package managers require. The value is `true` if the tool is installed, and `false` if its
    /// installation is postponed until a program could use it. See `tools.rs`.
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
    /// Values of the `ARG` variables of the current stage and its base stages.
    pub arguments: BTreeMap<String, String>,
    /// Whether the current Dockerfile stage has its own `CMD`. An `ENTRYPOINT` instruction clears only a
    /// `CMD` that was inherited from the base image.
    pub has_command: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub git_links: GitLinks,
}

impl AccumulatedBuildSettings {
    /// Sets the package manager of the image's Linux distribution. Fails if the image already has a
    /// distribution.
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
