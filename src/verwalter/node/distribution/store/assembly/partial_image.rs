//! The directory of an incomplete image, and the set of blocks that it contains.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::rc::Rc;

use common::image::layout::{ImageBlockLayout, ImageLayoutFileNode};
use nix::fcntl::OFlag;
use sys::path::ConfinedRootDir;

use super::duplicates::find_duplicates;
use super::linked_files::VerifiedLinkedFiles;
use super::repeated_blocks::RepeatedBlock;

#[derive(Debug)]
pub struct PartialImage {
    pub layout: Rc<ImageBlockLayout>,
    pub dir: ConfinedRootDir,
    pub linked_files: VerifiedLinkedFiles,
    /// The number of blocks that are neither repeated nor in a duplicate.
    pub needed_count: usize,
    duplicates: HashMap<usize, usize>,
    blocks: Vec<BlockState>,
    missing_count: usize,
    repeated: Vec<RepeatedBlock>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BlockState {
    Missing,
    Present,
    /// The block's file will be a hard link to an equal file.
    Duplicate,
    /// The block will be copied from an equal one after the transfer.
    Repeated,
}

impl PartialImage {
    pub fn new(layout: &Rc<ImageBlockLayout>, dir: ConfinedRootDir) -> PartialImage {
        let duplicates = find_duplicates(layout);
        let mut blocks = vec![BlockState::Missing; layout.block_count()];
        for entry in duplicates.keys().filter_map(|number| layout.entries.get(*number)) {
            let states = blocks.get_mut(layout.blocks_of(entry)).unwrap_or_default();
            states.fill(BlockState::Duplicate);
        }
        let needed_count = blocks
            .iter()
            .filter(|state| **state == BlockState::Missing)
            .count();
        PartialImage {
            layout: Rc::clone(layout),
            dir,
            linked_files: VerifiedLinkedFiles::default(),
            needed_count,
            duplicates,
            blocks,
            missing_count: needed_count,
            repeated: Vec::new(),
        }
    }

    /// Leaves only the first of the missing blocks with each content to be transferred.
    pub fn postpone_repeated(&mut self) {
        let mut originals = HashMap::new();
        let find = |number| {
            let digest = self.layout.block_location(number)?.digest;
            let original = *originals.entry(digest).or_insert(number);
            (original != number).then_some(RepeatedBlock { number, original })
        };
        self.repeated = self.missing().filter_map(find).collect();
        self.repeated.reverse();
        for block in &self.repeated {
            self.blocks[block.number] = BlockState::Repeated;
        }
        self.missing_count -= self.repeated.len();
        self.needed_count -= self.repeated.len();
    }

    /// Returns a postponed block, which the caller must now write.
    pub fn next_repeated(&mut self) -> Option<RepeatedBlock> {
        self.repeated.pop()
    }

    /// Returns the file to which the entry `number` will be a hard link, if it is a duplicate.
    pub fn original_of(&self, number: usize) -> Option<&ImageLayoutFileNode> {
        self.layout.entries.get(*self.duplicates.get(&number)?)
    }

    pub fn has(&self, number: usize) -> bool {
        self.blocks.get(number) == Some(&BlockState::Present)
    }

    /// Returns whether the block `number` must still be written.
    pub fn lacks(&self, number: usize) -> bool {
        self.blocks.get(number) == Some(&BlockState::Missing)
    }

    pub fn missing(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.blocks.len()).filter(|number| self.lacks(*number))
    }

    pub fn missing_count(&self) -> usize {
        self.missing_count
    }

    pub fn mark_present(&mut self, numbers: Range<usize>) {
        for state in self.blocks.get_mut(numbers).unwrap_or_default() {
            self.missing_count -= usize::from(*state == BlockState::Missing);
            *state = BlockState::Present;
        }
    }

    /// Writes the verified `blocks` that are still missing, and creates their files if necessary.
    pub fn write(&mut self, blocks: &[(usize, &[u8])]) -> io::Result<()> {
        let layout = Rc::clone(&self.layout);
        let mut open_file = None;
        for &(number, block) in blocks {
            let is_needed = self.lacks(number) || self.blocks.get(number) == Some(&BlockState::Repeated);
            let Some(location) = layout.block_location(number).filter(|_| is_needed) else {
                continue;
            };
            let path = location.path.as_os_str();
            let file = match open_file.take() {
                Some((open_path, file)) if open_path == path => file,
                _ => File::from(self.dir.open_with(
                    path,
                    OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_NOFOLLOW,
                    0o600,
                )?),
            };
            file.write_all_at(block, location.offset)?;
            self.mark_present(number..number + 1);
            open_file = Some((path, file));
        }
        Ok(())
    }
}
