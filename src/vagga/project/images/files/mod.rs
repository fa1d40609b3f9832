//! Operations on built images: listing files and their digests in an index (`index.ds1`), verification,
//! deduplication, packing and publishing.
//!
//! This module does not build images. Image contents are accessed through file descriptors beneath the
//! image's root. External input, such as an index, archive or manifest, is validated before use.

pub mod dedup;
mod ids;
mod linker;
pub mod manifest;
pub mod pack;
pub mod push;
pub mod scan;
pub mod verify;

use std::path::Path;

use sys::path::ConfinedRootDir;

pub use common::image::{digest, index};
pub use ids::ImageFileIdMaps;

/// Name of the file in an image's directory that lists the image's files and their digests.
pub const INDEX_FILE: &str = "index.ds1";

/// Lists the files under `root` with their digests, and writes this index atomically to `dir`. Must run in a
/// user namespace with the container's UID and GID maps, so that the recorded owners are correct.
pub fn write_index(root: &ConfinedRootDir, dir: &Path) -> std::io::Result<()> {
    let text = scan::scan(root, index::BLOCK_SIZE_BYTES)?;
    sys::fs::replace(&dir.join(INDEX_FILE), text.as_bytes(), 0o644)
}
