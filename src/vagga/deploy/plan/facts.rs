//! The questions that the planner may ask about the checkout and the images. No method changes anything.
//!
//! `crate::facts` answers them from the disk and from git. All project paths are relative to the project directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use common::lithos_config::checkout::FileTree;
use sys::fs::FileKind;
use vagga_base::failure::VaggaError;
use vagga_base::ids::ContainerIdMaps;
use vagga_base::selection::ProjectFileSelection;
use vagga_compose::ComposeProject;
use vagga_compose::variables::ComposeHostInputs;
use vagga_project::config::{ServiceSpec, VaggaProject};
use vagga_project::container::account::ImageUserAccount;
use vagga_project::storage::ImageStartupConfig;
use vagga_run::planning::image_command;

use crate::lithos::release_mounts::FileOwner;

/// Decides whether the text of a file is the one that a search looks for.
pub type TextMatcher<'a> = &'a dyn Fn(&str) -> bool;

pub trait CheckoutFacts {
    fn git(&self) -> &dyn GitFacts;

    /// Returns the inputs with which a deployment reads Compose files. Variable files outside `deployed_paths` are private.
    fn compose_inputs(&self, deployed_paths: Vec<PathBuf>) -> ComposeHostInputs;
    fn load_compose(&self, files: &[String], host: ComposeHostInputs) -> Result<ComposeProject, VaggaError>;
    /// Returns the project with the services of `compose` in place of its own.
    fn load_project_with(&self, compose: ComposeProject) -> Result<VaggaProject, VaggaError>;
    /// Returns the name of the Compose override file that a hint should use.
    fn override_file_name(&self) -> String;
    /// Finds a template, such as `.env.example`, for the missing file `path`.
    fn find_template(&self, path: &str) -> Option<String>;
    /// Returns the files that are named like environment files. `tracked` limits the search of other directories.
    fn find_env_files(&self, tracked: &BTreeSet<PathBuf>) -> BTreeSet<String>;

    fn exists(&self, path: &Path) -> bool;
    /// Returns the project path of `path` without symlinks. Fails if it is missing or outside the project.
    fn resolve(&self, path: &Path) -> Result<PathBuf, VaggaError>;
    fn entry(&self, path: &Path) -> Option<LocalEntry>;
    fn list_dir(&self, path: &Path) -> Option<Vec<OsString>>;
    fn read(&self, path: &Path) -> Result<Vec<u8>, VaggaError>;
    /// Returns the selected files below `dir`, relative to it.
    fn file_tree(&self, dir: &Path, selection: &ProjectFileSelection) -> std::io::Result<FileTree>;
    /// Returns the first small file at or below `paths` that `matches`.
    fn find_text(&self, paths: &[&Path], matches: TextMatcher) -> Option<PathBuf>;

    /// Like [`Self::entry`], for the source of a bind mount outside the project.
    fn host_entry(&self, path: &Path) -> Option<LocalEntry>;
    /// Returns the value of `VAGGAENV_NAME` or `NAME` in the user's shell. It must not change a release.
    fn shell_variable(&self, name: &str) -> Option<String>;
    /// Returns the POSIX rule of a time zone such as `Europe/Berlin`.
    fn time_zone_rule(&self, name: &str) -> Result<String, String>;
}

pub struct LocalEntry {
    pub is_dir: bool,
    pub size: u64,
    pub modified: Option<SystemTime>,
    /// Whether a file is not empty, or a directory holds more than placeholders such as `.gitkeep`.
    pub has_content: bool,
}

/// The lists omit deploy files and `.vagga`.
pub trait GitFacts {
    /// Returns `None` if git cannot list the project.
    fn tracked_files(&self) -> Option<Vec<PathBuf>>;
    /// Lists the submodules that this checkout lacks.
    fn missing_submodules(&self) -> Vec<PathBuf>;
    /// Lists the files that git neither tracks nor ignores.
    fn forgotten_files(&self) -> Vec<PathBuf>;
    /// Lists the untracked and the ignored files. A directory without tracked files is one entry.
    fn untracked_paths(&self) -> Vec<PathBuf>;
    /// Lists the files of Git LFS whose contents this checkout lacks.
    fn lfs_pointers(&self) -> Vec<PathBuf>;
    fn is_ignored(&self, path: &Path) -> bool;
    /// Lists the tracked files at `path` whose contents differ from `commit`. A shallow clone may lack that commit,
    /// and then has no such files.
    fn modified_since(&self, commit: &str, path: &Path) -> Vec<PathBuf>;
}

/// The result of building the containers that a [`ReleaseDraft`](super::ReleaseDraft) asks for.
#[derive(Default)]
pub struct BuiltImages {
    /// The images by container.
    pub images: BTreeMap<String, ImageFacts>,
    /// The failed builds that a missing environment file or an untracked file may explain.
    pub failures: Vec<VaggaError>,
}

pub struct ImageFacts {
    /// The image's metadata, with the ports that the project's Dockerfile exposes.
    pub startup: ImageStartupConfig,
    /// The variables of the image, and of an `environ-file` inside it.
    pub environ: BTreeMap<String, String>,
    pub ids: ContainerIdMaps,
    pub files: Box<dyn ImageFiles>,
}

impl ImageFacts {
    /// Returns `info` with the program and the user that it has in this image.
    pub fn resolve_command(&self, info: &ServiceSpec) -> Result<ServiceSpec, VaggaError> {
        image_command::resolve_startup(info, &self.startup, &self.ids, &[], |user| {
            self.files.find_user(user)
        })
    }
}

pub trait ImageFiles {
    /// A path in a private directory is taken for a directory.
    fn kind(&self, path: &Path) -> Option<FileKind>;
    fn owner(&self, path: &Path) -> Option<FileOwner>;
    /// Returns whether `path` is a directory that is not empty.
    fn has_files_in(&self, path: &Path) -> bool;
    /// Returns a digest of the names and contents of the files below the directory `path`, unless it has none.
    fn content_digest(&self, path: &Path) -> Option<String>;
    /// Returns whether both paths exist, and symlinks lead them to one entry.
    fn is_same_entry(&self, first: &Path, second: &Path) -> bool;
    /// Looks up `USER[:GROUP]`.
    fn find_user(&self, user: &str) -> Result<ImageUserAccount, String>;
    /// See [`CheckoutFacts::find_text`].
    fn find_text(&self, paths: &[&Path], matches: TextMatcher) -> Option<PathBuf>;
}
