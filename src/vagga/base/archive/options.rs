//! Options for unpacking archives: file ownership, path selection and Debian package rules.

use std::collections::HashSet;
use std::path::PathBuf;

/// Determines the owner of unpacked files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnpackedFileOwnership {
    /// All files are owned by root.
    Root,
    /// Files keep the UID and GID from the archive.
    Keep,
    /// Files keep the UID and GID from the archive if the user namespace maps those IDs. Otherwise they are
    /// owned by root. Used when the container's user namespace maps only a single ID.
    KeepWherePossible,
}

/// Options for unpacking an archive.
#[derive(Debug, Clone)]
pub struct ArchiveUnpackOptions {
    pub owners: UnpackedFileOwnership,
    /// The subdirectory of the archive whose contents are unpacked directly into the destination. An empty
    /// path or `.` selects everything.
    pub subdir: PathBuf,
    /// Archive paths to skip, including everything below them.
    pub skip: Vec<PathBuf>,
    /// The rules for unpacking a Debian package, or `None` if the archive is not one.
    pub package: Option<DebUnpackOptions>,
    /// Whether the archive is an OCI image layer that is applied over existing files. A layer can replace a
    /// directory with another file type and vice versa, and it sets the mode and owner of existing
    /// directories. Whiteout entries, which mark deleted files, are not unpacked.
    pub is_layer: bool,
    /// Whether to apply the mode, owner, modification time and extended attributes of the archive's top
    /// directory entry (`./`) to the destination directory.
    pub apply_root_metadata: bool,
    /// Maximum number of bytes of file data to write, excluding the holes of sparse files. Exceeding it is an
    /// error. The limit exists because a compressed archive of a few megabytes can fill a disk.
    pub max_bytes: u64,
}

/// Default value of [`ArchiveUnpackOptions::max_bytes`] and of the `max-unpacked-size` setting: 64 GiB.
pub const DEFAULT_MAX_UNPACKED_BYTES: u64 = 64 << 30;

impl Default for ArchiveUnpackOptions {
    fn default() -> ArchiveUnpackOptions {
        ArchiveUnpackOptions {
            owners: UnpackedFileOwnership::Root,
            subdir: PathBuf::new(),
            skip: Vec::new(),
            package: None,
            is_layer: false,
            apply_root_metadata: false,
            max_bytes: DEFAULT_MAX_UNPACKED_BYTES,
        }
    }
}

/// Options for unpacking a Debian package in the same way as dpkg does on a new system.
///
/// An existing directory is not replaced by a symlink. Configuration files get the suffix `.dpkg-new` until
/// the package is configured. Directory timestamps are not restored, and packages cannot contain devices or
/// FIFOs. All paths are listed in `ArchiveUnpackSummary::package_file_list`.
#[derive(Debug, Clone, Default)]
pub struct DebUnpackOptions {
    /// Paths of the package's configuration files, relative to the destination.
    pub conffiles: HashSet<PathBuf>,
}
