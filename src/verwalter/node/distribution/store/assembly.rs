//! Assembles an image from its blocks in the temporary directory `IMAGE-DIR/.carry.NAME`.
//!
//! The directory is renamed to `IMAGE-DIR/NAME` once its content matches the image index (the list of files
//! and block digests). Until then, other users cannot enter the directory. Data that is already on disk is
//! used only after it has been read and verified again.

mod disk_space;
mod linked_files;

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use nix::fcntl::OFlag;

use self::disk_space::{check_free_space, dedup_key, FileDedupKey};
pub use self::disk_space::{check_space_for_image, sufficient_reusable_images};
use common::image::content_digest;
use common::image::layout::{
    block_digest, ImageBlockLayout, ImageFileKind, ImageLayoutFileNode, SINGLE_FILE_ENTRY_NAME,
};
use sys::at;
use sys::fs::{replace, FileTimestamp};
use sys::path::ConfinedRootDir;
use sys::time::MonotonicTime;
use verwalter_model::distribution::accept::DiskSpaceReserve;
use verwalter_model::distribution::block_ranges;
use verwalter_model::distribution::manifest::ReleaseManifestImageRef;

use self::linked_files::VerifiedLinkedFiles;

/// The name prefix of the directories that hold partially downloaded images. lithos and `lithos_clean` ignore
/// directories with this prefix.
const PARTIAL_IMAGE_PREFIX: &str = ".carry.";
/// Time budget of one call to `ImageAssembler::search_local_blocks`, which blocks the event loop.
const SEARCH_TIME_SLICE: Duration = Duration::from_millis(50);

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
    layout: Rc<ImageBlockLayout>,
    /// The directory that contains the application's images.
    images: ConfinedRootDir,
    dir: ConfinedRootDir,
    image: ReleaseManifestImageRef,
    reserve: DiskSpaceReserve,
    has_block: Vec<bool>,
    blocks_left: usize,
    search: Option<ReusableImageBlockSearch>,
    linked_files: VerifiedLinkedFiles,
    /// Whether each entry that the search has visited became a hard link, and so already has its attributes.
    is_linked: Vec<bool>,
}

/// The state of the search for files and blocks that can be reused from existing images.
#[derive(Debug)]
struct ReusableImageBlockSearch {
    /// Paths of existing files, indexed by size, content digest and attributes.
    files: HashMap<FileDedupKey, Rc<Path>>,
    /// The file path and offset of each existing block, indexed by digest.
    blocks: HashMap<[u8; 32], (Rc<Path>, u64)>,
}

