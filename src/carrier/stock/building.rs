//! Assembles an image from its blocks in `IMAGE-DIR/.carry.NAME`.
//!
//! The directory is renamed to `IMAGE-DIR/NAME` once its content matches the image index. Until then, other
//! users cannot enter it. Data that is already on disk is used only after it has been read and verified
//! again.

mod room;

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use nix::fcntl::OFlag;

pub use self::room::room_for;
use self::room::{likeness, room, Likeness};
use crate::carrier::accept::Reserve;
use crate::carrier::numbers;
use crate::carrier::record::Image;
use crate::image::layout::{digest, Entry, Layout, What, ONLY_FILE};
use crate::image::seal;
use crate::sys::at;
use crate::sys::fs::{replace, Time};
use crate::sys::monotonic;
use crate::sys::path::Root;

/// Name prefix of partial images. lithos and `lithos_clean` ignore entries with this prefix.
const UNFINISHED: &str = ".carry.";
/// Time budget of one call to `ImageAssembly::search_local_blocks`, which blocks the event loop.
const SLICE: u64 = 50;

/// A complete local image whose files and blocks a new image can reuse instead of downloading them.
#[derive(Debug, Clone)]
pub struct Other {
    /// The name of the image's directory or file.
    pub name: String,
    /// The image's files and blocks.
    pub layout: Rc<Layout>,
}

/// An image that is being assembled from reused and downloaded blocks.
#[derive(Debug)]
pub struct Building {
    layout: Rc<Layout>,
    /// The directory that contains the application's images.
    images: Root,
    dir: Root,
    image: Image,
    free: Reserve,
    have: Vec<bool>,
    left: usize,
    search: Option<Search>,
}

/// The state of the search for files and blocks that can be reused from existing images.
#[derive(Debug)]
struct Search {
    next: usize,
    /// Paths of existing files, indexed by size, content digest and attributes.
    files: HashMap<Likeness, Rc<Path>>,
    /// The file path and offset of each existing block, indexed by digest.
    blocks: HashMap<[u8; 32], (Rc<Path>, u64)>,
}

impl Building {
    /// Starts or resumes assembling `image` in the directory `images`.
    ///
    /// The set of missing blocks is only accurate after `search_local_blocks` has finished. Error messages
    /// are one line and name the image.
    pub fn begin(
        images: &Path,
        image: &Image,
        layout: &Rc<Layout>,
        others: &[Other],
        free: Reserve,
    ) -> Result<Building, String> {
        let fail = |e: io::Error| format!("{}: {e}", images.join(&image.name).display());
        room_for(images, &image.name, layout, others, free)?;
        let mut builder = fs::DirBuilder::new();
        let temporary = format!("{UNFINISHED}{}", image.name);
        builder
            .recursive(true)
            .mode(0o700)
            .create(images.join(&temporary))
            .map_err(fail)?;
        let images = Root::open(images).map_err(fail)?;
        let mut building = Building {
            have: vec![false; layout.blocks()],
            left: layout.blocks(),
            layout: Rc::clone(layout),
            dir: images.sub(&temporary).map_err(fail)?,
            images,
            image: image.clone(),
            free,
            search: Some(Search::new(others)),
        };
        building.make_dirs().map_err(fail)?;
        Ok(building)
    }

    /// Returns the layout of the image being assembled.
    pub fn layout(&self) -> Rc<Layout> {
        Rc::clone(&self.layout)
    }

    /// Returns the path of the temporary directory.
    pub fn path(&self) -> PathBuf {
        self.images.path().join(self.temporary())
    }

    fn temporary(&self) -> String {
        format!("{UNFINISHED}{}", self.image.name)
    }

    fn make_dirs(&mut self) -> io::Result<()> {
        let dirs = self.layout.entries.iter().filter(|entry| entry.what == What::Dir);
        for entry in dirs.skip(1) {
            match self.dir.mkdir(&entry.path, 0o700) {
                Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
                _ => {}
            }
        }
        Ok(())
    }

