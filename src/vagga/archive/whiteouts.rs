//! Handles whiteouts in OCI layers. A whiteout is an entry whose name marks a file of a lower layer as
//! deleted.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::{tar, ArchiveError};
use crate::sys::fs::Kind;
use crate::sys::path::Root;

const PREFIX: &[u8] = b".wh.";
/// File name of an opaque whiteout, which hides all lower-layer contents of its directory.
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Maximum number of whiteouts in one layer.
const MAX: usize = 1 << 20;

/// Returns whether `path` is a whiteout or AUFS metadata (such as `.wh..wh.plnk`) instead of a real file.
pub fn is_whiteout(path: &Path) -> bool {
    path.components()
        .any(|part| part.as_os_str().as_bytes().starts_with(PREFIX))
}

/// The paths that an OCI layer deletes from the layers below it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Whiteouts {
    gone: HashSet<PathBuf>,
    emptied: HashSet<PathBuf>,
}

impl Whiteouts {
    /// Collects the whiteouts from the entry names of a tar stream. Reads the stream to its end.
    pub fn read(stream: impl Read) -> Result<Whiteouts, ArchiveError> {
        let mut found = Whiteouts::default();
        tar::names(stream, |name| found.add(name))?;
        Ok(found)
    }

    fn add(&mut self, name: &Path) -> Result<(), ArchiveError> {
        let bytes = name.file_name().map(OsStr::as_bytes).unwrap_or_default();
        let dir = name.parent().unwrap_or(Path::new(""));
        if bytes == OPAQUE {
            self.emptied.insert(dir.to_owned());
        } else if let Some(hidden) = bytes.strip_prefix(PREFIX) {
            match hidden {
                b"" | b"." | b".." => {
                    return Err(ArchiveError::new(format!(
                        "{name:?}: invalid whiteout entry: it does not name a file to delete; \
                             the image layer is malformed, so rebuild the image or use another tag"
                    )))
                }
                // Ignore AUFS metadata.
                hidden if hidden.starts_with(PREFIX) => {}
                hidden => drop(self.gone.insert(dir.join(OsStr::from_bytes(hidden)))),
            }
        }
        if self.gone.len() + self.emptied.len() > MAX {
            return Err(ArchiveError::new(
                "the layer has too many whiteout (file deletion) entries; the limit is 1048576, so \
                 flatten the image into a single layer",
            ));
        }
        Ok(())
    }

    /// Deletes the whited-out paths from `root`, ignoring paths that do not exist.
    ///
    /// A symlink in the last path component is not followed, and other symlinks are resolved inside `root`.
    /// Filesystems mounted below `root` are not affected.
    pub fn apply(&self, root: &Root) -> Result<(), ArchiveError> {
        let root = super::writer::without_mounts(root).map_err(|e| ArchiveError::io(root.path(), &e))?;
        for path in &self.gone {
            tolerant(root.remove_all(path)).map_err(|e| ArchiveError::io(path, &e))?;
        }
        for dir in &self.emptied {
            tolerant(empty(&root, dir)).map_err(|e| ArchiveError::io(dir, &e))?;
        }
        Ok(())
    }
}

fn empty(root: &Root, dir: &Path) -> io::Result<()> {
    if root.lstat(dir)?.kind() != Kind::Dir {
        return Ok(());
    }
    for entry in root.read_dir(dir)? {
        root.remove_all(dir.join(entry.name))?;
    }
    Ok(())
}

/// Ignores errors caused by a parent that is missing or is not a directory, because there is nothing to
/// delete in that case.
fn tolerant(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(names: &[&str]) -> Result<Whiteouts, ArchiveError> {
        let mut found = Whiteouts::default();
        names.iter().try_for_each(|n| found.add(Path::new(n)))?;
        Ok(found)
    }

    #[test]
    fn names() {
        let found = read(&["a/.wh.b", "a/c", ".wh.top", "d/.wh..wh..opq", ".wh..wh.plnk"]).unwrap();
        assert_eq!(found.gone, HashSet::from(["a/b".into(), "top".into()]));
        assert_eq!(found.emptied, HashSet::from(["d".into()]));
        for bad in ["x/.wh.", "x/.wh..", "x/.wh..."] {
            assert!(read(&[bad]).is_err(), "{bad}");
        }
        assert!(is_whiteout(Path::new("a/.wh.x/y")) && !is_whiteout(Path::new("a/wh.x")));
    }
}
