//! Refuses to replace a lost volume with an empty one.
//!
//! A file in the processes directory lists the top-level volumes that are known to contain data, one name per line.
//! The list is not stored with the volumes, because it would be missing together with their disk.

use std::io;
use std::path::Path;

use sys::fs::with_path_context;
use sys::path::ConfinedRootDir;

use super::required_checkpoint;
use crate::knot::planning::spec::VolumeDirectorySpec;

/// Fails if creating or seeding `volume` would create a listed volume, or if the existing volume is outdated.
pub fn check(volume: &VolumeDirectorySpec, path: &Path) -> io::Result<()> {
    let Some(name) = volume.path.iter().next().filter(|_| !volume.reset_if_exists) else {
        return Ok(());
    };
    let exists = match ConfinedRootDir::open(&volume.beneath) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => false,
        base => base?.stat(name).is_ok(),
    };
    if exists {
        return required_checkpoint::check(&path.with_extension("required-checkpoint"));
    }
    match std::fs::read_to_string(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(with_path_context(e, "read", path)),
        Ok(list) if list.lines().any(|line| name == line.trim()) => Err(io::Error::other(format!(
            "the required volume {name:?} is missing; mount its disk or restore it from a backup, or remove its line \
             from {} to start with an empty volume",
            path.display()
        ))),
        _ => Ok(()),
    }
}