    /// Searches a previous partial download and the base images for reusable data, for one time slice.
    /// Returns `true` when the search is complete.
    ///
    /// All reused data is read and verified, so that corruption does not spread to the new image. Fails on a
    /// write error.
    pub fn search(&mut self) -> Result<bool, String> {
        let Some(mut search) = self.search.take() else {
            return Ok(true);
        };
        let begun = monotonic::millis();
        let layout = Rc::clone(&self.layout);
        while let Some(entry) = layout.entries.get(search.next) {
            if monotonic::millis() > begun + SLICE {
                self.search = Some(search);
                return Ok(false);
            }
            search.next += 1;
            self.find(entry, &search)
                .map_err(|e| format!("{}: {}: {e}", self.image.name, entry.path.display()))?;
        }
        Ok(true)
    }

    fn find(&mut self, entry: &Entry, search: &Search) -> io::Result<()> {
        let What::File { size, content, .. } = entry.what else {
            return Ok(());
        };
        let numbers = self.layout.blocks_of(entry);
        if let Ok(file) = self.dir.open_read(&entry.path) {
            for number in numbers.clone() {
                self.count(number, self.is_in(&file, number));
            }
            // Never write to a file that is hard-linked into another image.
            let is_shared = at::fstat(file.as_fd())?.nlink > 1;
            if is_shared && !self.has_all(numbers.clone()) {
                self.dir.unlink(&entry.path)?;
                numbers.clone().for_each(|number| self.count(number, false));
            }
        }
        if self.has_all(numbers.clone()) && self.dir.exists(&entry.path) {
            return Ok(());
        }
        let same = search.files.get(&(size, content, entry.attributes.clone()));
        if let Some(path) = same.filter(|_| size > 0) {
            let is_linked = self.images.open_read(path).is_ok_and(|file| {
                let whole = at::fstat(file.as_fd()).is_ok_and(|stat| stat.size == size);
                whole && numbers.clone().all(|number| self.is_in(&file, number))
            }) && self.link(path, &entry.path).is_ok();
            if is_linked {
                numbers.for_each(|number| self.count(number, true));
                return Ok(());
            }
        }
        if !self.dir.exists(&entry.path) {
            self.dir.create_new(&entry.path, 0o600)?;
        }
        for number in numbers {
            self.copy(number, search)?;
        }
        Ok(())
    }