impl ImageAssembler {
    /// Starts or resumes assembling `image` in the directory `images`.
    ///
    /// The set of missing blocks is only accurate after `search_local_blocks` has finished. Error messages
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
        builder
            .recursive(true)
            .mode(0o700)
            .create(images.join(&temporary))
            .map_err(fail)?;
        let images = ConfinedRootDir::open(images).map_err(fail)?;
        let mut assembly = ImageAssembler {
            has_block: vec![false; layout.block_count()],
            blocks_left: layout.block_count(),
            layout: Rc::clone(layout),
            dir: images.subroot(&temporary).map_err(fail)?,
            images,
            image: image.clone(),
            reserve,
            search: Some(ReusableImageBlockSearch::new(reusable_images)),
            linked_files: VerifiedLinkedFiles::default(),
            is_linked: Vec::new(),
        };
        assembly.make_dirs().map_err(fail)?;
        Ok(assembly)
    }

    /// Returns the layout of the image being assembled.
    pub fn layout(&self) -> Rc<ImageBlockLayout> {
        Rc::clone(&self.layout)
    }

    /// Returns the path of the temporary directory in which the image is assembled.
    pub fn path(&self) -> PathBuf {
        self.images.path().join(self.temporary_name())
    }

    fn temporary_name(&self) -> String {
        format!("{PARTIAL_IMAGE_PREFIX}{}", self.image.name)
    }

    fn make_dirs(&mut self) -> io::Result<()> {
        let dirs = self
            .layout
            .entries
            .iter()
            .filter(|entry| entry.kind == ImageFileKind::Dir);
        for entry in dirs.skip(1) {
            match self.dir.mkdir(&entry.path, 0o700) {
                Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
                _ => {}
            }
        }
        Ok(())
    }

    /// Searches for data that does not need to be downloaded: in an earlier partial download and in existing
    /// images. Each call works for at most about `SEARCH_TIME_SLICE`. Returns `true` when the search is
    /// complete.
    ///
    /// All reused data is read and verified, so that corruption does not spread to the new image. Fails on a
    /// write error.
    pub fn search_local_blocks(&mut self) -> Result<bool, String> {
        let Some(search) = self.search.take() else {
            return Ok(true);
        };
        let started_at = MonotonicTime::now();
        let layout = Rc::clone(&self.layout);
        while let Some(entry) = layout.entries.get(self.is_linked.len()) {
            if MonotonicTime::now() > started_at + SEARCH_TIME_SLICE {
                self.search = Some(search);
                return Ok(false);
            }
            let is_linked = self
                .reuse_local_data(entry, &search)
                .map_err(|e| format!("{}: {}: {e}", self.image.name, entry.path.display()))?;
            self.is_linked.push(is_linked);
        }
        Ok(true)
    }

    /// Returns whether the whole file was hard-linked from another image.
    fn reuse_local_data(
        &mut self,
        entry: &ImageLayoutFileNode,
        search: &ReusableImageBlockSearch,
    ) -> io::Result<bool> {
        let ImageFileKind::File { size, content, .. } = entry.kind else {
            return Ok(false);
        };
        let numbers = self.layout.blocks_of(entry);
        let same = search.files.get(&(size, content, entry.attributes.clone()));
        if let Some(path) = same.filter(|_| size > 0) {
            if self
                .linked_files
                .link_if_intact((&self.images, path), (&self.dir, &entry.path), content)?
            {
                numbers.for_each(|number| self.set_block_present(number, true));
                return Ok(true);
            }
        }
        if let Ok(file) = self.dir.open_read(&entry.path) {
            for number in numbers.clone() {
                self.set_block_present(number, self.file_contains_block(&file, number));
            }
            // Never write to a file that is hard-linked into another image.
            let is_shared = at::fstat(file.as_fd())?.nlink > 1;
            if is_shared && !self.has_all(numbers.clone()) {
                self.dir.unlink(&entry.path)?;
                numbers
                    .clone()
                    .for_each(|number| self.set_block_present(number, false));
            }
        }
        if !self.dir.exists(&entry.path) {
            self.dir.create_new(&entry.path, 0o600)?;
        }
        for number in numbers {
            self.copy_local_block(number, search)?;
        }
        Ok(false)
    }

    fn copy_local_block(&mut self, number: usize, search: &ReusableImageBlockSearch) -> io::Result<()> {
        if self.has_block.get(number) != Some(&false) {
            return Ok(());
        }
        let Some(location) = self.layout.block_location(number) else {
            return Ok(());
        };
        let Some((path, offset)) = search.blocks.get(&location.digest) else {
            return Ok(());
        };
        let mut block = vec![0; location.length];
        let read = self
            .images
            .open_read(path)
            .and_then(|file| file.read_exact_at(&mut block, *offset));
        if read.is_ok() && block_digest(&block) == location.digest {
            self.write(number, &block)?;
        }
        Ok(())
    }

    /// Returns whether the search for reusable local data has finished.
    pub fn is_search_complete(&self) -> bool {
        self.search.is_none()
    }

    fn has_all(&self, mut numbers: std::ops::Range<usize>) -> bool {
        numbers.all(|number| self.has(number))
    }

    fn set_block_present(&mut self, number: usize, is_present: bool) {
        if let Some(present) = self.has_block.get_mut(number) {
            match (*present, is_present) {
                (false, true) => self.blocks_left -= 1,
                (true, false) => self.blocks_left += 1,
                _ => {}
            }
            *present = is_present;
        }
    }

    /// Returns whether block `number` is on disk and verified.
    pub fn has(&self, number: usize) -> bool {
        self.has_block.get(number) == Some(&true)
    }

    /// Returns the numbers of the missing blocks.
    pub fn missing(&self) -> impl Iterator<Item = usize> + '_ {
        let all = self.has_block.iter().enumerate();
        all.filter(|(_, present)| !**present).map(|(number, _)| number)
    }

    /// Returns the number of missing blocks.
    pub fn missing_count(&self) -> usize {
        self.blocks_left
    }

    /// Returns the fraction of blocks that are present, from 0 to 1.
    pub fn fraction_complete(&self) -> f64 {
        let all = self.has_block.len().max(1) as f64;
        (all - self.blocks_left as f64) / all
    }

    /// Writes a batch of image blocks to disk. `body` consists of a line with the block numbers, followed by
    /// the blocks. If any block is invalid, discards the batch and returns `false`.
    ///
    /// Fails on a write error, or if the disk has filled up since the assembly started. Error messages are
    /// one line and name the image.
    pub fn write_batch(&mut self, body: &[u8]) -> Result<bool, String> {
        let Some(blocks) = parse_verified_batch(&self.layout, body) else {
            return Ok(false);
        };
        check_free_space(
            self.images.path(),
            &self.image.name,
            body.len() as u64,
            self.reserve,
        )?;
        let written = blocks
            .into_iter()
            .try_for_each(|(number, block)| self.write(number, block));
        written
            .map(|()| true)
            .map_err(|e| format!("cannot write the image {}: {e}", self.image.name))
    }

    fn write(&mut self, number: usize, block: &[u8]) -> io::Result<()> {
        let Some(location) = self.layout.block_location(number) else {
            return Ok(());
        };
        if self.has(number) {
            return Ok(());
        }
        let file = self
            .dir
            .open_with(location.path, OFlag::O_WRONLY | OFlag::O_NOFOLLOW, 0)?;
        File::from(file).write_all_at(block, location.offset)?;
        self.set_block_present(number, true);
        Ok(())
    }

    /// Returns whether `file` contains block `number` at the expected offset.
    fn file_contains_block(&self, file: &File, number: usize) -> bool {
        self.layout.block_location(number).is_some_and(|location| {
            let mut block = vec![0; location.length];
            file.read_exact_at(&mut block, location.offset).is_ok() && block_digest(&block) == location.digest
        })
    }

    /// Creates the symlinks, sets owners, modes and timestamps, verifies the whole image and moves it to its
    /// final path.
    ///
    /// An existing image with the same name is kept. Error messages are one line and name the image.
    pub fn finish(&mut self) -> Result<(), String> {
        let name = &self.image.name;
        let fail = |context: &str, e: io::Error| format!("{name}: {context}: {e}");
        let entries = self.layout.entries.iter().zip(&self.is_linked).rev();
        for (entry, _) in entries.filter(|(_, is_linked)| !**is_linked && !self.layout.is_single_file()) {
            apply_metadata(&self.dir, entry).map_err(|e| fail(&entry.path.display().to_string(), e))?;
        }
        let found = if self.layout.is_single_file() {
            self.dir
                .open_read(SINGLE_FILE_ENTRY_NAME)
                .and_then(|file| content_digest::digest_file(&file))
        } else {
            content_digest::digest_tree_with(&self.dir, &|stat| self.linked_files.known_digest(stat))
        };
        let found = found.map_err(|e| {
            format!(
                "{name}: cannot verify the image written to {}: {e}; check that disk and the kernel log",
                self.images.path().display()
            )
        })?;
        if found != self.layout.content_digest() {
            return Err(format!(
                "{name}: the data on disk differs from what was written; fetching the image again, so no \
                 action is needed unless this repeats (then check the disk)"
            ));
        }
        self.install().map_err(|e| fail("cannot install the image", e))
    }

    fn install(&self) -> io::Result<()> {
        let top = File::open(self.images.path())?;
        nix::unistd::syncfs(&top)?;
        write_signature_file(self.images.path(), &self.image)?;
        let source = if self.layout.is_single_file() {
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
        top.sync_all()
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

impl ReusableImageBlockSearch {
    fn new(reusable_images: &[ReusableImage]) -> ReusableImageBlockSearch {
        let mut search = ReusableImageBlockSearch {
            files: HashMap::new(),
            blocks: HashMap::new(),
        };
        // The first image takes precedence. The last one is the oldest, which this release may cause to be deleted.
        for base in reusable_images.iter().rev() {
            for entry in &base.layout.entries {
                let Some(identity) = dedup_key(entry) else {
                    continue;
                };
                let path: Rc<Path> = if base.layout.is_single_file() {
                    Path::new(&base.name).into()
                } else {
                    Path::new(&base.name).join(&entry.path).into()
                };
                for number in base.layout.blocks_of(entry) {
                    if let Some(location) = base.layout.block_location(number) {
                        search
                            .blocks
                            .insert(location.digest, (path.clone(), location.offset));
                    }
                }
                search.files.insert(identity, path);
            }
        }
        search
    }
}

/// Creates `entry` if it is a symlink, and applies its metadata.
///
/// The owner is set first, because `chown` clears the setuid and setgid bits and file capabilities.
fn apply_metadata(dir: &ConfinedRootDir, entry: &ImageLayoutFileNode) -> io::Result<()> {
    let (path, a) = (&entry.path, &entry.attributes);
    if let ImageFileKind::Link(text) = &entry.kind {
        match dir.symlink(text, path) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                dir.unlink(path)?;
                dir.symlink(text, path)?;
            }
            made => made?,
        }
    }
    let stat = dir.lstat(path)?;
    // The file is hard-linked from another image and already has the same attributes.
    if entry.kind != ImageFileKind::Dir && stat.nlink > 1 {
        return Ok(());
    }
    if (stat.uid, stat.gid) != (a.uid, a.gid) {
        dir.chown(path, a.uid, a.gid)?;
    }
    if !matches!(entry.kind, ImageFileKind::Link(_)) {
        dir.chmod(path, a.mode)?;
        for (name, value) in &a.xattrs {
            dir.set_xattr(path, OsStr::from_bytes(name), value)?;
        }
    }
    let time = FileTimestamp {
        sec: a.mtime,
        nsec: 0,
    };
    dir.set_times(path, time, time)
}

#[cfg(test)]
mod tests;
