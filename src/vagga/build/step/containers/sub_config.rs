//! The `!SubConfig` build step, which includes the steps of a container from another configuration file.

use std::io;
use std::path::{Path, PathBuf};

use crate::config::document::{outside, read_inside};
use crate::config::schema::{Default, ABSOLUTE, RELATIVE};
use crate::config::Document;
use crate::sys::path::{leads_out, Root};
use crate::vagga::build::step::{
    keys, replay_all, BuildStep, Builder, Encoder, Failure, IoContext, Step, VersionError,
};
use crate::vagga::config::{self, Config};

keys! {
    /// Runs the build steps of a container defined in another configuration file.
    pub struct SubConfig {
        /// Location of the configuration file: the project, a container or a Git repository.
        source: SubConfigSource = Default::Tag("Directory"),
        /// Path of the configuration file that defines the container.
        path: PathBuf as RELATIVE = "vagga.yaml",
        /// Name of the container in that file.
        container: String,
        /// Ignored. Accepted for compatibility.
        cache: Option<bool>,
    }
}

keys! {
    /// Location of the configuration file for `!SubConfig`.
    pub enum SubConfigSource {
        /// The file is in the project.
        Directory,
        /// The file is in the image of this container.
        Container(String),
        /// The file is in a Git repository. It is fetched by the first build, and again by `vagga _build
        /// --force`.
        Git(Repository),
    }
}

keys! {
    /// The file is in a Git repository. It is fetched by the first build, and again by `vagga _build
    /// --force`.
    pub struct Repository {
        /// Repository URL, or a directory in the project (`./NAME`).
        url: String,
        /// Commit or tag to check out.
        revision: Option<String>,
        /// Branch to check out if `revision` is not set. Each build uses its latest commit.
        branch: Option<String>,
        /// Ignored. Accepted for compatibility.
        path: PathBuf as ABSOLUTE = "/",
    }
}

impl BuildStep for SubConfig {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        let root = match &self.source {
            SubConfigSource::Directory => None,
            SubConfigSource::Container(name) => Some(e.image(name)?.1),
            SubConfigSource::Git(git) => {
                let opened = Root::open(e.storage.checkout(git));
                Some(opened.map_err(|error| VersionError::missing_or_failed(&git.url, &error))?)
            }
        };
        let steps = self.steps(root.as_ref().unwrap_or(&e.work))?;
        e.steps(&steps)
    }

    /// Runs the included steps as if they were part of this container's setup.
    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        for step in &self.included(b)? {
            step.carry_out(b)
                .map_err(|e| e.about(format!("{} in {:?}", step.describe(), self.path)))?;
        }
        b.refresh_resolver()
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        replay_all(b, &self.included(b)?)
    }

    fn title(&self) -> String {
        self.path.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        (self.source == SubConfigSource::Directory)
            .then(|| self.path.clone())
            .into_iter()
            .collect()
    }

    fn container(&self) -> Option<&str> {
        match &self.source {
            SubConfigSource::Container(name) => Some(name),
            _ => None,
        }
    }
}

impl SubConfig {
    fn included(&self, b: &Builder) -> Result<Vec<Step>, Failure> {
        let root = match &self.source {
            SubConfigSource::Directory => b.project.root.clone(),
            SubConfigSource::Container(name) => b.image_root(name)?,
            SubConfigSource::Git(git) => b.storage.checkout(git),
        };
        let root = Root::open(&root).at("open", &root)?;
        self.steps(&root).map_err(|e| match e {
            VersionError::NotReady(why) => Failure::new(why),
            VersionError::Failed(failure) => failure,
        })
    }

    /// Loads the configuration file from `root` (the project, an image or a Git checkout) and returns the
    /// steps of the named container.
    pub fn steps(&self, root: &Root) -> Result<Vec<Step>, VersionError> {
        if let Err(error) = root.stat(&self.path) {
            return Err(VersionError::missing_or_failed(
                format_args!("{:?}", self.path),
                &error,
            ));
        }
        let mut config = load(root, &self.path)?;
        match config.containers.remove(&self.container) {
            Some(container) => Ok(container.setup),
            None => Err(VersionError::failed(format!(
                "container {:?} not found in {:?}; set `container` of !SubConfig to a container that this \
                 file defines",
                self.container, self.path
            ))),
        }
    }
}

fn load(root: &Root, path: &Path) -> Result<Config, VersionError> {
    let unreadable = |error: io::Error| VersionError::failed(format!("cannot read {path:?}: {error}"));
    let top = root.path().canonicalize().map_err(unreadable)?;
    // Resolve symlinks first, so that includes are relative to the real file and not to a symlink.
    let file = root.path_inside(path).map_err(|e| match leads_out(&e) {
        true => VersionError::failed(outside(path, &top)),
        false => unreadable(e),
    })?;
    let bytes = read_inside(&top, &file);
    let document = Document::read_within(&top, &file, bytes);
    config::load_file(document).map_err(|problems| VersionError::Failed(config::load::failure(&problems)))
}
