//! Detects storage files that are tracked by Git. A cloned project may contain images, layers and downloads
//! that vagga did not create.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::program::reader;
use crate::vagga::failure::Failure;
use crate::vagga::storage::Storage;

/// Name of the cache directory that is used when the regular cache is tracked by Git.
const OWN_CACHE: &str = ".cache.own";

/// Returns true if an image is tracked by Git.
///
/// Git does not preserve the sticky bit of `/tmp`, so most images can be ruled out without running Git.
pub fn is_tracked_image(dir: &Path) -> bool {
    let sticky = |m: fs::Metadata| m.is_dir() && m.mode() & 0o1000 != 0;
    !fs::symlink_metadata(dir.join("root/tmp")).is_ok_and(sticky) && is_tracked(dir)
}

/// Returns true if the enclosing repository tracks any file in `dir`. Returns false if Git is not installed
/// or there is no repository.
pub fn is_tracked(dir: &Path) -> bool {
    // Resolve symlinks first, because Git does not follow them.
    let Ok(dir) = fs::canonicalize(dir) else {
        return false;
    };
    // Pass the repository explicitly. Otherwise Git could mistake the contents of a directory for a bare
    // repository and query that instead.
    let Some(top) = dir.ancestors().find(|above| above.join(".git").exists()) else {
        return false;
    };
    let mut git = reader(top);
    git.arg("--git-dir").arg(top.join(".git"));
    git.arg("--work-tree").arg(top);
    let below = dir.strip_prefix(top).unwrap_or(&dir);
    let path = if below.as_os_str().is_empty() {
        Path::new(".")
    } else {
        below
    };
    git.args(["--literal-pathspecs", "ls-files", "-z", "--"])
        .arg(path);
    git.output().is_ok_and(|listed| !listed.stdout.is_empty())
}

/// Returns a copy of `storage` whose cache is not tracked by Git. Files in a tracked cache would be trusted
/// in place of downloads that have no checksum.
pub fn with_own_cache(storage: &Storage) -> Result<Storage, Failure> {
    let mut own = storage.clone();
    own.make_shared();
    if storage.cache.starts_with(&storage.vagga_dir) && is_tracked(&storage.cache) {
        own.cache = storage.base.join(OWN_CACHE);
        if is_tracked(&own.cache) {
            return Err(Failure::new(format!(
                "cannot use the cache {:?}: it is tracked by git",
                own.cache
            ))
            .with_hint("remove it from the repository: git rm -r .vagga"));
        }
        if own.shared == storage.cache {
            own.shared = own.cache.clone();
        }
        log::warn!(
            "ignoring the cache {:?} because it is tracked by git and was not created by vagga; remove it \
             with `git rm -r .vagga`",
            storage.cache
        );
    }
    own.check_cache()?;
    Ok(own)
}
