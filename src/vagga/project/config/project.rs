//! The project in which vagga runs: its location, configuration and settings.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use common::application::pulled_images::ResolvedImage;
use common::config::document::symlink_escape_message;
use serde_derive::{Deserialize, Serialize};
use sys::path::{ConfinedRootDir, is_escape_error};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_compose::ComposeProject;

use super::compose::ProjectVariableSource;
use super::compose_definitions::ComposeNotes;
use super::{DefinitionFilesByName, ProjectConfig, SetupStep, VaggaContainerConfig, VaggaSettings};
use crate::dockerfile::release_context::ReleaseContext;

/// Size limit for a project file that a build step reads. Lock files of large projects are a few megabytes.
const MAX_FILE_BYTES: u64 = 256 << 20;

/// The pulls by image reference.
pub type ImagePulls = BTreeMap<String, ImagePull>;

/// A registry image that a build has used, or that a deployment requires it to use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImagePull {
    pub image: ResolvedImage,
    /// Whether the digest is part of the container's version. A deployment sets this if development uses another
    /// digest, so that both keep their image.
    pub is_versioned: bool,
}

/// A loaded project. It does not change during the rest of the vagga run.
#[derive(Debug, Clone, Default)]
pub struct VaggaProject {
    /// Absolute path of the directory that contains `vagga.yaml` or `.vagga/`.
    pub root: PathBuf,
    /// Current directory relative to `root`. Empty in the project root.
    pub work_dir: PathBuf,
    /// The configuration, merged from the main file, its mixins (included files) and the files local to this
    /// checkout.
    pub config: ProjectConfig,
    /// The file that defines each command and container.
    pub origins: DefinitionFilesByName,
    /// The settings, merged from the user's files, the environment and the project's files.
    pub settings: VaggaSettings,
    /// The model of the Compose files. It is empty if the project has none.
    pub compose: ComposeProject,
    pub compose_notes: ComposeNotes,
    pub variable_source: ProjectVariableSource,
    /// The digests that a deployment requires. It is empty for other commands.
    pub image_pins: ImagePulls,
    pub release: ReleaseContext,
}

impl VaggaProject {
    /// Makes the build steps copy the files of a release instead of those of the checkout.
    pub fn set_release_context(&mut self, release: ReleaseContext) {
        let containers = self.config.containers.values_mut();
        for step in containers.flat_map(|container| &mut container.setup) {
            if let SetupStep::Instruction(instruction) = step {
                instruction.context.release = release.clone();
            }
        }
        self.release = release;
    }

    /// Returns whether `container` is an image that is not built here. Compose's inline `configs` add `!Text` steps.
    pub fn is_ready_made_image(&self, container: &str) -> bool {
        let config = self.config.containers.get(container);
        config.is_some_and(VaggaContainerConfig::is_pulled_image)
    }

    /// Resolves a path from the configuration to a host path. Symlinks may point anywhere inside the project.
    ///
    /// Fails with exit code 121 if the file does not exist or is outside the project.
    pub fn resolve_path(&self, path: &Path) -> Result<PathBuf, VaggaError> {
        self.open_inside(path, |root_dir, relative| root_dir.canonicalize_inside(relative))
    }

    /// Reads a file inside the project. The path is checked and opened in one step, because a concurrent
    /// command could otherwise replace the file with a symlink.
    ///
    /// Fails with exit code 121 if the file does not exist, is outside the project or exceeds
    /// `MAX_FILE_BYTES`.
    pub fn read(&self, path: &Path) -> Result<Vec<u8>, VaggaError> {
        let file = self.open_inside(path, |root_dir, relative| root_dir.read_inside(relative))?;
        let mut bytes = Vec::new();
        if file
            .take(MAX_FILE_BYTES + 1)
            .read_to_end(&mut bytes)
            .with_path("read", path)? as u64
            > MAX_FILE_BYTES
        {
            Err(VaggaError::new(format!(
                "the project file {path:?} is too large; the limit is 256 MiB, so check that vagga.yaml \
                 names the right file"
            )))
        } else {
            Ok(bytes)
        }
    }

    fn open_inside<T>(
        &self,
        path: &Path,
        open: impl FnOnce(&ConfinedRootDir, PathBuf) -> io::Result<T>,
    ) -> Result<T, VaggaError> {
        let relative = path.strip_prefix("/").unwrap_or(path);
        let result = ConfinedRootDir::open(&self.root)
            .and_then(|root_dir| open(&root_dir, Path::new(".").join(relative)));
        result.map_err(|e| {
            if is_escape_error(&e) {
                VaggaError::new(symlink_escape_message(path, &self.root))
            } else {
                VaggaError::io("read", self.root.join(relative), &e)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use sys::fs::LockedTempDir;

    use super::*;

    #[test]
    fn reads_only_regular_files_inside_project() {
        let t = LockedTempDir::new(&std::env::temp_dir(), "vagga-project").unwrap();
        let root = t.path().join("project");
        fs::create_dir_all(root.join("dir")).unwrap();
        fs::write(t.path().join("key"), "private").unwrap();
        fs::write(root.join("dir/key"), "public").unwrap();
        symlink(t.path().join("key"), root.join("absolute")).unwrap();
        symlink("../key", root.join("relative")).unwrap();
        symlink("dir/key", root.join("inside")).unwrap();
        let oversized = fs::File::create(root.join("endless")).unwrap();
        oversized.set_len(MAX_FILE_BYTES + 1).unwrap();
        let project = VaggaProject {
            root,
            ..VaggaProject::default()
        };
        for path in ["dir/key", "inside"] {
            assert_eq!(project.read(Path::new(path)).unwrap(), b"public", "{path}");
        }
        for path in ["absolute", "relative", "../key", "dir", "endless", "none"] {
            assert!(project.read(Path::new(path)).is_err(), "{path}");
        }
    }
}
