//! The size limits of an image that is stored as a directory.

use std::io;

use sys::fs::{FileKind, for_each_entry};
use sys::path::ConfinedRootDir;

use super::index::BLOCK_SIZE_BYTES;

/// Maximum size of an image's [description](super::description). A node keeps it in memory during a transfer.
pub const MAX_DESCRIPTION_BYTES: usize = 256 << 20;
/// Maximum number of files, directories and symlinks.
pub(super) const MAX_ENTRIES: usize = 1_000_000;

pub const DESCRIPTION_TOO_LARGE: &str = "the image's file index is larger than 256 MiB, which describes about \
    130 GB; move large files from the image to a volume";
pub(super) const TOO_MANY_ENTRIES: &str =
    "the image has more than 1,000,000 entries; remove files that production does not need";

/// The size of a digest in a description, with its separator.
const DIGEST_TEXT_BYTES: u64 = 65;
/// The typical size of an entry's type, length, mode, owner and time in a description.
const METADATA_TEXT_BYTES: u64 = 38;

/// Returns whether an image of this size could exceed a limit.
pub fn is_near_limits(entries: u64, bytes: u64) -> bool {
    const LONG_ENTRY_TEXT_BYTES: u64 = 400;
    entries * LONG_ENTRY_TEXT_BYTES + bytes / BLOCK_SIZE_BYTES * DIGEST_TEXT_BYTES
        > MAX_DESCRIPTION_BYTES as u64
}

/// Refuses an image that exceeds a limit. Reads only metadata.
pub fn check(root: &ConfinedRootDir) -> io::Result<()> {
    let (mut entries, mut description_bytes) = (1, 0);
    for_each_entry(root, &mut |path, stat| {
        let name_bytes = path.file_name().unwrap_or_default().len() as u64;
        entries += 1;
        description_bytes += METADATA_TEXT_BYTES
            + match stat.kind() {
                FileKind::Dir => path.as_os_str().len() as u64,
                FileKind::File => name_bytes + (stat.size.div_ceil(BLOCK_SIZE_BYTES) + 1) * DIGEST_TEXT_BYTES,
                _ => name_bytes + stat.size,
            };
        if entries > MAX_ENTRIES {
            Err(io::Error::other(TOO_MANY_ENTRIES))
        } else if description_bytes > MAX_DESCRIPTION_BYTES as u64 {
            Err(io::Error::other(DESCRIPTION_TOO_LARGE))
        } else {
            Ok(())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_image_is_refused_without_reading_it() {
        let dir = sys::testing::TestTempDir::new();
        let root = ConfinedRootDir::open(&dir.0).unwrap();
        let file = root.create_new("model", 0o644).unwrap();
        file.set_len(130_000_000_000).unwrap();
        check(&root).unwrap();
        file.set_len(140_000_000_000).unwrap();
        assert_eq!(check(&root).unwrap_err().to_string(), DESCRIPTION_TOO_LARGE);
        assert!(is_near_limits(1, 140_000_000_000) && is_near_limits(1_000_001, 0));
    }
}
