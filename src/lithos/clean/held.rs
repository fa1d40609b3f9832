//! Tracks paths that must not be deleted, regardless of the sandbox that they belong to.
//!
//! Image directories may be shared or nested, and may contain data other than images. A sandbox may also be
//! changed or removed while its containers are running.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::area::overlaps;

/// Directories that image cleanup must not delete.
#[derive(Debug, Default)]
pub struct Held {
    /// Image names from the instance configurations of containers.
    pub names: BTreeSet<PathBuf>,
    /// Canonical paths of the images, image directories and volumes that the configuration refers to.
    pub places: BTreeSet<PathBuf>,
    /// Device and inode numbers of the root directories of running containers. These identify an image even
    /// if the symlink that named it has changed.
    pub roots: BTreeSet<(u64, u64)>,
}

impl Held {
    /// Protects a path on the host. Does nothing if the path does not exist.
    pub fn add_place(&mut self, path: &Path) {
        self.places.extend(path.canonicalize());
    }

    /// Protects the root directory of process `pid`, if that directory is accessible.
    pub fn add_root(&mut self, pid: u32) {
        self.roots
            .extend(identity(Path::new(&format!("/proc/{pid}/root"))));
    }

    /// Returns `true` if `image` in the image directory `dir` is protected or contains a protected path.
    pub fn holds(&self, dir: &Path, image: &Path) -> bool {
        let path = dir.join(image);
        self.names.iter().any(|name| overlaps(name, image))
            || self.places.iter().any(|place| place.starts_with(&path))
            || identity(&path).is_some_and(|root| self.roots.contains(&root))
    }
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    let about = std::fs::metadata(path).ok()?;
    Some((about.dev(), about.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn whatever_is_named_or_entered_stays() {
        let t = Temp::new();
        let dir = t.0.canonicalize().unwrap();
        for name in ["running", "linked", "shop/web.1", "data/deep", "free"] {
            std::fs::create_dir_all(dir.join(name)).unwrap();
        }
        std::os::unix::fs::symlink("linked", dir.join("current")).unwrap();
        let mut held = Held::default();
        held.names.insert("running".into());
        for place in ["current", "shop", "data/deep", "nowhere"] {
            held.add_place(&dir.join(place));
        }
        let holds = |name: &str| held.holds(&dir, Path::new(name));
        assert!(["running", "linked", "shop", "data"].into_iter().all(holds));
        assert!(!holds("free") && !held.holds(&dir.join("shop"), Path::new("web.1")));
        held.add_root(std::process::id());
        assert!(held.holds(Path::new("/"), Path::new("")) && !held.holds(&dir, Path::new("free")));
    }
}
