//! The cache that all projects of a user share by default. It holds Debian and Ubuntu packages and the
//! minimal root file systems built from them.
//!
//! The cache is in the user's cache directory. Only vagga writes to it and every file is content-addressed,
//! so one project cannot inject files into another. The directory must not be writable by other users.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::{ProjectStorage, marker_files};
use crate::config::VaggaSettings;

/// Returns the path of the shared cache, which may not exist yet: `$XDG_CACHE_HOME/vagga`, or else
/// `~/.cache/vagga`.
///
/// Returns `None` if the settings select another cache or disable sharing, or if there is no home directory.
pub fn user_cache_dir(settings: &VaggaSettings, env: &dyn Fn(&str) -> Option<String>) -> Option<PathBuf> {
    if settings.cache_dir.is_some() || !settings.shared_cache {
        return None;
    }
    let path = |name: &str| env(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let caches = path("XDG_CACHE_HOME").or_else(|| Some(path("HOME")?.join(".cache")))?;
    Some(caches.join("vagga"))
}

impl ProjectStorage {
    /// Creates the shared cache directory. Falls back to the project's own cache on failure.
    pub fn create_shared_cache(&mut self) {
        if self.shared == self.cache {
            return;
        }
        if let Err(e) = create_private_dir(&self.shared) {
            log::info!(
                "cannot share the package cache {:?} with other projects: {e}",
                self.shared
            );
            self.shared = self.cache.clone();
        }
    }
}

fn create_private_dir(dir: &Path) -> io::Result<()> {
    let euid = nix::unistd::geteuid().as_raw();
    let is_private =
        |dir: &Path| fs::metadata(dir).map(|m| m.is_dir() && m.uid() == euid && m.mode() & 0o022 == 0);
    let usable = match is_private(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            // Do not create the cache in another user's home directory, as would happen under sudo. That user
            // could not remove files that root has created.
            let ancestor = dir.ancestors().skip(1).find(|ancestor| ancestor.exists());
            if ancestor.is_none_or(|ancestor| fs::metadata(ancestor).is_ok_and(|m| m.uid() != euid)) {
                return Err(io::Error::other("the home directory belongs to another user"));
            }
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            marker_files::tag_cache(dir);
            is_private(dir)
        }
        result => result,
    };
    if usable? {
        Ok(())
    } else {
        Err(io::Error::other(
            "the directory is writable by other users or belongs to another user",
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use sys::testing::TestTempDir;

    use super::*;
    use crate::testing::project;

    #[test]
    fn shared_cache_must_be_private_to_the_user() {
        let t = TestTempDir::new();
        let home = t.0.join("home");
        fs::create_dir(&home).unwrap();
        let env = |name: &str| (name == "HOME").then(|| home.display().to_string());
        let open = |settings: VaggaSettings| ProjectStorage::open_with(&project(&t, settings), &env).unwrap();
        let mut storage = open(VaggaSettings::default());
        assert_eq!(storage.shared, home.join(".cache/vagga"));
        assert!(!storage.shared.exists(), "only builds need it");
        storage.create_shared_cache();
        assert!(home.join(".cache/vagga/CACHEDIR.TAG").is_file());
        let settings = VaggaSettings {
            shared_cache: false,
            ..VaggaSettings::default()
        };
        let unshared = open(settings);
        assert_eq!(unshared.shared, unshared.cache);
        fs::set_permissions(&storage.shared, fs::Permissions::from_mode(0o777)).unwrap();
        storage.create_shared_cache();
        assert_eq!(storage.shared, storage.cache);
    }
}
