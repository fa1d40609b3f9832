//! The build steps. Each step is in a file named after its YAML tag. The file defines the step's
//! configuration keys, its contribution to the container's version hash, its build action and its checks.
//!
//! To add a step, create its file in the directory for its category. Then declare the module here and add the
//! type to the `steps!` list. If the step needs the image of another container, also add it to
//! [`SetupStep::container`]. The category directories also contain helper modules that several steps share.

pub mod archives {
    //! Steps that download files and unpack archives.
    pub mod download;
    pub mod tar;
    pub mod tar_install;
    pub mod unpack;
    pub mod unzip;
}
pub mod containers {
    //! Steps that use other containers, images or configuration files.
    pub mod build;
    pub mod container;
    pub mod dockerfile;
    pub mod from_image;
    pub mod sub_config;
}
pub mod files {
    //! Steps that create, copy or remove files and directories.
    pub mod cache_dirs;
    pub mod copy;
    pub mod depends;
    pub mod empty_dir;
    pub mod ensure_dir;
    pub mod remove;
    pub mod text;
}
pub mod node {
    //! Steps that install JavaScript packages.
    pub mod host_config;
    pub mod lock;
    pub mod manifest;
    pub mod modules;
    pub mod npm;
    pub mod npm_config;
    pub mod npm_dependencies;
    pub mod npm_install;
    pub mod staging;
    pub mod yarn;
    pub mod yarn_dependencies;
}
pub mod packages {
    //! Steps that install packages of the image's Linux distribution.
    pub mod build_deps;
    pub mod install;
    pub mod repo;
}
pub mod php {
    //! Steps that install PHP packages.
    pub mod composer;
    pub mod composer_config;
    pub mod composer_dependencies;
    pub mod composer_install;
}
pub mod programs {
    //! Steps that run commands or set environment variables.
    pub mod cmd;
    pub mod env;
    mod home_check;
    pub mod run_as;
    pub mod sh;
}
pub mod python {
    //! Steps that install Python packages.
    pub mod host_config;
    pub mod missing_dependencies;
    pub mod pip;
    pub mod pip_config;
    pub mod py2_install;
    pub mod py2_requirements;
    pub mod py3_install;
    pub mod py3_requirements;
    pub mod requirements;
}
pub mod repositories {
    //! Steps that fetch files from version control repositories.
    pub mod address;
    pub mod checkout;
    pub mod clone;
    pub mod config_checkout;
    pub mod git;
    pub mod git_command;
    pub mod git_describe;
    pub mod git_install;
    mod local;
    pub mod submodules;
}
pub mod ruby {
    //! Steps that install Ruby packages.
    pub mod gem_bundle;
    pub mod gem_config;
    pub mod gem_install;
    pub mod gemfile;
    pub mod gems;
}
pub mod systems {
    //! Steps that install a Linux distribution and configure its package repositories.
    pub mod alpine;
    pub mod alpine_repo;
    pub mod apt;
    pub mod apt_trust;
    pub mod debian;
    pub mod debian_release;
    pub mod ubuntu;
    pub mod ubuntu_ppa;
    pub mod ubuntu_release;
    pub mod ubuntu_repo;
    pub mod ubuntu_universe;
}

use std::path::PathBuf;

use common::config::keys as declared;
use common::config::keys::HasConfigSchema;
use common::config::redact::redact_url_credentials;
use common::config::schema::{ConfigValueSchema, YamlTagSchema, variant};
use serde::de::DeserializeOwned;
use serde_derive::{Deserialize, Serialize};

// Re-exports that most step modules need.
pub use super::builder::ImageBuilder;
pub use crate::images::version::{VersionHashError, VersionHashInputEncoder};
pub(crate) use common::config::keys::keys;
pub use vagga_base::failure::{IoErrorContextExt, VaggaError};

/// The behaviour of a build step. The step's YAML keys are the fields of the implementing type, declared with
/// `keys!`.
pub trait BuildStep {
    /// Adds the step's inputs to the container's version hash. Built images are looked up by this hash, so
    /// the way in which an existing step is hashed must never change.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError>;

    /// Runs the step.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError>;

    /// Returns the revision of the step's implementation. Increment it when a fix changes the step's output
    /// for the same configuration. This invalidates the cached layers of this step and later steps, but no
    /// others.
    fn revision(&self) -> u32 {
        0
    }

    /// Restores the step's effect on the builder's in-memory state, such as environment variables, without
    /// running the step. Called when a container is based on an image that was built with this step.
    fn replay(&self, _: &mut ImageBuilder) -> Result<(), VaggaError> {
        Ok(())
    }

    /// Returns the step's main value for display, such as a script, a name or a URL.
    fn title(&self) -> String {
        String::new()
    }

