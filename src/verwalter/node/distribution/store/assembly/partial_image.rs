//! The directory of an incomplete image, and the set of blocks that it contains.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::rc::Rc;

use common::image::layout::ImageBlockLayout;
use nix::fcntl::OFlag;
use sys::path::ConfinedRootDir;

use super::linked_files::VerifiedLinkedFiles;

#[derive(Debug)]
pub struct PartialImage {
    pub layout: Rc<ImageBlockLayout>,
    pub dir: ConfinedRootDir,
    pub linked_files: VerifiedLinkedFiles,
    has_block: Vec<bool>,
    missing_count: usize,
}

impl PartialImage {
    pub fn new(layout: &Rc<ImageBlockLayout>, dir: ConfinedRootDir) -> PartialImage {
        PartialImage {
            layout: Rc::clone(layout),
            dir,
            linked_files: VerifiedLinkedFiles::default(),
            has_block: vec![false; layout.block_count()],
            missing_count: layout.block_count(),
        }
    }

    pub fn has(&self, number: usize) -> bool {
        self.has_block.get(number) == Some(&true)
    }

    pub fn missing(&self) -> impl Iterator<Item = usize> + '_ {
        let all = self.has_block.iter().enumerate();
        all.filter(|(_, present)| !**present).map(|(number, _)| number)
    }

    pub fn missing_count(&self) -> usize {
        self.missing_count
    }

    pub fn mark_present(&mut self, numbers: Range<usize>) {
        for present in self.has_block.get_mut(numbers).unwrap_or_default() {
            self.missing_count -= usize::from(!std::mem::replace(present, true));
        }
    }

    /// Writes the verified `blocks` that are still missing, and creates their files if necessary.
    pub fn write(&mut self, blocks: &[(usize, &[u8])]) -> io::Result<()> {
        let layout = Rc::clone(&self.layout);
        let mut open_file = None;
        for &(number, block) in blocks {
            let Some(location) = layout.block_location(number).filter(|_| !self.has(number)) else {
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
