//! Tracks paths that image cleanup must not delete, regardless of the sandbox (application) that they belong
//! to.
//!
//! Looking at one sandbox at a time is not enough. Image directories may be shared or nested, and may contain
//! data other than images. A sandbox file may also be changed or removed while its containers are still
//! running.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::image_dir::overlaps;

/// Directories that image cleanup must not delete.
#[derive(Debug, Default)]
pub struct CleanupProtectedPaths {
    /// Names of the images that containers use, taken from each container's instance configuration.
    pub names: BTreeSet<PathBuf>,
    /// Canonical paths of the images, image directories and volumes that the configuration refers to.
    pub paths: BTreeSet<PathBuf>,
    /// Device and inode numbers of the root directories of running containers. These identify an image in use
    /// even if the symlink through which it was opened now points elsewhere.
    pub roots: BTreeSet<(u64, u64)>,
}

impl CleanupProtectedPaths {
    /// Protects a path on the host. Does nothing if the path does not exist.
    pub fn add_path(&mut self, path: &Path) {
        self.paths.extend(path.canonicalize());
    }

    /// Protects the root directory of process `pid`, if that directory is accessible.
    pub fn add_root(&mut self, pid: u32) {
        self.roots
            .extend(device_and_inode(Path::new(&format!("/proc/{pid}/root"))));
    }

    /// Returns `true` if `image` in the image directory `dir` is protected or contains a protected path.
    pub fn protects(&self, dir: &Path, image: &Path) -> bool {
        let path = dir.join(image);
        self.names.iter().any(|name| overlaps(name, image))
            || self
                .paths
                .iter()
                .any(|protected_path| protected_path.starts_with(&path))
            || device_and_inode(&path).is_some_and(|root| self.roots.contains(&root))
    }
}

fn device_and_inode(path: &Path) -> Option<(u64, u64)> {
    let metadata = std::fs::metadata(path).ok()?;
    Some((metadata.dev(), metadata.ino()))
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn protects_referenced_paths_and_process_roots() {
        let t = TestTempDir::new();
        let dir = t.0.canonicalize().unwrap();
        for name in ["running", "linked", "shop/web.1", "data/deep", "free"] {
            std::fs::create_dir_all(dir.join(name)).unwrap();
        }
        std::os::unix::fs::symlink("linked", dir.join("current")).unwrap();
        let mut protected = CleanupProtectedPaths::default();
        protected.names.insert("running".into());
        for protected_path in ["current", "shop", "data/deep", "nowhere"] {
            protected.add_path(&dir.join(protected_path));
        }
        let holds = |name: &str| protected.protects(&dir, Path::new(name));
        assert!(["running", "linked", "shop", "data"].into_iter().all(holds));
        assert!(!holds("free") && !protected.protects(&dir.join("shop"), Path::new("web.1")));
        protected.add_root(std::process::id());
        assert!(
            protected.protects(Path::new("/"), Path::new("")) && !protected.protects(&dir, Path::new("free"))
        );
    }
}
