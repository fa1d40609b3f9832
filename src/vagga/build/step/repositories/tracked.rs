//! What came with the files of a project: a repository may bring images, layers and downloads that vagga has
//! not made.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::program::reader;
use crate::vagga::failure::Failure;
use crate::vagga::storage::Storage;

/// Instead of a cache that is from a repository.
const OWN_CACHE: &str = ".cache.own";

/// Whether an image is from a repository. git cannot keep the mode of `/tmp`: it need not be asked about most
/// images.
pub fn is_tracked_image(dir: &Path) -> bool {
    let sticky = |m: fs::Metadata| m.is_dir() && m.mode() & 0o1000 != 0;
    !fs::symlink_metadata(dir.join("root/tmp")).is_ok_and(sticky) && is_tracked(dir)
}

/// Whether files of a directory are in the repository around it. Where there is no git or no repository,
/// none are.
pub fn is_tracked(dir: &Path) -> bool {
    // A link may lead to where the files are, and git looks behind none.
    let Ok(dir) = fs::canonicalize(dir) else {
        return false;
    };
    // What lies in a directory may look like a repository: then git would ask that one.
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

/// The storage with a cache that no repository has brought: what is there would stand for downloads that have
/// no digest.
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