    /// Returns the project files and directories that the step reads. `vagga check` warns if one is missing.
    fn project_files(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Returns whether the paths that `project_files` returns may be symlinks. If so, the step uses the
    /// symlinks themselves and does not follow them.
    fn accepts_symlinks(&self) -> bool {
        false
    }

    /// Returns whether the step runs arbitrary programs, such as user scripts or the install scripts of
    /// packages. Earlier pip, npm or similar steps may have postponed installing compilers and headers. Those
    /// are installed before such a step, because its programs may need them.
    fn runs_programs(&self) -> bool {
        false
    }

    /// Returns whether the step never writes to the project directory, either directly or through
    /// user-specified programs.
    fn never_writes_to_project(&self) -> bool {
        false
    }
}

/// Generates the `SetupStep` enum from three lists of `YAML tag => type` entries: steps whose YAML tag takes
/// a value, steps whose tag takes none, and internal steps that cannot be written in YAML.
macro_rules! steps {
    (
        [$($tag:ident => $folder:ident::$file:ident::$step:ident,)*],
        [$($word_tag:ident => $word_folder:ident::$word_file:ident::$word:ident,)*],
        [$($inner_tag:ident => $inner_folder:ident::$inner_file:ident::$inner:ident,)*]
    ) => {
        $(pub use $folder::$file::$step;)*
        $(pub use $inner_folder::$inner_file::$inner;)*

        /// A step in a container's `setup` list, with one variant for each YAML tag.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        #[allow(clippy::large_enum_variant, reason = "a container has few steps, which are rarely moved")]
        pub enum SetupStep {
            $($tag($step),)*
            $($word_tag,)*
            $($inner_tag($inner),)*
        }

        impl SetupStep {
            /// Returns the step's YAML tag. The tag also identifies the step in the container's version hash.
            pub fn name(&self) -> &'static str {
                match self {
                    $(SetupStep::$tag(_) => stringify!($tag),)*
                    $(SetupStep::$word_tag => stringify!($word_tag),)*
                    $(SetupStep::$inner_tag(_) => stringify!($inner_tag),)*
                }
            }
        }

        impl std::ops::Deref for SetupStep {
            type Target = dyn BuildStep;

            fn deref(&self) -> &(dyn BuildStep + 'static) {
                match self {
                    $(SetupStep::$tag(step) => step,)*
                    $(SetupStep::$word_tag => &$word_folder::$word_file::$word,)*
                    $(SetupStep::$inner_tag(step) => step,)*
                }
            }
        }

        const TAGS: &[YamlTagSchema] = &[
            $(variant(stringify!($tag), $step::KIND, $step::ABOUT),)*
            $(variant(
                stringify!($word_tag),
                $word_folder::$word_file::$word::KIND,
                $word_folder::$word_file::$word::ABOUT,
            ),)*
        ];
    };
}

steps!(
    [
        Alpine => systems::alpine::AlpineStep,
        AlpineRepo => systems::alpine_repo::AlpineRepoStep,
        Debian => systems::debian::DebianStep,
        DebianRelease => systems::debian_release::DebianReleaseStep,
        FromImage => containers::from_image::FromImageStep,
        Dockerfile => containers::dockerfile::DockerfileStep,
        Ubuntu => systems::ubuntu::UbuntuStep,
        UbuntuRelease => systems::ubuntu_release::UbuntuReleaseStep,
        UbuntuRepo => systems::ubuntu_repo::UbuntuRepoStep,
        UbuntuPPA => systems::ubuntu_ppa::UbuntuPPAStep,
        AptTrust => systems::apt_trust::AptTrustStep,
        Repo => packages::repo::RepoStep,
        Install => packages::install::InstallStep,
        BuildDeps => packages::build_deps::BuildDepsStep,
        Git => repositories::git::GitStep,
        GitInstall => repositories::git_install::GitInstallStep,
        GitDescribe => repositories::git_describe::GitDescribeStep,
        PipConfig => python::pip_config::PipConfigStep,
        Py2Install => python::py2_install::Py2InstallStep,
        Py2Requirements => python::py2_requirements::Py2RequirementsStep,
        Py3Install => python::py3_install::Py3InstallStep,
        Py3Requirements => python::py3_requirements::Py3RequirementsStep,
        NpmConfig => node::npm_config::NpmConfigStep,
        NpmInstall => node::npm_install::NpmInstallStep,
        NpmDependencies => node::npm_dependencies::NpmDependenciesStep,
        YarnDependencies => node::yarn_dependencies::YarnDependenciesStep,
        GemConfig => ruby::gem_config::GemConfigStep,
        GemInstall => ruby::gem_install::GemInstallStep,
        GemBundle => ruby::gem_bundle::GemBundleStep,
        ComposerConfig => php::composer_config::ComposerConfigStep,
        ComposerInstall => php::composer_install::ComposerInstallStep,
        ComposerDependencies => php::composer_dependencies::ComposerDependenciesStep,
        Tar => archives::tar::TarStep,
        TarInstall => archives::tar_install::TarInstallStep,
        Unzip => archives::unzip::UnzipStep,
        Download => archives::download::DownloadStep,
        Text => files::text::TextStep,
        Copy => files::copy::CopyStep,
        Depends => files::depends::DependsStep,
        EnsureDir => files::ensure_dir::EnsureDirStep,
        EmptyDir => files::empty_dir::EmptyDirStep,
        Remove => files::remove::RemoveStep,
        CacheDirs => files::cache_dirs::CacheDirsStep,
        Sh => programs::sh::ShStep,
        Cmd => programs::cmd::CmdStep,
        RunAs => programs::run_as::RunAsStep,
        Env => programs::env::EnvStep,
        Container => containers::container::BaseContainerStep,
        Build => containers::build::CopyFromContainerStep,
        SubConfig => containers::sub_config::SubConfigStep,
    ],
    [UbuntuUniverse => systems::ubuntu_universe::UbuntuUniverseStep,],
    [Instruction => containers::dockerfile::DockerfileInstructionStep,]
);

