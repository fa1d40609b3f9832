//! Defines the package management interface through which build steps install packages without depending on
//! the image's Linux distribution.

use serde_derive::{Deserialize, Serialize};
use vagga_base::failure::VaggaError;

use super::builder::ImageBuilder;
use crate::images::build::alpine::system::{AlpinePackageManager, AlpinePackageManagerSnapshot};
use crate::images::build::debian::system::AptPackageManager;

/// A tool or runtime from the image's Linux distribution, such as Python or a compiler, that a build step for
/// pip, npm or a similar package manager needs. It is independent of the distribution's package names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RequiredDistroTool {
    /// A C compiler, make and the C library headers. Build-time only.
    BuildTools,
    /// CA certificates. Build-time only.
    Https,
    /// The Python 2 interpreter, which stays in the image.
    Python2,
    /// The Python 3 interpreter, which stays in the image.
    Python3,
    /// Python 2 headers. Build-time only.
    Python2Dev,
    /// Python 3 headers. Build-time only.
    Python3Dev,
    /// pip for Python 3. Build-time only.
    Pip3,
    /// Node.js and npm, which stay in the image.
    Node,
    /// Node.js headers. Build-time only.
    NodeDev,
    /// The PHP interpreter, which stays in the image.
    Php,
    /// PHP headers. Build-time only.
    PhpDev,
    /// Composer. Build-time only.
    Composer,
    /// Composer, installed so that it stays in the image.
    ComposerToKeep,
    /// The Ruby interpreter, which stays in the image.
    Ruby,
    /// Ruby headers. Build-time only.
    RubyDev,
    /// Bundler. It stays in the image because gem executables load it.
    Bundler,
    /// The Git client. Build-time only.
    Git,
    /// The Mercurial client. Build-time only.
    Mercurial,
}

impl RequiredDistroTool {
    /// Returns whether the packages that provide this tool are needed only during the build and are removed
    /// at its end.
    pub fn is_build_only(self) -> bool {
        use RequiredDistroTool::*;
        matches!(
            self,
            BuildTools
                | Https
                | Python2Dev
                | Python3Dev
                | Pip3
                | NodeDev
                | PhpDev
                | Composer
                | RubyDev
                | Git
                | Mercurial
        )
    }
}

/// The package management operations of a base system (Debian, Ubuntu or Alpine).
///
/// Call these methods through `ImageBuilder::with_distribution`. It temporarily takes the package manager out
/// of the `ImageBuilder`, so that both can be borrowed mutably.
pub trait DistroPackageManager {
    /// Returns a name for messages, such as `Debian bookworm`.
    fn name(&self) -> String;
    /// Installs `packages` permanently, in the given order and in a single package manager transaction.
    fn install(&mut self, b: &mut ImageBuilder, packages: &[String]) -> Result<(), VaggaError>;
    /// Installs `packages` for the build only. `finish` removes them unless they were also installed
    /// permanently.
    fn build_deps(&mut self, b: &mut ImageBuilder, packages: &[String]) -> Result<(), VaggaError>;
    /// Implements `!Repo`. `repo` has the form `[suite-or-branch/]component`.
    fn add_repo(&mut self, b: &mut ImageBuilder, repo: &str) -> Result<(), VaggaError>;
    /// Installs the packages that provide `feature`, a tool such as Python or a compiler.
    fn ensure_feature(&mut self, b: &mut ImageBuilder, feature: RequiredDistroTool)
    -> Result<(), VaggaError>;
    /// Returns whether npm is unusable on this system, so that yarn must be installed without it.
    fn lacks_npm(&self) -> bool {
        false
    }
    /// Returns the packages that are known to be installed only for the build, including their dependencies.
    fn build_only_packages(&self) -> Vec<String> {
        Vec::new()
    }
    /// Finishes the build by removing build dependencies, writing the package list and cleaning up.
    fn finish(&mut self, b: &mut ImageBuilder) -> Result<(), VaggaError>;
    /// Records the packages of an `!Install` step without installing them. This is used when a container is
    /// based on another container's image, which already has the packages.
    fn replay_install(&mut self, _packages: &[String]) {}
    /// Returns the package management state that a later build needs to resume after the current build step,
    /// or `None` if resuming is not possible.
    fn save(&self) -> Option<DistroPackageManagerSnapshot> {
        None
    }
    /// Returns this system as an `AptPackageManager`, for steps that exist only on Debian and Ubuntu.
    fn as_apt(&mut self) -> Option<&mut AptPackageManager> {
        None
    }
    /// Returns this system as an `AlpinePackageManager`, for steps that exist only on Alpine.
    fn as_alpine(&mut self) -> Option<&mut AlpinePackageManager> {
        None
    }
}

/// The state of a distribution's package manager, stored with a cached image layer so that a later build can
/// resume from that layer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum DistroPackageManagerSnapshot {
    /// Debian or Ubuntu.
    Apt(AptPackageManager),
    Alpine(AlpinePackageManagerSnapshot),
}

impl DistroPackageManagerSnapshot {
    /// Recreates the package manager from its saved state when a build resumes from a cached image layer.
    ///
    /// When this is called, the root filesystem has all of the distribution's files, and the caches are
    /// mounted. However, `/run` is empty, host directories are not mounted, and previously downloaded package
    /// indexes may be outdated.
    pub fn restore(self, b: &mut ImageBuilder) -> Result<Box<dyn DistroPackageManager>, VaggaError> {
        match self {
            DistroPackageManagerSnapshot::Apt(system) => Ok(Box::new(system.resume(b)?)),
            DistroPackageManagerSnapshot::Alpine(saved) => Ok(Box::new(AlpinePackageManager::resume(saved)?)),
        }
    }
}
