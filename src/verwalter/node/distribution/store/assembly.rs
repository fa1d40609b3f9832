//! Assembles an image from its blocks in the temporary directory `IMAGE-DIR/.carry.NAME`.
//!
//! The directory is renamed to `IMAGE-DIR/NAME` once its content matches the image index (the list of files
//! and block digests). Until then, other users cannot enter the directory. Data that is already on disk is
//! used only after it has been read and verified again.

mod disk_space;
mod duplicates;
mod file_access;
mod final_check;
mod flush;
mod foreign_search;
mod linked_files;
mod local_search;
mod partial_image;
mod repeated_blocks;
mod source_image;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use common::image::layout::{ImageBlockLayout, SINGLE_FILE_ENTRY_NAME, block_digest};
use sys::fs::replace;
use sys::path::ConfinedRootDir;
use sys::time::MonotonicTime;
use verwalter_model::distribution::accept::DiskSpaceReserve;
use verwalter_model::distribution::block_ranges;
use verwalter_model::distribution::manifest::ReleaseManifestImageRef;

use self::disk_space::check_free_space;
pub use self::disk_space::{check_space_for_image, sufficient_reusable_images};
use self::final_check::FinalCheck;
use self::flush::BackgroundFlush;
pub use self::foreign_search::ForeignImage;
use self::foreign_search::ForeignSearch;
use self::local_search::LocalSearch;
use self::partial_image::PartialImage;
use super::preloaded::PreloadedBlocks;

/// The name prefix of the directories that hold partially downloaded images. lithos and `lithos_clean` ignore
/// directories with this prefix.
const PARTIAL_IMAGE_PREFIX: &str = ".carry.";
/// Time budget of one call to `ImageAssembler::advance`, which blocks the event loop.
const TIME_SLICE: Duration = Duration::from_millis(50);

/// A complete local image whose files and blocks a new image can reuse instead of downloading them.
#[derive(Debug, Clone)]
pub struct ReusableImage {
    /// The name of the image's directory or file.
    pub name: String,
    /// The image's files and blocks.
    pub layout: Rc<ImageBlockLayout>,
}

/// An image that is being assembled from reused and downloaded blocks.
#[derive(Debug)]
pub struct ImageAssembler {
    /// The directory that contains the application's images.
    images: ConfinedRootDir,
    /// The same directory. syncfs(2) reports the write errors that have occurred since it was opened.
    file_system: File,
    image: ReleaseManifestImageRef,
    reserve: DiskSpaceReserve,
    partial: PartialImage,
    foreign_images: Vec<ForeignImage>,
    phase: AssemblyPhase,
}

/// The phases in their order. Each works in small steps, so that the node keeps responding.
#[derive(Debug)]
enum AssemblyPhase {
    LocalSearch(Box<LocalSearch>),
    ForeignSearch(Box<ForeignSearch>),
    Download,
    CopyRepeatedBlocks,
    FinalCheck(Box<FinalCheck>),
    Flush(BackgroundFlush),
}

impl ImageAssembler {
    /// Starts or resumes assembling `image` in the directory `images`.
    ///
    /// The set of missing blocks is only accurate once `awaits_blocks` is true. Error messages
    /// are one line and name the image.
    pub fn start(
        images: &Path,
        image: &ReleaseManifestImageRef,
        layout: &Rc<ImageBlockLayout>,
        reusable_images: &[ReusableImage],
        reserve: DiskSpaceReserve,
    ) -> Result<ImageAssembler, String> {
        let fail = |e: io::Error| {
            format!(
                "cannot create the image {}: {e}",
                images.join(&image.name).display()
            )
        };
        check_space_for_image(images, &image.name, layout, reusable_images, reserve)?;
        let mut builder = fs::DirBuilder::new();
        let temporary = format!("{PARTIAL_IMAGE_PREFIX}{}", image.name);
        let is_resumed = images.join(&temporary).exists();
        builder
            .recursive(true)
            .mode(0o700)
            .create(images.join(&temporary))
            .map_err(fail)?;
        let images = ConfinedRootDir::open(images).map_err(fail)?;
        Ok(ImageAssembler {
            partial: PartialImage::new(layout, images.subroot(&temporary).map_err(fail)?),
            file_system: File::open(images.path()).map_err(fail)?,
            images,
            image: image.clone(),
            reserve,
            foreign_images: Vec::new(),
            phase: AssemblyPhase::LocalSearch(Box::new(LocalSearch::new(reusable_images, is_resumed))),
        })
    }