impl HasConfigSchema for SetupStep {
    const KIND: ConfigValueSchema = ConfigValueSchema::Tagged {
        variants: TAGS,
        default: None,
    };
}

impl SetupStep {
    /// Runs the step. Earlier steps may have postponed installing distribution packages such as compilers. If
    /// this step runs programs, those packages are installed first.
    pub(super) fn execute(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        if self.runs_programs() && b.state.distribution.is_some() {
            b.install_deferred_features()?;
        }
        if b.force_rebuild && self.exposes_project() && !b.project.release.omits_untracked_files() {
            super::release_checkout::record_forced_step(b.project, self)?;
        }
        self.build(b)
    }

    /// Returns whether the step can run programs that read any file below `/work`.
    pub fn exposes_project(&self) -> bool {
        use SetupStep::{Py2Install, Py2Requirements, Py3Install, Py3Requirements, SubConfig};
        self.runs_programs()
            || matches!(
                self,
                Py2Install(_) | Py2Requirements(_) | Py3Install(_) | Py3Requirements(_) | SubConfig(_)
            )
    }

    /// Returns the step's YAML tag followed by the beginning of its main value, such as a script or URL. Used
    /// in progress output, timings, layer titles and errors.
    pub fn describe(&self) -> String {
        const MAX_CHARS: usize = 60;
        let line: String = redact_url_credentials(&self.title())
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        let mut text = match self {
            SetupStep::Instruction(_) => line,
            _ => format!("!{} {line}", self.name()),
        };
        if let Some((cut, _)) = text.char_indices().nth(MAX_CHARS) {
            text.truncate(cut);
            text.push('…');
        }
        text.trim_end().to_string()
    }

    /// Returns whether `message` already names the image, archive or repository that this step fetches.
    pub fn is_source_named_in(&self, message: &str) -> bool {
        let fetches = matches!(
            self.name(),
            "FromImage" | "Tar" | "TarInstall" | "Unzip" | "Download" | "Git" | "GitInstall"
        );
        fetches && message.contains(&self.title())
    }
}

/// Restores the builder's in-memory state from the `steps` of a base container, in order, without running
/// them.
pub fn replay_all(b: &mut ImageBuilder, steps: &[SetupStep]) -> Result<(), VaggaError> {
    steps.iter().try_for_each(|step| step.replay(b))
}

/// Writes the lists of packages that language package managers, such as pip and npm, have installed. This
/// must run before those package managers are removed from the image as build dependencies.
pub fn finish(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    python::pip::finish(b)?;
    node::npm::finish(b)?;
    ruby::gems::finish(b)?;
    php::composer::finish(b)
}

/// Returns the settings of the most recent configuration step, such as `!PipConfig` or `!NpmConfig`, or the
/// defaults if `last` is `None`.
fn settings<T: HasConfigSchema + Clone + DeserializeOwned>(last: &Option<T>) -> Result<T, VaggaError> {
    match last {
        Some(settings) => Ok(settings.clone()),
        None => declared::defaults().map_err(|e| VaggaError::new(e.to_string())),
    }
}

/// The default script for steps that build unpacked sources.
const MAKE_INSTALL: &str = "./configure --prefix=/usr\nmake\nmake install\n";

#[cfg(test)]
mod tests;
