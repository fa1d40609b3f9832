//! An image while it is put together: `IMAGE-DIR/.carry.NAME`, which becomes `IMAGE-DIR/NAME` when everything in it is what its
//! description says. Before that nothing else can enter it, and nothing of it counts that has not been read again.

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

/// Begins the names of unfinished images; `lithos_clean` and lithos pass over such names.
const UNFINISHED: &str = ".carry.";
/// How long [`Building::search`] takes at a time, milliseconds: others wait meanwhile.
const SLICE: u64 = 50;

/// An image that is complete and whose description is known: what is in it need not travel.
#[derive(Debug, Clone)]
pub struct Other {
    /// Of its directory, or file.
    pub name: String,
    /// What is in it.
    pub layout: Rc<Layout>,
}

/// See the module.
#[derive(Debug)]
pub struct Building {
    layout: Rc<Layout>,
    /// The directory of images.
    images: Root,
    dir: Root,
    image: Image,
    free: Reserve,
    have: Vec<bool>,
    left: usize,
    search: Option<Search>,
}

/// What other images have, and the next entry to be looked for.
#[derive(Debug)]
struct Search {
    next: usize,
    /// By all that is said of a file.
    files: HashMap<Likeness, Rc<Path>>,
    /// By digest: the path of the file, and where in it.
    blocks: HashMap<[u8; 32], (Rc<Path>, u64)>,
}

impl Building {
    /// Begins an image in a directory, or goes on with what is there of it. Blocks count only when [`Building::search`] has looked at
    /// everything.
    ///
    /// Errors: one line that names the image.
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

    /// What it will be.
    pub fn layout(&self) -> Rc<Layout> {
        Rc::clone(&self.layout)
    }

    /// Where it grows.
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

    /// Looks for some of the files in what is here already: half of this image from before, and other images. All of it is read
    /// and compared, so that damage does not spread. True: everything has been looked at.
    ///
    /// Errors: the disk does not let it be written.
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
            // A file of two images must not be written to.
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

    /// Gives a file of another image a second name here.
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

    /// Everything that was here has been looked at.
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

    /// Whether a block is here.
    pub fn has(&self, number: usize) -> bool {
        self.have.get(number) == Some(&true)
    }

    /// Numbers of blocks that are not here.
    pub fn missing(&self) -> impl Iterator<Item = usize> + '_ {
        let all = self.have.iter().enumerate();
        all.filter(|(_, have)| !**have).map(|(number, _)| number)
    }

    /// How many blocks are not here.
    pub fn left(&self) -> usize {
        self.left
    }

    /// What is here, from 0 to 1.
    pub fn part(&self) -> f64 {
        let all = self.have.len().max(1) as f64;
        (all - self.left as f64) / all
    }

    /// Writes blocks with the line of their numbers before them. False: some are wrong, and none of them counts.
    ///
    /// Errors: one line that names the image; the disk does not take them, or others have filled it meanwhile.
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
        let Some(place) = self.layout.place(number).filter(|_| !self.has(number)) else {
            return Ok(());
        };
        let file = self
            .dir
            .open_with(place.path, OFlag::O_WRONLY | OFlag::O_NOFOLLOW, 0)?;
        File::from(file).write_all_at(block, place.offset)?;
        self.count(number, true);
        Ok(())
    }

    /// Whether a file has a block in its place.
    fn is_in(&self, file: &File, number: usize) -> bool {
        self.layout.place(number).is_some_and(|place| {
            let mut block = vec![0; place.length];
            file.read_exact_at(&mut block, place.offset).is_ok() && digest(&block) == place.digest
        })
    }

    /// Gives everything its links, owners, modes and times, compares all of it with the description, and puts it in place.
    /// An image that is there already stays.
    ///
    /// Errors: one line that names the image.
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
            // Names have the content in them: it is the same image, copied by hand.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            renamed => renamed?,
        }
        self.abandon();
        top.sync_all()
    }

    /// Removes what is there of it.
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

/// The blocks of a body by their numbers, if all are what the description says.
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

/// Half images in a directory, by name.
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

/// Whether its signature is beside an image, if it has one.
pub fn is_signed(images: &Path, image: &Image) -> bool {
    let there = || fs::read_to_string(images.join(format!("{}.sig", image.name))).unwrap_or_default();
    image
        .signature
        .as_ref()
        .is_none_or(|signature| there().trim_end() == signature.trim_end())
}

/// Puts it there.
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

/// Owners before modes, which they take bits from, and before capabilities, which they take away.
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
    // Another image has this file, too, with the same attributes.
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