    /// Hard-links a file of another image into this image.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        match self.dir.unlink(to) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
        self.images.hard_link(from, Path::new(&self.temporary()).join(to))
    }

    fn copy(&mut self, number: usize, search: &Search) -> io::Result<()> {
        if self.have.get(number) != Some(&false) {
            return Ok(());
        }
        let Some(place) = self.layout.place(number) else {
            return Ok(());
        };
        let Some((path, offset)) = search.blocks.get(&place.digest) else {
            return Ok(());
        };
        let mut block = vec![0; place.length];
        let read = self
            .images
            .open_read(path)
            .and_then(|file| file.read_exact_at(&mut block, *offset));
        if read.is_ok() && digest(&block) == place.digest {
            self.write(number, &block)?;
        }
        Ok(())
    }

    /// Returns whether the search for reusable local data has finished.
    pub fn is_searched(&self) -> bool {
        self.search.is_none()
    }

    fn has_all(&self, mut numbers: std::ops::Range<usize>) -> bool {
        numbers.all(|number| self.has(number))
    }

    fn count(&mut self, number: usize, is_there: bool) {
        if let Some(have) = self.have.get_mut(number) {
            match (*have, is_there) {
                (false, true) => self.left -= 1,
                (true, false) => self.left += 1,
                _ => {}
            }
            *have = is_there;
        }
    }

    /// Returns whether block `number` is on disk and verified.
    pub fn has(&self, number: usize) -> bool {
        self.have.get(number) == Some(&true)
    }

    /// Returns the numbers of the missing blocks.
    pub fn missing(&self) -> impl Iterator<Item = usize> + '_ {
        let all = self.have.iter().enumerate();
        all.filter(|(_, have)| !**have).map(|(number, _)| number)
    }

    /// Returns the number of missing blocks.
    pub fn left(&self) -> usize {
        self.left
    }

    /// Returns the fraction of blocks that are present, from 0 to 1.
    pub fn part(&self) -> f64 {
        let all = self.have.len().max(1) as f64;
        (all - self.left as f64) / all
    }

    /// Writes a batch of blocks that starts with a line of block numbers. If any block is invalid, discards
    /// the batch and returns `false`.
    ///
    /// Fails on a write error, or if the disk has filled up since the assembly started. Error messages are
    /// one line and name the image.
    pub fn take(&mut self, body: &[u8]) -> Result<bool, String> {
        let Some(blocks) = checked(&self.layout, body) else {
            return Ok(false);
        };
        room(self.images.path(), &self.image.name, body.len() as u64, self.free)?;
        let written = blocks
            .into_iter()
            .try_for_each(|(number, block)| self.write(number, block));
        written
            .map(|()| true)
            .map_err(|e| format!("{}: {e}", self.image.name))
    }

    fn write(&mut self, number: usize, block: &[u8]) -> io::Result<()> {
        let Some(place) = self.layout.place(number) else {
            return Ok(());
        };
        if self.has(number) {
            return Ok(());
        }
        let file = self
            .dir
            .open_with(place.path, OFlag::O_WRONLY | OFlag::O_NOFOLLOW, 0)?;
        File::from(file).write_all_at(block, place.offset)?;
        self.count(number, true);
        Ok(())
    }

    /// Returns whether `file` contains block `number` at the expected offset.
    fn is_in(&self, file: &File, number: usize) -> bool {
        self.layout.place(number).is_some_and(|place| {
            let mut block = vec![0; place.length];
            file.read_exact_at(&mut block, place.offset).is_ok() && digest(&block) == place.digest
        })
    }

    /// Creates the symlinks, sets owners, modes and timestamps, verifies the whole image and moves it to its
    /// final path.
    ///
    /// An existing image with the same name is kept. Error messages are one line and name the image.
    pub fn finish(&mut self) -> Result<(), String> {
        let name = &self.image.name;
        let fail = |what: &str, e: io::Error| format!("{name}: {what}: {e}");
        for entry in self
            .layout
            .entries
            .iter()
            .rev()
            .filter(|_| !self.layout.is_file())
        {
            dress(&self.dir, entry).map_err(|e| fail(&entry.path.display().to_string(), e))?;
        }
        let found = match self.layout.is_file() {
            true => self
                .dir
                .open_read(ONLY_FILE)
                .and_then(|file| seal::of_file(&file)),
            false => seal::of_tree(&self.dir),
        };
        let found = found.map_err(|e| {
            format!(
                "{name}: cannot verify the image written to {}: {e}; check that disk and the kernel log",
                self.images.path().display()
            )
        })?;
        if found != self.layout.seal() {
            return Err(format!(
                "{name}: the data on disk differs from what was written; fetching the image again"
            ));
        }
        self.put_in_place()
            .map_err(|e| fail("cannot install the image", e))
    }

    fn put_in_place(&self) -> io::Result<()> {
        let top = File::open(self.images.path())?;
        nix::unistd::syncfs(&top)?;
        sign(self.images.path(), &self.image)?;
        let whole = match self.layout.is_file() {
            true => format!("{}/{ONLY_FILE}", self.temporary()),
            false => self.temporary(),
        };
        match self.images.rename_new(whole, &self.image.name) {
            // The name includes the content digest, so the existing image is a manual copy of the same image.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            renamed => renamed?,
        }
        self.abandon();
        top.sync_all()
    }

    /// Removes the temporary directory.
    pub fn abandon(&self) {
        if let Err(e) = self.images.remove_all(self.temporary()) {
            log::warn!(
                "cannot remove the temporary image files in {}: {e}; delete them by hand to free the disk \
                 space",
                self.path().display()
            );
        }
    }
}

