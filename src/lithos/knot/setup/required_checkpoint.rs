//! Refuses to start a container on an outdated copy of its volumes, such as the one below a disk's mount point.
//!
//! `.SANDBOX.required-checkpoint` in the processes directory has the line `NUMBER FILE`. That file is stored with the
//! volumes, and must contain at least that number.

use std::io::{self, Read};
use std::path::Path;

use sys::fs::with_path_context;
use sys::path::ConfinedRootDir;

const MAX_NUMBER_BYTES: u64 = 32;

pub fn check(path: &Path) -> io::Result<()> {
    let line = match std::fs::read_to_string(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        line => line.map_err(|e| with_path_context(e, "read", path))?,
    };
    let fields = line.trim().split_once(' ');
    let problem = match fields.map(|(number, file)| (number.parse::<u64>(), file)) {
        Some((Ok(required), file)) if read_checkpoint(Path::new(file)) >= Some(required) => return Ok(()),
        Some((Ok(_), file)) => format!(
            "the volumes are an outdated copy, because {file} is older than {} requires; mount their disk, or restore a backup",
            path.display()
        ),
        _ => format!(
            "{} does not contain NUMBER FILE; correct or remove it",
            path.display()
        ),
    };
    Err(io::Error::other(problem))
}

fn read_checkpoint(path: &Path) -> Option<u64> {
    // A container may be able to replace the file, for example with a symlink.
    let file = ConfinedRootDir::open(path.parent()?)
        .ok()?
        .open_read(path.file_name()?)
        .ok()?;
    io::read_to_string(file.take(MAX_NUMBER_BYTES))
        .ok()?
        .trim()
        .parse()
        .ok()
}
