//! Named cache directories that programs in containers can write to: `!CacheDir` and `!CacheDirs`.
//!
//! Projects can share a `cache-dir`, and containers can write to some of its directories (see
//! `masking::is_trusted_cache`). This module ensures that symlinks created there cannot redirect vagga to
//! other paths.

use std::fs;
use std::path::{Component, Path, PathBuf};

use super::{ProjectStorage, VaggaError, check_real_dir, fail};

/// The cache directories into which vagga downloads files. Each name is paired with the number of directory
/// levels below it that must be free of symlinks, because vagga writes there by path and would follow them.
/// Deeper levels hold Git checkouts and unpacked archives, where symlinks are legitimate.
const DOWNLOAD_DIRS: [(&str, u32); 5] = [
    ("debian", 2),
    ("downloads", 1),
    ("git", 0),
    ("git-config", 1),
    ("oci", 1),
];

impl ProjectStorage {
    /// Returns this storage with its caches ready for downloads.
    pub fn for_downloads(&self) -> Result<ProjectStorage, VaggaError> {
        let mut storage = self.clone();
        storage.create_shared_cache();
        storage.check_cache()?;
        Ok(storage)
    }

    /// Checks that the project's own cache contains no symlink that would redirect downloads out of the cache.
    fn check_cache(&self) -> Result<(), VaggaError> {
        if !self.cache.starts_with(&self.images) || !check_real_dir(&self.cache)? {
            return Ok(());
        }
        let link = DOWNLOAD_DIRS
            .iter()
            .find_map(|(name, levels)| find_link(&self.cache.join(name), *levels));
        link.map_or(Ok(()), |link| Err(link_in_cache(&link)))
    }

    /// Creates the cache directory `name` if it is missing. Fails if the name is invalid, or if the path
    /// contains a symlink that someone other than the user may have created.
    pub fn make_cache_dir(&self, name: &Path) -> Result<PathBuf, VaggaError> {
        let plain = name.components().all(|c| matches!(c, Component::Normal(_)));
        if !plain || name.as_os_str().is_empty() {
            return Err(fail(format!(
                "invalid cache name {name:?}: it must be a relative path without `..` or a leading `./`"
            )));
        }
        let dir = self.cache.join(name);
        // Containers cannot write to the top level of a shared cache, so a symlink there was created by the
        // user.
        let is_shared = !self.cache.starts_with(&self.images);
        let mut path = self.cache.clone();
        for (depth, part) in name.components().enumerate() {
            path.push(part);
            if path.is_symlink() && !(is_shared && depth == 0) {
                return Err(link_in_cache(&path));
            }
        }
        fs::create_dir_all(&dir)
            .map_err(|e| super::path_failure("cannot create cache directory", &dir, &e))?;
        Ok(dir)
    }
}

/// Finds a symlink that is `path` itself or is at most `levels` directory levels below `path`.
fn find_link(path: &Path, levels: u32) -> Option<PathBuf> {
    if path.is_symlink() {
        return Some(path.into());
    }
    let levels = levels.checked_sub(1)?;
    let entries = fs::read_dir(path).ok()?.flatten();
    let mut candidates = entries.filter(|entry| !entry.file_type().is_ok_and(|kind| kind.is_file()));
    candidates.find_map(|entry| find_link(&entry.path(), levels))
}

fn link_in_cache(path: &Path) -> VaggaError {
    fail(format!(
        "{path:?} is a symlink, which is not allowed in a cache path"
    ))
    .with_hint(format!(
        "remove it with `rm {path:?}`; to store caches elsewhere, use the cache-dir setting"
    ))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use sys::testing::TestTempDir;

    use super::*;
    use crate::config::VaggaSettings;
    use crate::testing::project;

    #[test]
    fn rejects_symlinks_that_containers_could_have_created() {
        let t = TestTempDir::new();
        let cache_dir = Some(t.0.join("cache"));
        let shared = VaggaSettings {
            cache_dir: cache_dir.clone(),
            ..VaggaSettings::default()
        };
        fs::create_dir_all(t.0.join("cache/a")).unwrap();
        for (settings, allows_top_level_link) in [(VaggaSettings::default(), false), (shared, true)] {
            let storage = ProjectStorage::open(&project(&t, settings)).unwrap();
            let make = |name: &str| storage.make_cache_dir(Path::new(name));
            make("a/b").unwrap();
            symlink(&t.0, storage.cache.join("a/link")).unwrap();
            symlink(&t.0, storage.cache.join("top")).unwrap();
            assert!(make("a/link").is_err() && make("a/link/x").is_err() && make("../a").is_err());
            assert_eq!(make("top").is_ok(), allows_top_level_link);
        }
    }

    #[test]
    fn downloads_are_not_redirected_by_links() {
        for (path, is_refused) in [
            (".cache", true),
            (".cache/downloads", true),
            (".cache/downloads/x.part", true),
            (".cache/oci/sha256", true),
            (".cache/git-config/checkout/link", false),
            (".cache/npm/link", false),
        ] {
            let t = TestTempDir::new();
            let storage = ProjectStorage::open(&project(&t, VaggaSettings::default())).unwrap();
            let link = storage.images.join(path);
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            symlink(&t.0, &link).unwrap();
            assert_eq!(storage.check_cache().is_err(), is_refused, "{path}");
        }
    }
}
