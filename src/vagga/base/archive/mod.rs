//! Extracts tar and zip archives through a writer that is confined to the destination directory.
//!
//! An archive cannot write outside of the destination. Names that contain `..` are rejected. Absolute names
//! and links are treated as relative to the destination, and symlinks created by earlier entries are resolved
//! inside it.

mod compression;
mod content;
mod entry_hook;
mod guard;
mod options;
mod pax;
mod read_ahead;
mod sparse;
mod tar;
#[cfg(test)]
mod tests;
mod whiteouts;
mod writer;
mod zip;

pub use compression::{decompress, decompress_ahead};
pub use guard::TarHeaderSizeGuard;
pub use options::{
    ArchiveUnpackOptions, DEFAULT_MAX_UNPACKED_BYTES, DebUnpackOptions, UnpackedFileOwnership,
};
pub use tar::{ArchivePart, is_tar, unpack_tar, unpack_tar_parts};
pub use whiteouts::OciLayerWhiteouts;
pub use writer::ArchiveEntryWriter;
pub use zip::unpack_zip;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// An error from unpacking an archive. It contains a one-line message, which names the entry if there is one,
/// and the kind of the underlying I/O error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveError(pub String, pub io::ErrorKind);

impl ArchiveError {
    /// Creates an error for an invalid archive.
    pub fn new(text: impl Into<String>) -> ArchiveError {
        ArchiveError(text.into(), io::ErrorKind::InvalidData)
    }

    fn entry(name: &Path, error: &dyn fmt::Display) -> ArchiveError {
        ArchiveError::new(format!("{name:?}: {error}"))
    }

    fn io(name: &Path, error: &io::Error) -> ArchiveError {
        ArchiveError(format!("{name:?}: {error}"), error.kind())
    }
}

impl fmt::Display for ArchiveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ArchiveError {}

impl From<io::Error> for ArchiveError {
    fn from(error: io::Error) -> ArchiveError {
        ArchiveError(format!("cannot read the archive: {error}"), error.kind())
    }
}

/// Statistics and file lists collected while unpacking an archive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ArchiveUnpackSummary {
    /// Number of entries written.
    pub entries: u64,
    /// Number of content bytes written, excluding holes.
    pub bytes: u64,
    /// Number of device nodes that were skipped, because an unprivileged user cannot create them.
    pub devices: u64,
    /// All paths of a Debian package in archive order, in dpkg's list format: one per line, each starting
    /// with `/`.
    pub package_file_list: String,
    /// The sorted names of the top-level files and directories that were unpacked. At most 64 names are
    /// recorded.
    pub top_level_names: Vec<PathBuf>,
}