    /// Also searches these images of other applications, in this order.
    pub fn with_foreign_images(self, foreign_images: Vec<ForeignImage>) -> ImageAssembler {
        ImageAssembler {
            foreign_images,
            ..self
        }
    }

    /// Also searches these blocks.
    pub fn with_preloaded(mut self, blocks: Option<Rc<PreloadedBlocks>>) -> ImageAssembler {
        if let AssemblyPhase::LocalSearch(search) = &mut self.phase {
            search.preloaded = blocks;
        }
        self
    }

    /// Returns the layout of the image being assembled.
    pub fn layout(&self) -> Rc<ImageBlockLayout> {
        Rc::clone(&self.partial.layout)
    }

    /// Returns the path of the temporary directory in which the image is assembled.
    pub fn path(&self) -> PathBuf {
        self.images.path().join(self.temporary_name())
    }

    fn temporary_name(&self) -> String {
        format!("{PARTIAL_IMAGE_PREFIX}{}", self.image.name)
    }

    /// Works for at most about `TIME_SLICE`, or until it needs blocks. Returns `true` when the image is installed.
    ///
    /// An existing image with the same name is kept. Error messages are one line and name the image.
    pub fn advance(&mut self) -> Result<bool, String> {
        let deadline = MonotonicTime::now() + TIME_SLICE;
        while !self.awaits_blocks() && MonotonicTime::now() < deadline {
            if self
                .step()
                .map_err(|reason| format!("{}: {reason}", self.image.name))?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn step(&mut self) -> Result<bool, String> {
        let partial = &mut self.partial;
        let is_phase_complete = match &mut self.phase {
            AssemblyPhase::LocalSearch(search) => search.step(&self.images, partial)?,
            AssemblyPhase::ForeignSearch(search) => search
                .step(partial)
                .map_err(|e| format!("cannot write the image: {e}"))?,
            AssemblyPhase::Download => partial.missing_count() == 0,
            AssemblyPhase::CopyRepeatedBlocks => {
                repeated_blocks::copy_next(partial).map_err(|e| format!("cannot write the image: {e}"))?
            }
            AssemblyPhase::FinalCheck(check) => check.step(partial)?,
            AssemblyPhase::Flush(flush) => flush.step(),
        };
        self.phase = match self.phase {
            _ if !is_phase_complete => return Ok(false),
            AssemblyPhase::LocalSearch(_) => AssemblyPhase::ForeignSearch(Box::new(ForeignSearch::new(
                std::mem::take(&mut self.foreign_images),
            ))),
            AssemblyPhase::ForeignSearch(_) => {
                partial.postpone_repeated();
                AssemblyPhase::Download
            }
            AssemblyPhase::Download => AssemblyPhase::CopyRepeatedBlocks,
            AssemblyPhase::CopyRepeatedBlocks => {
                AssemblyPhase::FinalCheck(Box::new(FinalCheck::new(partial)))
            }
            AssemblyPhase::FinalCheck(_) => {
                AssemblyPhase::Flush(BackgroundFlush::start(self.images.path(), &partial.layout))
            }
            AssemblyPhase::Flush(_) => {
                return self
                    .install()
                    .map(|()| true)
                    .map_err(|e| format!("cannot install the image: {e}"));
            }
        };
        Ok(false)
    }

    /// Returns whether the search for local data has finished, and has not found all blocks.
    pub fn awaits_blocks(&self) -> bool {
        matches!(self.phase, AssemblyPhase::Download) && self.missing_count() > 0
    }

    /// Returns whether block `number` is on disk and verified.
    pub fn has(&self, number: usize) -> bool {
        self.partial.has(number)
    }

    /// Returns the numbers of the missing blocks.
    pub fn missing(&self) -> impl Iterator<Item = usize> + '_ {
        self.partial.missing()
    }

    /// Returns the number of missing blocks.
    pub fn missing_count(&self) -> usize {
        self.partial.missing_count()
    }

    /// Returns the fraction of blocks that are present, from 0 to 1.
    pub fn fraction_complete(&self) -> f64 {
        let all = self.partial.needed_count.max(1) as f64;
        (all - self.partial.missing_count() as f64) / all
    }

    /// Writes a batch of image blocks to disk. `body` consists of a line with the block numbers, followed by
    /// the blocks. If any block is invalid, discards the batch and returns `false`.
    ///
    /// Fails on a write error, or if the disk has filled up since the assembly started. Error messages are
    /// one line and name the image.
    pub fn write_batch(&mut self, body: &[u8]) -> Result<bool, String> {
        let Some(blocks) = parse_verified_batch(&self.partial.layout, body) else {
            return Ok(false);
        };
        check_free_space(
            self.images.path(),
            &self.image.name,
            body.len() as u64,
            self.reserve,
        )?;
        self.partial
            .write(&blocks)
            .map(|()| true)
            .map_err(|e| format!("cannot write the image {}: {e}", self.image.name))
    }

    fn install(&self) -> io::Result<()> {
        nix::unistd::syncfs(&self.file_system)?;
        write_signature_file(self.images.path(), &self.image)?;
        let source = if self.partial.layout.is_single_file() {
            format!("{}/{SINGLE_FILE_ENTRY_NAME}", self.temporary_name())
        } else {
            self.temporary_name()
        };
        match self.images.rename_new(source, &self.image.name) {
            // An image with this name already exists, which is not an error. The name includes the content
            // digest, so the existing image is a copy of the same image that someone placed here manually.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            renamed => renamed?,
        }
        self.remove_temporary_files();
        self.file_system.sync_all()
    }

    /// Removes the temporary directory.
    pub fn remove_temporary_files(&self) {
        if let Err(e) = self.images.remove_all(self.temporary_name()) {
            log::warn!(
                "cannot remove the temporary image files in {}: {e}; delete them by hand to free the disk \
                 space",
                self.path().display()
            );
        }
    }
}

/// Splits a batch of image blocks into pairs of block number and content. Returns `None` if the batch is
/// malformed or a block does not match its digest.
pub(super) fn parse_verified_batch<'a>(
    layout: &ImageBlockLayout,
    body: &'a [u8],
) -> Option<Vec<(usize, &'a [u8])>> {
    let (line, rest) = body.split_at(body.iter().position(|byte| *byte == b'\n')?);
    let numbers = block_ranges::decode(std::str::from_utf8(line).ok()?, layout.block_count())?;
    let mut rest = rest.get(1..)?;
    let blocks = numbers.into_iter().flatten().map(|number| {
        let location = layout.block_location(number)?;
        let block;
        (block, rest) = rest.split_at_checked(location.length)?;
        (block_digest(block) == location.digest).then_some((number, block))
    });
    let blocks: Vec<_> = blocks.collect::<Option<_>>()?;
    (rest.is_empty() && !blocks.is_empty()).then_some(blocks)
}

