//! Finds files and blocks in a complete local image.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use common::image::layout::{block_digest, ImageBlockLocation, ImageLayoutFileNode};
use sys::path::ConfinedRootDir;

use super::disk_space::dedup_key;
use super::ReusableImage;

/// The tables have short keys to save memory. A collision is harmless, because reused data is verified.
#[derive(Debug)]
pub struct SourceImage {
    image: ReusableImage,
    entry_numbers: HashMap<u64, usize>,
    block_numbers: HashMap<u64, usize>,
}

impl SourceImage {
    pub fn new(image: ReusableImage) -> SourceImage {
        let layout = &image.layout;
        let entries = layout.entries.iter().enumerate();
        let block_row = |number| Some((block_key(&layout.block_location(number)?), number));
        SourceImage {
            entry_numbers: entries
                .filter_map(|(number, entry)| Some((dedup_key(entry)?, number)))
                .collect(),
            block_numbers: (0..layout.block_count()).filter_map(block_row).collect(),
            image,
        }
    }

    /// Returns the path in the image directory of a file with the content and attributes of `entry`.
    pub fn find_file(&self, entry: &ImageLayoutFileNode) -> Option<PathBuf> {
        let number = self.entry_numbers.get(&dedup_key(entry)?)?;
        let found = self.image.layout.entries.get(*number)?;
        (found.attributes == entry.attributes).then(|| self.path_of(&found.path))
    }

    /// Returns the verified content of the block `wanted`. `images` is the directory that contains this image.
    pub fn read_block(&self, images: &ConfinedRootDir, wanted: &ImageBlockLocation<'_>) -> Option<Vec<u8>> {
        let found = self
            .image
            .layout
            .block_location(*self.block_numbers.get(&block_key(wanted))?)?;
        read_verified_block(
            &images.open_read(self.path_of(found.path)).ok()?,
            found.offset,
            wanted,
        )
    }

    fn path_of(&self, file: &Path) -> PathBuf {
        let root = Path::new(&self.image.name);
        if self.image.layout.is_single_file() {
            root.into()
        } else {
            root.join(file)
        }
    }
}

fn block_key(block: &ImageBlockLocation<'_>) -> u64 {
    block.digest.first_chunk().copied().map_or(0, u64::from_le_bytes)
}

/// Returns `None` unless `file` has the block `wanted` at `offset`.
pub fn read_verified_block(file: &File, offset: u64, wanted: &ImageBlockLocation<'_>) -> Option<Vec<u8>> {
    let mut block = vec![0; wanted.length];
    file.read_exact_at(&mut block, offset).ok()?;
    (block_digest(&block) == wanted.digest).then_some(block)
}
