//! Lists the directories and files in an image directory that could be images, based on their depth.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nix::fcntl::OFlag;
use sys::fs::FileKind;
use sys::path::ConfinedRootDir;

use crate::config::sandboxes::is_hidden_or_backup;
use crate::image::disk;

/// Returns the directories that are exactly `levels` deep below `root`, sorted. If `files` is set, also
/// returns image files (squashfs or erofs) at that depth.
///
/// Hidden entries, backups and symlinks are skipped at every level. Images created or modified after `since`
/// are skipped as well.
///
/// Fails if a directory cannot be read. Subdirectories that disappear during the scan are ignored.
pub fn list(
    root: &ConfinedRootDir,
    levels: usize,
    files: bool,
    since: Option<SystemTime>,
) -> io::Result<Vec<PathBuf>> {
    let mut found = vec![PathBuf::new()];
    for level in 1..=levels {
        let mut deeper = Vec::new();
        for dir in &found {
            deeper.extend(list_children(root, dir, files && level == levels)?);
        }
        found = deeper;
    }
    if let Some(since) = since {
        found.retain(|dir| !is_recent(root, dir, since));
    }
    found.sort();
    Ok(found)
}

fn list_children(root: &ConfinedRootDir, dir: &Path, files: bool) -> io::Result<Vec<PathBuf>> {
    let path = if dir.as_os_str().is_empty() {
        Path::new(".")
    } else {
        dir
    };
    let entries = match root.read_dir(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound && dir != Path::new("") => return Ok(Vec::new()),
        entries => entries?,
    };
    let is_disk = |name: &OsStr| {
        root.open_read(dir.join(name))
            .is_ok_and(|file| disk::file_system_type(&file).is_some())
    };
    let images = entries.into_iter().filter(|e| {
        let has_image_type = e.kind == FileKind::Dir || files && e.kind == FileKind::File && is_disk(&e.name);
        has_image_type && is_candidate_name(&e.name)
    });
    Ok(images.map(|e| dir.join(e.name)).collect())
}

fn is_candidate_name(name: &OsStr) -> bool {
    !is_hidden_or_backup(&name.to_string_lossy())
}

/// Returns `true` if `image` was created or modified after `since`. An image with unreadable metadata counts
/// as recent, so that it is kept.
fn is_recent(root: &ConfinedRootDir, image: &Path, since: SystemTime) -> bool {
    let opened = root.open_with(image, OFlag::O_PATH | OFlag::O_NOFOLLOW, 0);
    let meta = opened.and_then(|fd| File::from(fd).metadata());
    meta.map_or(true, |meta| {
        let times = [meta.created(), meta.modified()];
        times.into_iter().flatten().any(|time| time > since)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn lists_only_images_at_configured_depth() {
        let top = std::env::temp_dir().join(format!("lithos-clean-{}", std::process::id()));
        for dir in ["a/x", "a/.y", "b.bak/x", ".c/x", "d"] {
            std::fs::create_dir_all(top.join(dir)).unwrap();
        }
        std::fs::write(top.join("file"), "").unwrap();
        std::fs::write(top.join("disk"), "hsqs").unwrap();
        std::os::unix::fs::symlink("a", top.join("link")).unwrap();
        let root = ConfinedRootDir::open(&top).unwrap();
        let names = |levels, since| -> Vec<String> {
            let found = list(&root, levels, false, since).unwrap();
            found.into_iter().map(|p| p.display().to_string()).collect()
        };
        assert_eq!(names(1, None), ["a", "d"]);
        assert_eq!(names(2, None), ["a/x"]);
        let now = SystemTime::now();
        assert_eq!(names(1, Some(now - Duration::from_secs(3600))), [""; 0]);
        assert_eq!(names(1, Some(now + Duration::from_secs(3600))), ["a", "d"]);
        let later = Some(now + Duration::from_secs(3600));
        let with_files = |since| list(&root, 1, true, since).unwrap();
        assert_eq!(with_files(later), ["a", "d", "disk"].map(PathBuf::from));
        assert!(with_files(Some(now - Duration::from_secs(3600))).is_empty());
        std::fs::remove_dir_all(top).unwrap();
    }
}
