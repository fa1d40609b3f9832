//! Up to 0.16, an image's `VOLUME` below a mount got no volume, so its data is in the source of that mount.

use std::io;
use std::path::Path;

/// Returns whether `dir`, the directory of a `VOLUME` in the enclosing mount, may hold data. Copies of the files in
/// `image_dir` do not count, because a new volume starts with them. Neither do files such as `.gitkeep`.
pub fn has_data_of_nested_volume(dir: &Path, image_dir: &Path) -> bool {
    // A database's directory is often closed to the user.
    has_own_files(dir, image_dir).unwrap_or_else(|e| e.kind() != io::ErrorKind::NotFound)
}

fn has_own_files(dir: &Path, image_dir: &Path) -> io::Result<bool> {
    for entry in dir.read_dir()? {
        let entry = entry?;
        let (metadata, original) = (entry.metadata()?, image_dir.join(entry.file_name()));
        let is_own = match original.symlink_metadata() {
            _ if metadata.is_dir() => has_own_files(&entry.path(), &original)?,
            Ok(other) => other.len() != metadata.len() || other.modified()? != metadata.modified()?,
            Err(_) => ![".gitkeep", ".gitignore", ".keep"]
                .map(Into::into)
                .contains(&entry.file_name()),
        };
        if is_own {
            return Ok(true);
        }
    }
    Ok(false)
}
