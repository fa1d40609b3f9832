//! Built container images: selecting the current version, recording its last use, and locking it while in
//! use.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use sys::fs::{FileLock, lock, try_lock_file};

use super::{ProjectStorage, VaggaError, check_container_name, fail, is_real_dir, links};

/// Name prefix of the images in `.roots` that have only metadata and layers. See `build::compaction`.
pub const COMPACTED_PREFIX: &str = ".compacted.";

/// One built version of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerImage {
    /// Container name.
    pub name: String,
    /// The image's directory, `.roots/NAME.HASH8` in the project's storage. `HASH8` is the first 8 hex digits
    /// of the version hash.
    pub dir: PathBuf,
}

impl ContainerImage {
    /// Returns the path of the image's root file system.
    pub fn root(&self) -> PathBuf {
        self.dir.join("root")
    }

    /// Returns the latest modification time allowed in an archive of the image, in Unix seconds. This is
    /// normally `epoch`. If files were copied into the image with the `preserve-times` option and have later
    /// times, it is the latest of those times.
    pub fn max_mtime(&self, epoch: i64) -> i64 {
        epoch.max(super::metadata::preserved_time(&self.dir))
    }
}

impl ProjectStorage {
    /// Returns the current image of the container `name`, which the symlink `.vagga/NAME` points to, if any.
    pub fn current_image(&self, name: &str) -> Option<ContainerImage> {
        let version = self.linked_version(name)?;
        let dir = self.roots().join(version);
        self.is_image_dir(&dir).then(|| ContainerImage {
            name: name.to_string(),
            dir,
        })
    }

    /// Returns whether the image directory `dir` and its parent `.roots` are real directories and not
    /// symlinks. This matters because vagga writes to an image's directory when it uses the image.
    pub fn is_image_dir(&self, dir: &Path) -> bool {
        is_real_dir(dir) && is_real_dir(&self.roots())
    }

    /// Returns the name of the image directory (`NAME.HASH8`, with the abbreviated version hash) that the
    /// symlink `.vagga/NAME` points to. The directory may not exist.
    pub fn linked_version(&self, name: &str) -> Option<PathBuf> {
        links::read_image_link(&self.links.join(self.stack.link_name(name))).map(PathBuf::from)
    }

    /// Returns the recorded link to the current image of the container `name`, followed by `.vagga/NAME`.
    fn link_paths(&self, name: &str) -> [PathBuf; 2] {
        [&self.links, &self.vagga_dir].map(|dir| dir.join(self.stack.link_name(name)))
    }

    /// Atomically points `.vagga/NAME` to `image`. Writes nothing if the symlink is already correct.
    pub fn set_current(&self, image: &ContainerImage) -> Result<(), VaggaError> {
        check_container_name(&image.name)?;
        let version = image.dir.file_name().unwrap_or_default();
        for link in self.link_paths(&image.name) {
            if links::read_image_link(&link).as_deref() != Some(version) {
                links::replace(&link, &links::image_target(version)).map_err(|e| {
                    fail(format!(
                        "cannot replace symlink {link:?}: {e}; if that path is a directory, move it away"
                    ))
                })?;
            }
        }
        Ok(())
    }

    /// Leaves the container `name` without a current image.
    pub fn unset_current(&self, name: &str) -> io::Result<()> {
        let links = self.link_paths(name).into_iter();
        links
            .filter(|link| link.is_symlink())
            .try_for_each(fs::remove_file)
    }

    /// Updates the last-use time of `image` and returns a lock that protects the image from `vagga clean`.
    ///
    /// A failure only logs a warning, because read-only storage must not prevent commands from running.
    pub fn use_image(&self, image: &ContainerImage) -> Option<FileLock> {
        match mark_used(&image.dir) {
            Ok(lock) => lock,
            Err(e) => {
                log::warn!(
                    "cannot update {:?}: {e}; the command still runs, but `vagga clean` may treat \
                     this image as unused",
                    image.dir.join("last_use")
                );
                None
            }
        }
    }

    /// Locks the image in `dir` exclusively so that it can be removed. Returns `None` if a process is using
    /// the image.
    pub fn lock_unused(&self, dir: &Path) -> io::Result<Option<FileLock>> {
        match File::open(dir.join("last_use")) {
            Ok(file) => try_lock_file(file, true),
            Err(e) if e.kind() == io::ErrorKind::NotFound => try_lock_file(File::open(dir)?, true),
            Err(e) => Err(e),
        }
    }
}

/// Creates or touches the `last_use` file and takes a shared lock on it.
fn mark_used(dir: &Path) -> io::Result<Option<FileLock>> {
    // A process that removes the image renames it before releasing its lock. Waiting therefore guarantees that
    // the image is either locked or gone.
    let held = lock(&dir.join("last_use"), false, true)?;
    if let Some(held) = &held {
        held.file().set_modified(SystemTime::now())?;
    }
    Ok(held)
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;
    use crate::config::VaggaSettings;
    use crate::testing::project;

    fn image(s: &ProjectStorage, name: &str, short: &str) -> ContainerImage {
        let dir = s.image_dir(name, short);
        fs::create_dir_all(dir.join("root")).unwrap();
        ContainerImage {
            name: name.into(),
            dir,
        }
    }

    #[test]
    fn names_with_dots_do_not_share_a_temporary_link() {
        let t = TestTempDir::new();
        let s = ProjectStorage::open(&project(&t, VaggaSettings::default())).unwrap();
        let (a, b) = (image(&s, "v3.15", "00000001"), image(&s, "v3.16", "00000002"));
        s.set_current(&a).unwrap();
        s.set_current(&b).unwrap();
        assert_eq!(
            fs::read_link(s.vagga_dir.join("v3.15")).unwrap(),
            Path::new(".roots/v3.15.00000001/root")
        );
        assert_eq!(s.current_image("v3.16"), Some(b));
        assert_eq!(s.current_image("nosuch"), None);
    }

    #[test]
    fn image_in_use_cannot_be_locked_for_removal() {
        let t = TestTempDir::new();
        let s = ProjectStorage::open(&project(&t, VaggaSettings::default())).unwrap();
        let i = image(&s, "x", "00000001");
        let used = s.use_image(&i);
        assert!(used.is_some());
        assert!(s.lock_unused(&i.dir).unwrap().is_none());
        drop(used);
        assert!(s.lock_unused(&i.dir).unwrap().is_some());
    }

    #[test]
    fn ignores_image_behind_a_symlink() {
        use std::os::unix::fs::symlink;
        let t = TestTempDir::new();
        let s = ProjectStorage::open(&project(&t, VaggaSettings::default())).unwrap();
        let i = image(&s, "x", "00000001");
        s.set_current(&i).unwrap();
        for dir in [i.dir.clone(), s.roots()] {
            let outside = t.0.join("outside");
            fs::rename(&dir, &outside).unwrap();
            symlink(&outside, &dir).unwrap();
            assert_eq!(s.current_image("x"), None, "{dir:?}");
            fs::remove_file(&dir).unwrap();
            fs::rename(&outside, &dir).unwrap();
        }
        symlink(".roots/../root", s.links.join("y")).unwrap();
        assert_eq!((s.current_image("x"), s.current_image("y")), (Some(i), None));
    }
}
