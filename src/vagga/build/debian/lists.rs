//! Caches apt's package lists between builds, separately for each release, so that apt downloads only the
//! lists that changed.

use std::io;
use std::path::{Path, PathBuf};

use crate::sys::fs::{lock_waiting, CopyOptions, Kind, Lock};
use crate::sys::path::Root;
use crate::vagga::build::builder::Builder;
use crate::vagga::failure::{Failure, IoContext};

/// The directory in which apt stores its package lists.
pub const LISTS: &str = "/var/lib/apt/lists";

/// Copies the cached package lists into the root filesystem.
pub fn load(b: &mut Builder, codename: &str) -> Result<(), Failure> {
    let cache = dir(b, codename)?;
    let partial = format!("{LISTS}/partial");
    b.root
        .mkdir_all(&partial, 0o755)
        .at("create directory", &partial)?;
    let _lock = lock(&cache)?;
    let kept = Root::open(&cache).at("open", &cache)?;
    copy_lists(&kept, Path::new("/"), &b.root, Path::new(LISTS)).at("copy package lists from", &cache)
}

/// Copies the package lists from the root filesystem into the cache for later builds.
pub fn save(b: &mut Builder, codename: &str) -> Result<(), Failure> {
    let cache = dir(b, codename)?;
    let _lock = lock(&cache)?;
    let kept = Root::open(&cache).at("open", &cache)?;
    copy_lists(&b.root, Path::new(LISTS), &kept, Path::new("/")).at("copy package lists to", &cache)
}

fn dir(b: &Builder, codename: &str) -> Result<PathBuf, Failure> {
    b.cache_dir(Path::new(&format!("apt-lists-{codename}")))
}

fn lock(cache: &Path) -> Result<Lock, Failure> {
    lock_waiting(&cache.join("lock"), || {}).at("lock", cache)
}

/// Copies apt's list files and preserves their timestamps. Skips the lock file and partial downloads.
fn copy_lists(from: &Root, source: &Path, to: &Root, target: &Path) -> io::Result<()> {
    for entry in from.read_dir(source)? {
        if entry.kind != Kind::File || entry.name == "lock" {
            continue;
        }
        let options = CopyOptions {
            tolerate_owner: true,
            without_xattrs: true,
            ..CopyOptions::default()
        };
        crate::sys::fs::copy_tree(
            from,
            source.join(&entry.name),
            to,
            target.join(&entry.name),
            &options,
        )?;
    }
    Ok(())
}
