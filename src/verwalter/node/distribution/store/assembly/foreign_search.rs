//! Copies missing blocks from the images of other applications. Applications never share a file, because their
//! containers could then observe each other through its locks.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use common::image::layout::ImageBlockLayout;
use sys::path::ConfinedRootDir;

use super::ReusableImage;
use super::partial_image::PartialImage;
use super::source_image::SourceImage;

/// Reading this many bytes of an index takes about as long as uploading one byte.
const INDEX_BYTES_PER_MISSING_BYTE: u64 = 4;

/// A complete image of another application.
#[derive(Debug)]
pub struct ForeignImage {
    pub image_dir: PathBuf,
    pub name: String,
    pub index_file: PathBuf,
    pub index_bytes: u64,
}

/// Has only one index in memory at a time.
#[derive(Debug)]
pub struct ForeignSearch {
    candidates: std::vec::IntoIter<ForeignImage>,
    /// The image that is being searched, its directory, and the numbers of the blocks that remain to be looked up.
    current: Option<(SourceImage, ConfinedRootDir, Range<usize>)>,
    index_bytes_read: u64,
}

impl ForeignSearch {
    /// The most promising of the `candidates` must come first.
    pub fn new(candidates: Vec<ForeignImage>) -> ForeignSearch {
        ForeignSearch {
            candidates: candidates.into_iter(),
            current: None,
            index_bytes_read: 0,
        }
    }

    /// Does a small amount of work. Returns `true` when the search is complete.
    pub fn step(&mut self, partial: &mut PartialImage) -> io::Result<bool> {
        let Some((source, images, numbers)) = &mut self.current else {
            self.current = self.open_next(partial);
            return Ok(self.current.is_none() && self.candidates.len() == 0);
        };
        let Some(number) = numbers.find(|number| partial.lacks(*number)) else {
            self.current = None;
            return Ok(false);
        };
        let wanted = partial.layout.block_location(number);
        if let Some(block) = wanted.and_then(|wanted| source.read_block(images, &wanted)) {
            partial.write(&[(number, &block)])?;
        }
        Ok(false)
    }

    /// Skips an image that cannot be read, or whose search would cost more than the upload.
    fn open_next(&mut self, partial: &PartialImage) -> Option<(SourceImage, ConfinedRootDir, Range<usize>)> {
        let missing = partial
            .missing()
            .filter_map(|number| partial.layout.block_location(number));
        let budget = INDEX_BYTES_PER_MISSING_BYTE * missing.map(|block| block.length as u64).sum::<u64>();
        let image = self
            .candidates
            .find(|image| self.index_bytes_read + image.index_bytes <= budget)?;
        self.index_bytes_read += image.index_bytes;
        let layout = ImageBlockLayout::parse(&std::fs::read_to_string(&image.index_file).ok()?).ok()?;
        let source = SourceImage::new(ReusableImage {
            name: image.name,
            layout: layout.into(),
        });
        Some((
            source,
            ConfinedRootDir::open(&image.image_dir).ok()?,
            0..partial.layout.block_count(),
        ))
    }
}
