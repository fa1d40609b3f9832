//! Copies the blocks that occur several times in one image, so that each content is transferred once.

use std::io;

use super::partial_image::PartialImage;
use super::source_image::read_verified_block;

/// A block, and the number of the transferred block that has the same content.
#[derive(Debug, Clone, Copy)]
pub struct RepeatedBlock {
    pub number: usize,
    pub original: usize,
}

/// Copies one block. Returns `true` when none remains.
pub fn copy_next(partial: &mut PartialImage) -> io::Result<bool> {
    let Some(repeated) = partial.next_repeated() else {
        return Ok(true);
    };
    let original = partial.layout.block_location(repeated.original);
    let original = original.ok_or(io::ErrorKind::NotFound)?;
    let file = partial.dir.open_read(original.path)?;
    let block = read_verified_block(&file, original.offset, &original).ok_or(io::ErrorKind::InvalidData)?;
    partial.write(&[(repeated.number, &block)])?;
    Ok(false)
}
