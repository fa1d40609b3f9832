//! The `!SubConfig` build step, which includes the steps of a container from another configuration file.

use std::io;
use std::path::{Path, PathBuf};

use common::config::YamlDocument;
use common::config::document::{read_inside, symlink_escape_message};
use common::config::schema::{ConfigKeyDefault, RELATIVE};
use sys::path::{ConfinedRootDir, is_escape_error};

use crate::config::{self, ProjectConfig};
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, SetupStep, VaggaError, VersionHashError,
    VersionHashInputEncoder, keys, replay_all,
};

keys! {
    /// Runs the build steps of a container defined in another configuration file.
    pub struct SubConfigStep {
        /// Location of the configuration file: the project, a container or a Git repository.
        source: SubConfigFileLocation = ConfigKeyDefault::Tag("Directory"),
        /// Path of the configuration file that defines the container.
        path: PathBuf as RELATIVE = "vagga.yaml",
        /// Name of the container in that file.
        container: String,
    }
}

keys! {
    /// Location of the configuration file for `!SubConfig`.
    pub enum SubConfigFileLocation {
        /// The file is in the project.
        Directory,
        /// The file is in the image of this container.
        Container(String),
        /// The file is in a Git repository. It is fetched by the first build, and again by `vagga build
        /// --force`.
        Git(SubConfigRepository),
    }
}

keys! {
    /// The file is in a Git repository. It is fetched by the first build, and again by `vagga build
    /// --force`.
    pub struct SubConfigRepository {
        /// Repository URL, or a directory in the project (`./NAME`).
        url: String,
        /// Commit or tag to check out.
        revision: Option<String>,
        /// Branch to check out if `revision` is not set. Each build uses its latest commit.
        branch: Option<String>,
    }
}

impl BuildStep for SubConfigStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        let root = match &self.source {
            SubConfigFileLocation::Directory => None,
            SubConfigFileLocation::Container(name) => Some(e.image(name)?.1),
            SubConfigFileLocation::Git(git) => {
                let opened = ConfinedRootDir::open(e.storage.checkout(git));
                Some(opened.map_err(|error| VersionHashError::missing_or_failed(&git.url, &error))?)
            }
        };
        let steps = self.steps(root.as_ref().unwrap_or(&e.work))?;
        e.steps(&steps)
    }

    /// Runs the included steps as if they were part of this container's setup.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        for step in &self.included_steps(b)? {
            step.execute(b)
                .map_err(|e| e.with_context(format!("{} in {:?}", step.describe(), self.path)))?;
        }
        b.refresh_resolver()
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        replay_all(b, &self.included_steps(b)?)
    }

    fn title(&self) -> String {
        self.path.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        (self.source == SubConfigFileLocation::Directory)
            .then(|| self.path.clone())
            .into_iter()
            .collect()
    }
}

impl SubConfigStep {
    fn included_steps(&self, b: &ImageBuilder) -> Result<Vec<SetupStep>, VaggaError> {
        let root = match &self.source {
            SubConfigFileLocation::Directory => b.project.root.clone(),
            SubConfigFileLocation::Container(name) => b.image_root(name)?,
            SubConfigFileLocation::Git(git) => b.storage.checkout(git),
        };
        let root = ConfinedRootDir::open(&root).with_path("open", &root)?;
        self.steps(&root).map_err(|e| match e {
            VersionHashError::NotReady(reason) => VaggaError::new(reason),
            VersionHashError::Failed(failure) | VersionHashError::FailedInStep(failure) => failure,
        })
    }

    /// Loads the configuration file from `root` (the project, an image or a Git checkout) and returns the
    /// steps of the named container.
    pub fn steps(&self, root: &ConfinedRootDir) -> Result<Vec<SetupStep>, VersionHashError> {
        if let Err(error) = root.stat(&self.path) {
            return Err(VersionHashError::missing_or_failed(
                format_args!("{:?}", self.path),
                &error,
            ));
        }
        let mut config = load_config(root, &self.path)?;
        match config.containers.remove(&self.container) {
            Some(container) => Ok(container.setup),
            None => Err(VersionHashError::failed(format!(
                "container {:?} not found in {:?}; set `container` of !SubConfig to a container that this \
                 file defines",
                self.container, self.path
            ))),
        }
    }
}

fn load_config(root: &ConfinedRootDir, path: &Path) -> Result<ProjectConfig, VersionHashError> {
    let read_error = |error: io::Error| VersionHashError::failed(format!("cannot read {path:?}: {error}"));
    let root_dir = root.path().canonicalize().map_err(read_error)?;
    // Resolve symlinks first, so that includes are relative to the real file and not to a symlink.
    let file = root.canonicalize_inside(path).map_err(|e| {
        if is_escape_error(&e) {
            VersionHashError::failed(symlink_escape_message(path, &root_dir))
        } else {
            read_error(e)
        }
    })?;
    let bytes = read_inside(&root_dir, &file);
    let document = YamlDocument::read_within(&root_dir, &file, bytes);
    config::load_file(document)
        .map_err(|problems| VersionHashError::Failed(config::load::problems_to_failure(&problems)))
}
