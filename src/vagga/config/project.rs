//! The project in which vagga runs: its location, configuration and settings.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::{Config, Origins, Settings};
use crate::config::document::outside;
use crate::sys::path::{leads_out, Root};
use crate::vagga::failure::{Failure, IoContext};

/// Size limit for a project file that a build step reads. Lock files of large projects are a few megabytes.
const LARGEST: u64 = 256 << 20;

/// A loaded project. Immutable for the rest of the invocation.
#[derive(Debug, Clone, Default)]
pub struct Project {
    /// Absolute path of the directory that contains `vagga.yaml` or `.vagga/`.
    pub root: PathBuf,
    /// Current directory relative to `root`. Empty in the project root.
    pub work_dir: PathBuf,
    /// The merged configuration (main file, mixins, local files).
    pub config: Config,
    /// The file that defines each command and container.
    pub origins: Origins,
    /// The merged settings (user, environment, project).
    pub settings: Settings,
}

impl Project {
    /// Resolves a path from the configuration to a host path. Symlinks may point anywhere inside the project.
    ///
    /// Fails with exit code 121 if the file does not exist or is outside the project.
    pub fn file(&self, path: &Path) -> Result<PathBuf, Failure> {
        self.inside(path, |top, below| top.path_inside(below))
    }

    /// Reads a file inside the project. The path is checked and opened in one step, because a concurrent
    /// command could otherwise replace the file with a symlink.
    ///
    /// Fails with exit code 121 if the file does not exist, is outside the project or exceeds
    /// `MAX_FILE_BYTES`.
    pub fn read(&self, path: &Path) -> Result<Vec<u8>, Failure> {
        let file = self.inside(path, |top, below| top.read_inside(below))?;
        let mut bytes = Vec::new();
        match file.take(LARGEST + 1).read_to_end(&mut bytes).at("read", path)? as u64 > LARGEST {
            true => Err(Failure::new(format!(
                "{path:?} is too large; the limit is 256 MiB"
            ))),
            false => Ok(bytes),
        }
    }

    fn inside<T>(
        &self,
        path: &Path,
        open: impl FnOnce(&Root, PathBuf) -> io::Result<T>,
    ) -> Result<T, Failure> {
        let below = path.strip_prefix("/").unwrap_or(path);
        let found = Root::open(&self.root).and_then(|top| open(&top, Path::new(".").join(below)));
        found.map_err(|e| match leads_out(&e) {
            true => Failure::new(outside(path, &self.root)),
            false => Failure::io("read", self.root.join(below), &e),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::sys::fs::Scratch;

    #[test]
    fn files_are_read_in_the_project_alone() {
        let t = Scratch::new(&std::env::temp_dir(), "vagga-project").unwrap();
        let root = t.path().join("project");
        fs::create_dir_all(root.join("dir")).unwrap();
        fs::write(t.path().join("key"), "private").unwrap();
        fs::write(root.join("dir/key"), "public").unwrap();
        symlink(t.path().join("key"), root.join("absolute")).unwrap();
        symlink("../key", root.join("relative")).unwrap();
        symlink("dir/key", root.join("inside")).unwrap();
        let endless = fs::File::create(root.join("endless")).unwrap();
        endless.set_len(LARGEST + 1).unwrap();
        let project = Project {
            root,
            ..Project::default()
        };
        for path in ["dir/key", "inside"] {
            assert_eq!(project.read(Path::new(path)).unwrap(), b"public", "{path}");
        }
        for path in ["absolute", "relative", "../key", "dir", "endless", "none"] {
            assert!(project.read(Path::new(path)).is_err(), "{path}");
        }
    }
}
