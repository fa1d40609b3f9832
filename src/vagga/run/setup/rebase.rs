//! Fits the files that a service has written on top of a new image. Where both have a path, the image wins.

use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;

use sys::fs::{FileKind, for_each_entry};
use sys::path::ConfinedRootDir;

/// Marks a service's record whose upper layer was written on top of another image.
pub(super) const PENDING_MARKER: &str = "rebase";
/// Marks a record that Compose would still run on its first image.
pub(super) const REBASED_MARKER: &str = "rebased";

/// Removes everything from `upper` that would hide a file of `image`. An interrupted call can be repeated.
pub(super) fn reveal_image(upper: &ConfinedRootDir, image: &ConfinedRootDir) -> io::Result<()> {
    let mut entries = Vec::new();
    for_each_entry(upper, &mut |path, stat| {
        entries.push((path.to_path_buf(), *stat));
        Ok(())
    })?;
    let mut removed: Option<PathBuf> = None;
    for (path, own) in entries {
        if removed.as_ref().is_some_and(|dir| path.starts_with(dir)) {
            continue;
        }
        // Outdated bytecode would look current, because copied source files have a fixed modification time.
        let is_bytecode = path.ends_with("__pycache__");
        match image.lstat(&path) {
            Ok(new) if new.kind() == FileKind::Dir && own.kind() == FileKind::Dir && !is_bytecode => {
                upper.set_xattr(&path, OsStr::new("user.overlay.opaque"), b"n")?;
                if (own.uid, own.gid) != (new.uid, new.gid) {
                    upper.chown(&path, new.uid, new.gid)?;
                }
                upper.chmod(&path, new.mode & 0o7777)?;
            }
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            // overlayfs records a deletion as a character device.
            Err(_) if own.kind() != FileKind::CharDevice && !is_bytecode => {}
            _ => {
                upper.remove_all(&path)?;
                removed = Some(path);
            }
        }
    }
    Ok(())
}
