//! Refuses to replace a lost volume with an empty one.
//!
//! `.required-volumes`, in a host directory of `writable-paths`, lists the top-level volumes that are known to contain
//! data, one name per line.

use std::io::{self, Read};

use crate::lithos::knot::planning::spec::VolumeDirectorySpec;
use crate::sys::fs::with_path_context;
use crate::sys::path::ConfinedRootDir;

const LIST_FILE: &str = ".required-volumes";
/// A container that mounts the whole host directory can write the list.
const MAX_LIST_BYTES: u64 = 1 << 20;

/// Fails if creating or seeding `volume` would create a listed volume.
pub fn check(volume: &VolumeDirectorySpec) -> io::Result<()> {
    let Some(name) = volume.path.iter().next().filter(|_| !volume.reset_if_exists) else {
        return Ok(());
    };
    let base = ConfinedRootDir::open(&volume.beneath)?;
    if base.stat(name).is_ok() {
        return Ok(());
    }
    let (path, mut list) = (volume.beneath.join(LIST_FILE), String::new());
    match base.open_read(LIST_FILE).and_then(|file| file.take(MAX_LIST_BYTES).read_to_string(&mut list)) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(with_path_context(e, "read", &path)),
        _ if list.lines().any(|line| name == line.trim()) => Err(io::Error::other(format!(
            "the required volume {name:?} is missing; mount its disk or restore it from a backup, or remove its line \
             from {} to start with an empty volume",
            path.display()
        ))),
        _ => Ok(()),
    }
}