/// Returns the name and path of each partial image in the directory `images`.
pub fn partial_images(images: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(images).into_iter().flatten().flatten();
    let partial_image = |entry: fs::DirEntry| {
        Some((
            entry
                .file_name()
                .to_str()?
                .strip_prefix(PARTIAL_IMAGE_PREFIX)?
                .into(),
            entry.path(),
        ))
    };
    entries.filter_map(partial_image).collect()
}

/// Returns whether the `.sig` file next to `image` contains the signature from the release manifest. Always
/// returns `true` for an unsigned image.
pub fn has_current_signature_file(images: &Path, image: &ReleaseManifestImageRef) -> bool {
    let read_existing = || fs::read_to_string(images.join(format!("{}.sig", image.name))).unwrap_or_default();
    image
        .signature
        .as_ref()
        .is_none_or(|signature| read_existing().trim_end() == signature.trim_end())
}

/// Writes the `.sig` file next to `image` if the image has a signature.
pub fn write_signature_file(images: &Path, image: &ReleaseManifestImageRef) -> io::Result<()> {
    let file = images.join(format!("{}.sig", image.name));
    let line = image
        .signature
        .as_ref()
        .map(|signature| format!("{}\n", signature.trim_end()));
    line.map_or(Ok(()), |line| replace(&file, line.as_bytes(), 0o644))
}

#[cfg(test)]
mod tests;
