//! Finds files and blocks in a complete local image.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use common::image::layout::{ImageBlockLocation, ImageLayoutFileNode, block_digest};
use sys::path::ConfinedRootDir;

use super::ReusableImage;
use super::disk_space::dedup_key;

/// The tables have short keys to save memory. A collision is harmless, because reused data is verified.
/// Each table is built on first use, so that one iteration of the event loop does not build them all.
#[derive(Debug)]
pub struct SourceImage {
    image: ReusableImage,
    entry_numbers: OnceCell<HashMap<u64, usize>>,
    block_numbers: OnceCell<HashMap<u64, usize>>,
}

impl SourceImage {
    pub fn new(image: ReusableImage) -> SourceImage {
        SourceImage {
            image,
            entry_numbers: OnceCell::new(),
            block_numbers: OnceCell::new(),
        }
    }

    fn entry_numbers(&self) -> &HashMap<u64, usize> {
        let entries = &self.image.layout.entries;
        self.entry_numbers
            .get_or_init(|| numbers_by_key(entries.len(), |number| dedup_key(entries.get(number)?)))
    }

    fn block_numbers(&self) -> &HashMap<u64, usize> {
        let layout = &self.image.layout;
        let key = |number| Some(block_key(&layout.block_location(number)?));
        self.block_numbers
            .get_or_init(|| numbers_by_key(layout.block_count(), key))
    }

    /// Returns the path in the image directory of a file with the content and attributes of `entry`.
    pub fn find_file(&self, entry: &ImageLayoutFileNode) -> Option<PathBuf> {
        let number = self.entry_numbers().get(&dedup_key(entry)?)?;
        let found = self.image.layout.entries.get(*number)?;
        (found.attributes == entry.attributes).then(|| self.path_of(&found.path))
    }

    /// Returns the verified content of the block `wanted`. `images` is the directory that contains this image.
    pub fn read_block(&self, images: &ConfinedRootDir, wanted: &ImageBlockLocation<'_>) -> Option<Vec<u8>> {
        let found = self
            .image
            .layout
            .block_location(*self.block_numbers().get(&block_key(wanted))?)?;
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

fn numbers_by_key(count: usize, key: impl Fn(usize) -> Option<u64>) -> HashMap<u64, usize> {
    let mut numbers = HashMap::with_capacity(count);
    numbers.extend((0..count).filter_map(|number| Some((key(number)?, number))));
    numbers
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
