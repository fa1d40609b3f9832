//! Handles whiteouts in OCI layers. A whiteout is an entry whose name marks a file of a lower layer as
//! deleted.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;

use super::{ArchiveError, tar};

const WHITEOUT_PREFIX: &[u8] = b".wh.";
/// File name of an opaque whiteout, which hides all lower-layer contents of its directory.
const OPAQUE_WHITEOUT_NAME: &[u8] = b".wh..wh..opq";
/// Maximum number of whiteouts in one layer.
const MAX_WHITEOUTS: usize = 1 << 20;

/// Returns whether `path` is a whiteout or AUFS metadata (such as `.wh..wh.plnk`) instead of a real file.
pub fn is_whiteout(path: &Path) -> bool {
    path.components()
        .any(|part| part.as_os_str().as_bytes().starts_with(WHITEOUT_PREFIX))
}

/// The paths that an OCI layer deletes from the layers below it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OciLayerWhiteouts {
    deleted_paths: HashSet<PathBuf>,
    opaque_dirs: HashSet<PathBuf>,
}

impl OciLayerWhiteouts {
    /// Collects the whiteouts from the entry names of a tar stream. Reads the stream to its end.
    pub fn read(stream: impl Read) -> Result<OciLayerWhiteouts, ArchiveError> {
        let mut whiteouts = OciLayerWhiteouts::default();
        tar::for_each_name(stream, |name| whiteouts.add(name))?;
        Ok(whiteouts)
    }

    fn add(&mut self, name: &Path) -> Result<(), ArchiveError> {
        let bytes = name.file_name().map(OsStr::as_bytes).unwrap_or_default();
        let dir = name.parent().unwrap_or(Path::new(""));
        if bytes == OPAQUE_WHITEOUT_NAME {
            self.opaque_dirs.insert(dir.to_owned());
        } else if let Some(hidden) = bytes.strip_prefix(WHITEOUT_PREFIX) {
            match hidden {
                b"" | b"." | b".." => {
                    return Err(ArchiveError::new(format!(
                        "{name:?}: invalid whiteout entry: it does not name a file to delete; \
                             the image layer is malformed, so rebuild the image or use another tag"
                    )));
                }
                // Ignore AUFS metadata.
                hidden if hidden.starts_with(WHITEOUT_PREFIX) => {}
                hidden => drop(self.deleted_paths.insert(dir.join(OsStr::from_bytes(hidden)))),
            }
        }
        if self.deleted_paths.len() + self.opaque_dirs.len() > MAX_WHITEOUTS {
            return Err(ArchiveError::new(
                "the layer has too many whiteout (file deletion) entries; the limit is 1048576, so \
                 flatten the image into a single layer",
            ));
        }
        Ok(())
    }

    /// Deletes the paths that this OCI layer marks as deleted from `root`. Paths that do not exist are
    /// ignored.
    ///
    /// A symlink in the last path component is not followed, and other symlinks are resolved inside `root`.
    /// Filesystems mounted below `root` are not affected.
    pub fn apply(&self, root: &ConfinedRootDir) -> Result<(), ArchiveError> {
        let root = super::writer::without_mounts(root).map_err(|e| ArchiveError::io(root.path(), &e))?;
        for path in &self.deleted_paths {
            ignore_missing(root.remove_all(path)).map_err(|e| ArchiveError::io(path, &e))?;
        }
        for dir in &self.opaque_dirs {
            ignore_missing(clear_dir(&root, dir)).map_err(|e| ArchiveError::io(dir, &e))?;
        }
        Ok(())
    }
}

fn clear_dir(root: &ConfinedRootDir, dir: &Path) -> io::Result<()> {
    if root.lstat(dir)?.kind() != FileKind::Dir {
        return Ok(());
    }
    for entry in root.read_dir(dir)? {
        root.remove_all(dir.join(entry.name))?;
    }
    Ok(())
}

/// Ignores errors caused by a parent that is missing or is not a directory, because there is nothing to
/// delete in that case.
fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(names: &[&str]) -> Result<OciLayerWhiteouts, ArchiveError> {
        let mut whiteouts = OciLayerWhiteouts::default();
        names.iter().try_for_each(|n| whiteouts.add(Path::new(n)))?;
        Ok(whiteouts)
    }

    #[test]
    fn parses_whiteout_names() {
        let whiteouts = read(&["a/.wh.b", "a/c", ".wh.top", "d/.wh..wh..opq", ".wh..wh.plnk"]).unwrap();
        assert_eq!(
            whiteouts.deleted_paths,
            HashSet::from(["a/b".into(), "top".into()])
        );
        assert_eq!(whiteouts.opaque_dirs, HashSet::from(["d".into()]));
        for bad in ["x/.wh.", "x/.wh..", "x/.wh..."] {
            assert!(read(&[bad]).is_err(), "{bad}");
        }
        assert!(is_whiteout(Path::new("a/.wh.x/y")) && !is_whiteout(Path::new("a/wh.x")));
    }
}
