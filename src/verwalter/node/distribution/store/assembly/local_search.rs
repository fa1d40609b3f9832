//! Creates the directories of a new image, and fills it from an interrupted transfer, preloaded blocks and the
//! application's other images.
//!
//! All reused data is read and verified, so that corruption does not spread to the new image.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::rc::Rc;

use common::image::content_digest::READ_BUFFER_BYTES;
use common::image::digest::ContentHasher;
use common::image::layout::{ImageBlockLocation, ImageFileKind, ImageLayoutFileNode};
use sys::at;
use sys::fs::{FileKind, FileStatMetadata};
use sys::path::ConfinedRootDir;

use super::ReusableImage;
use super::file_access::{ContentCheck, LastOpenedDir, open_for_reading};
use super::partial_image::PartialImage;
use super::source_image::{SourceImage, read_verified_block};
use crate::distribution::store::preloaded::PreloadedBlocks;

#[derive(Debug)]
pub struct LocalSearch {
    /// The first image takes precedence. The last one is the oldest, which this release may cause to be deleted.
    sources: Vec<SourceImage>,
    pub preloaded: Option<Rc<PreloadedBlocks>>,
    is_resumed: bool,
    entry_number: usize,
    work: Option<FileWork>,
    buffer: Vec<u8>,
    source_dir: LastOpenedDir,
    target_dir: LastOpenedDir,
}

/// The unfinished work on the current file.
#[derive(Debug)]
enum FileWork {
    /// The file is a hard link into another image, so it must never be written.
    VerifyLink(Box<ContentCheck>, FileStatMetadata),
    /// The remaining block numbers, and the file that an interrupted transfer has left.
    FindBlocks(Range<usize>, Option<File>),
}

impl LocalSearch {
    pub fn new(reusable_images: &[ReusableImage], is_resumed: bool) -> LocalSearch {
        LocalSearch {
            sources: reusable_images.iter().cloned().map(SourceImage::new).collect(),
            preloaded: None,
            is_resumed,
            entry_number: 1,
            work: None,
            buffer: vec![0; READ_BUFFER_BYTES],
            source_dir: LastOpenedDir::default(),
            target_dir: LastOpenedDir::default(),
        }
    }

    /// Does a small amount of work. Returns `true` when the search is complete.
    pub fn step(&mut self, images: &ConfinedRootDir, partial: &mut PartialImage) -> Result<bool, String> {
        let layout = Rc::clone(&partial.layout);
        let Some(entry) = layout.entries.get(self.entry_number) else {
            return Ok(true);
        };
        let work = match self.work.take() {
            None => self.start_entry(images, partial, entry),
            Some(work) => self.continue_file(images, partial, entry, work),
        };
        self.work = work.map_err(|e| format!("{}: {e}", entry.path.display()))?;
        self.entry_number += usize::from(self.work.is_none());
        Ok(false)
    }

    fn start_entry(
        &mut self,
        images: &ConfinedRootDir,
        partial: &PartialImage,
        entry: &ImageLayoutFileNode,
    ) -> io::Result<Option<FileWork>> {
        let allow_existing = |created: io::Result<()>| match created {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
            _ => Ok(None),
        };
        let expected = match entry.kind {
            ImageFileKind::Link(_) => return Ok(None),
            _ if partial.original_of(self.entry_number).is_some() => return Ok(None),
            ImageFileKind::Dir => return allow_existing(partial.dir.mkdir(&entry.path, 0o700)),
            ImageFileKind::File { size: 0, .. } => {
                return allow_existing(partial.dir.create_new(&entry.path, 0o600).map(drop));
            }
            ImageFileKind::File { content, .. } => content,
        };
        let (dir, name) = self.target_dir.resolve(&partial.dir, &entry.path)?;
        // The link comes first, because it changes the ctime that later proves that the file is unchanged.
        let source = self.sources.iter().find_map(|source| source.find_file(entry));
        let is_linked = source.is_some_and(|path| {
            let source = self.source_dir.resolve(images, &path);
            source
                .and_then(|source| at::hard_link(source.0, source.1, dir, name))
                .is_ok()
        });
        let find_blocks = |file| Ok(Some(FileWork::FindBlocks(partial.layout.blocks_of(entry), file)));
        if !is_linked && !self.is_resumed {
            return find_blocks(None);
        }
        match open_for_reading(dir, name).and_then(|file| Ok((at::fstat(file.as_fd())?, file))) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => find_blocks(None),
            Ok((stat, file)) if stat.kind() == FileKind::File && (is_linked || stat.nlink > 1) => {
                let hasher = ContentHasher::default();
                Ok(Some(FileWork::VerifyLink(
                    Box::new(ContentCheck {
                        file,
                        hasher,
                        expected,
                    }),
                    stat,
                )))
            }
            Ok((stat, file)) if stat.kind() == FileKind::File => find_blocks(Some(file)),
            _ => at::unlink(dir, name).and_then(|()| find_blocks(None)),
        }
    }

    fn read_block(&self, images: &ConfinedRootDir, wanted: &ImageBlockLocation<'_>) -> Option<Vec<u8>> {
        match self
            .preloaded
            .as_ref()
            .and_then(|blocks| blocks.find(&wanted.digest))
        {
            Some((file, offset)) => read_verified_block(file, offset, wanted),
            None => self
                .sources
                .iter()
                .find_map(|source| source.read_block(images, wanted)),
        }
    }

    fn continue_file(
        &mut self,
        images: &ConfinedRootDir,
        partial: &mut PartialImage,
        entry: &ImageLayoutFileNode,
        mut work: FileWork,
    ) -> io::Result<Option<FileWork>> {
        let layout = Rc::clone(&partial.layout);
        match &mut work {
            FileWork::VerifyLink(check, stat) => match check.step(&mut self.buffer) {
                Ok(None) => {}
                Ok(Some(true)) => {
                    partial.linked_files.record(stat, &check.expected);
                    partial.mark_present(layout.blocks_of(entry));
                    return Ok(None);
                }
                Ok(Some(false)) | Err(_) => {
                    partial.dir.unlink(&entry.path)?;
                    work = FileWork::FindBlocks(layout.blocks_of(entry), None);
                }
            },
            FileWork::FindBlocks(numbers, file) => {
                let Some((number, wanted)) = numbers
                    .next()
                    .and_then(|number| Some((number, layout.block_location(number)?)))
                else {
                    return Ok(None);
                };
                if file
                    .as_ref()
                    .is_some_and(|file| read_verified_block(file, wanted.offset, &wanted).is_some())
                {
                    partial.mark_present(number..number + 1);
                } else if let Some(block) = self.read_block(images, &wanted) {
                    partial.write(&[(number, &block)])?;
                }
            }
        }
        Ok(Some(work))
    }
}
