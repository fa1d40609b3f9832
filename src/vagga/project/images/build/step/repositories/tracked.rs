//! Detects whether files in vagga's storage directories are tracked by Git. If they are, a cloned project may
//! contain images, layers and downloads that vagga did not create.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use vagga_base::failure::VaggaError;

use super::git_command::read_only_git;
use crate::storage::ProjectStorage;

/// Name of the cache directory that is used when the regular cache is tracked by Git.
const FALLBACK_CACHE_DIR: &str = ".cache.own";

/// Returns true if the image in `dir` is tracked by Git.
///
/// Git does not preserve the sticky bit, so an image whose `/tmp` has that bit did not come from a Git
/// checkout. For most images, this check gives the result without running Git.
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
    let Some(work_tree) = dir.ancestors().find(|ancestor| ancestor.join(".git").exists()) else {
        return false;
    };
    let mut git = read_only_git(work_tree);
    git.arg("--git-dir").arg(work_tree.join(".git"));
    git.arg("--work-tree").arg(work_tree);
    let relative = dir.strip_prefix(work_tree).unwrap_or(&dir);
    let path = if relative.as_os_str().is_empty() {
        Path::new(".")
    } else {
        relative
    };
    git.args(["--literal-pathspecs", "ls-files", "-z", "--"])
        .arg(path);
    git.output().is_ok_and(|listed| !listed.stdout.is_empty())
}

/// Returns a copy of `storage` whose cache directory is not tracked by Git. Otherwise a malicious repository
/// could supply its own cache files, and vagga would use them in place of downloads that have no checksum.
pub fn with_untracked_cache(storage: &ProjectStorage) -> Result<ProjectStorage, VaggaError> {
    let mut checked = storage.clone();
    checked.create_shared_cache();
    if storage.cache.starts_with(&storage.vagga_dir) && is_tracked(&storage.cache) {
        checked.cache = storage.base.join(FALLBACK_CACHE_DIR);
        if is_tracked(&checked.cache) {
            return Err(VaggaError::new(format!(
                "cannot use the cache {:?}: it is tracked by git",
                checked.cache
            ))
            .with_hint("remove it from the repository: git rm -r .vagga"));
        }
        if checked.shared == storage.cache {
            checked.shared = checked.cache.clone();
        }
        log::warn!(
            "ignoring the cache {:?} because it is tracked by git and was not created by vagga; remove it \
             with `git rm -r .vagga`",
            storage.cache
        );
    }
    checked.check_cache()?;
    Ok(checked)
}
