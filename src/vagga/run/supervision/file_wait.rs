//! Waits for a file to appear, using inotify instead of polling where possible.
//!
//! All existing ancestor directories of the file are watched. inotify can miss changes if the path contains a
//! symlink, a network file system or a kernel file system. In those cases the caller has to poll.

use std::io;
use std::os::fd::AsFd;
use std::path::{Component, Path};
use std::thread;
use std::time::Duration;

use nix::sys::statfs::{self, FsType};
use sys::inotify::InotifyWatcher;
use sys::poll;

/// Local file systems, on which inotify reports every change. The magic numbers are from `linux/magic.h`,
/// except for 0x2fc1_2fc1, which is ZFS.
const LOCAL_FILE_SYSTEMS: [FsType; 7] = [
    statfs::TMPFS_MAGIC,
    statfs::EXT4_SUPER_MAGIC,
    statfs::BTRFS_SUPER_MAGIC,
    statfs::XFS_SUPER_MAGIC,
    statfs::OVERLAYFS_SUPER_MAGIC,
    FsType(0xf2f5_2010),
    FsType(0x2fc1_2fc1),
];
/// Delay after an inotify event, so that a burst of events in a busy directory causes only one check.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(10);

/// Blocks until `exists` returns true for the absolute path `path`. The watches are added before each call to
/// `exists`, so no change is missed.
///
/// Returns `Ok(true)` once the file exists, or `Ok(false)` if inotify cannot be used for this path.
pub fn wait(path: &Path, exists: &dyn Fn() -> bool) -> io::Result<bool> {
    loop {
        let Ok(Some(mut watch)) = watch_ancestors(path) else {
            return Ok(false);
        };
        if exists() {
            return Ok(true);
        }
        poll::wait(&[watch.as_fd()], None)?;
        thread::sleep(DEBOUNCE_DELAY);
        watch.drain()?;
    }
}

/// Watches all existing ancestors of `path`. Returns `None` if inotify could miss changes to this path.
fn watch_ancestors(path: &Path) -> io::Result<Option<InotifyWatcher>> {
    let watch = InotifyWatcher::new()?;
    let plain = |c: &Component<'_>| matches!(c, Component::RootDir | Component::Normal(_));
    if !path.has_root() || !path.components().all(|c| plain(&c)) {
        return Ok(None);
    }
    let mut ancestors: Vec<&Path> = path.ancestors().collect();
    ancestors.reverse();
    for ancestor in ancestors {
        match ancestor.symlink_metadata() {
            Ok(meta) if meta.is_dir() => {}
            // Give up on inotify, because changes to the target of a symlink would not be reported.
            Ok(meta) if meta.is_symlink() => return Ok(None),
            // This path component is the awaited file itself, or a non-directory that must be removed before
            // the file can appear.
            Ok(_) => break,
            Err(e) if e.kind() == io::ErrorKind::NotFound => break,
            Err(e) => return Err(e),
        }
        if !LOCAL_FILE_SYSTEMS.contains(&statfs::statfs(ancestor)?.filesystem_type()) {
            return Ok(None);
        }
        watch.add(ancestor)?;
    }
    Ok(Some(watch))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::path::PathBuf;
    use std::time::Instant;

    use super::*;

    fn dir(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("vagga-appearance-{name}-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        dir
    }

    #[test]
    fn detects_file_while_parent_directories_change() {
        let dir = dir("steps");
        let file = dir.join("a/b/up");
        let begin = Instant::now();
        let creator = thread::spawn({
            let dir = dir.clone();
            move || {
                let pause = || thread::sleep(Duration::from_millis(40));
                pause();
                fs::create_dir(dir.join("a")).unwrap();
                pause();
                fs::rename(dir.join("a"), dir.join("gone")).unwrap();
                pause();
                fs::create_dir_all(dir.join("new/b")).unwrap();
                fs::rename(dir.join("new"), dir.join("a")).unwrap();
                pause();
                fs::write(dir.join("a/b/.tmp"), "").unwrap();
                fs::rename(dir.join("a/b/.tmp"), dir.join("a/b/up")).unwrap();
            }
        });
        assert!(wait(&file, &|| file.exists()).unwrap());
        assert!(begin.elapsed() >= Duration::from_millis(160));
        creator.join().unwrap();
        assert!(wait(&file, &|| file.exists()).unwrap(), "at once");
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn symlinks_and_kernel_files_are_not_watched() {
        let dir = dir("links");
        symlink("elsewhere", dir.join("link")).unwrap();
        for path in [
            dir.join("link/up"),
            dir.join("link"),
            "/proc/no/such".into(),
            "relative".into(),
        ] {
            assert!(!wait(&path, &|| false).unwrap(), "{path:?}");
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