/// Splits a batch into numbered blocks. Returns `None` if it is malformed or a block does not match its
/// digest.
fn checked<'a>(layout: &Layout, body: &'a [u8]) -> Option<Vec<(usize, &'a [u8])>> {
    let (line, rest) = body.split_at(body.iter().position(|byte| *byte == b'\n')?);
    let numbers = numbers::read(std::str::from_utf8(line).ok()?, layout.blocks())?;
    let mut rest = rest.get(1..)?;
    let blocks = numbers.into_iter().flatten().map(|number| {
        let place = layout.place(number)?;
        let block;
        (block, rest) = rest.split_at_checked(place.length)?;
        (digest(block) == place.digest).then_some((number, block))
    });
    let blocks: Vec<_> = blocks.collect::<Option<_>>()?;
    (rest.is_empty() && !blocks.is_empty()).then_some(blocks)
}

/// Returns the name and path of each partial image in the directory `images`.
pub fn unfinished(images: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(images).into_iter().flatten().flatten();
    let half = |entry: fs::DirEntry| {
        Some((
            entry.file_name().to_str()?.strip_prefix(UNFINISHED)?.into(),
            entry.path(),
        ))
    };
    entries.filter_map(half).collect()
}

/// Returns whether the `.sig` file next to `image` matches its signature. Always true for an unsigned image.
pub fn is_signed(images: &Path, image: &Image) -> bool {
    let there = || fs::read_to_string(images.join(format!("{}.sig", image.name))).unwrap_or_default();
    image
        .signature
        .as_ref()
        .is_none_or(|signature| there().trim_end() == signature.trim_end())
}

/// Writes the `.sig` file next to `image` if the image has a signature.
pub fn sign(images: &Path, image: &Image) -> io::Result<()> {
    let file = images.join(format!("{}.sig", image.name));
    let line = image
        .signature
        .as_ref()
        .map(|signature| format!("{}\n", signature.trim_end()));
    line.map_or(Ok(()), |line| replace(&file, line.as_bytes(), 0o644))
}

impl Search {
    fn new(others: &[Other]) -> Search {
        let mut search = Search {
            next: 0,
            files: HashMap::new(),
            blocks: HashMap::new(),
        };
        for other in others {
            for entry in &other.layout.entries {
                let Some(all) = likeness(entry) else {
                    continue;
                };
                let path: Rc<Path> = match other.layout.is_file() {
                    true => Path::new(&other.name).into(),
                    false => Path::new(&other.name).join(&entry.path).into(),
                };
                for number in other.layout.blocks_of(entry) {
                    if let Some(place) = other.layout.place(number) {
                        search.blocks.insert(place.digest, (path.clone(), place.offset));
                    }
                }
                search.files.insert(all, path);
            }
        }
        search
    }
}

/// Creates `entry` if it is a symlink, and applies its metadata.
///
/// The owner is set first, because `chown` clears the setuid and setgid bits and file capabilities.
fn dress(dir: &Root, entry: &Entry) -> io::Result<()> {
    let (path, a) = (&entry.path, &entry.attributes);
    if let What::Link(text) = &entry.what {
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
    if entry.what != What::Dir && stat.nlink > 1 {
        return Ok(());
    }
    if (stat.uid, stat.gid) != (a.uid, a.gid) {
        dir.chown(path, a.uid, a.gid)?;
    }
    if !matches!(entry.what, What::Link(_)) {
        dir.chmod(path, a.mode)?;
        for (name, value) in &a.more {
            dir.set_xattr(path, OsStr::from_bytes(name), value)?;
        }
    }
    let time = Time {
        sec: a.seconds,
        nsec: 0,
    };
    dir.set_times(path, time, time)
}

#[cfg(test)]
mod tests;
