//! Fills an empty volume with a directory of the image.
//!
//! The volume's directory is never replaced, because a running container may have mounted it. The seed is therefore
//! copied into a staging directory, whose entries are then moved.

use std::io;
use std::os::fd::AsFd;

use sys::at;
use sys::path::ConfinedRootDir;

/// Moves the entries of `staged` into `volume`. Existing entries are kept, because another container may be
/// writing to the volume or filling it at the same time.
pub fn move_entries(staged: &ConfinedRootDir, volume: &ConfinedRootDir) -> io::Result<()> {
    for entry in staged.read_dir(".")? {
        match at::rename_new(staged.as_fd(), &entry.name, volume.as_fd(), &entry.name) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            result => result?,
        }
    }
    Ok(())
}
