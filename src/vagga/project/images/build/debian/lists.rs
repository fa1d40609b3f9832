//! Caches apt's package lists between builds, separately for each release, so that apt downloads only the
//! lists that changed.

use std::io;
use std::path::{Path, PathBuf};

use sys::fs::{DirTreeCopyOptions, FileKind, FileLock, lock_waiting};
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use crate::images::build::builder::ImageBuilder;

/// The directory in which apt stores its package lists.
pub const APT_LISTS_DIR: &str = "/var/lib/apt/lists";

/// Copies the cached package lists into the root filesystem.
pub fn load(b: &mut ImageBuilder, codename: &str) -> Result<(), VaggaError> {
    let cache = dir(b, codename)?;
    let partial = format!("{APT_LISTS_DIR}/partial");
    b.root
        .mkdir_all(&partial, 0o755)
        .with_path("create directory", &partial)?;
    let _lock = lock(&cache)?;
    let cache_root = ConfinedRootDir::open(&cache).with_path("open", &cache)?;
    copy_lists(&cache_root, Path::new("/"), &b.root, Path::new(APT_LISTS_DIR))
        .with_path("copy package lists from", &cache)
}

/// Copies the package lists from the root filesystem into the cache for later builds.
pub fn save(b: &mut ImageBuilder, codename: &str) -> Result<(), VaggaError> {
    let cache = dir(b, codename)?;
    let _lock = lock(&cache)?;
    let cache_root = ConfinedRootDir::open(&cache).with_path("open", &cache)?;
    copy_lists(&b.root, Path::new(APT_LISTS_DIR), &cache_root, Path::new("/"))
        .with_path("copy package lists to", &cache)
}

fn dir(b: &ImageBuilder, codename: &str) -> Result<PathBuf, VaggaError> {
    b.cache_dir(Path::new(&format!("apt-lists-{codename}")))
}

fn lock(cache: &Path) -> Result<FileLock, VaggaError> {
    lock_waiting(&cache.join("lock"), || {}).with_path("lock", cache)
}

/// Copies apt's list files and preserves their timestamps. Skips the lock file and partial downloads.
fn copy_lists(from: &ConfinedRootDir, source: &Path, to: &ConfinedRootDir, target: &Path) -> io::Result<()> {
    for entry in from.read_dir(source)? {
        if entry.kind != FileKind::File || entry.name == "lock" {
            continue;
        }
        let options = DirTreeCopyOptions {
            ignore_chown_errors: true,
            skip_xattrs: true,
            ..DirTreeCopyOptions::default()
        };
        sys::fs::copy_tree(
            from,
            source.join(&entry.name),
            to,
            target.join(&entry.name),
            &options,
        )?;
    }
    Ok(())
}
