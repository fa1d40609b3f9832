//! Stores image indexes in `STORAGE/carry/index/IMAGE`, and caches the most recently used ones in memory. An
//! index lists the files and blocks of an image.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use common::image::layout::ImageBlockLayout;
use sys::fs::replace;
use verwalter_model::distribution::manifest::ReleaseManifestImageRef;

/// Number of image indexes (lists of files and blocks) that are cached in memory. An index takes about 1% of
/// the size of its image.
const CACHE_CAPACITY: usize = 6;
/// An index of this size describes about 150,000 files or 16 GB. Several of them can fill a small server's memory.
pub const LARGE_INDEX_BYTES: usize = 32 << 20;
/// The cache has room for a large image and its predecessor. An entry takes about 250 bytes.
const MAX_CACHED_ENTRIES: usize = 1_200_000;

/// The on-disk store of image indexes, with a small LRU cache.
#[derive(Debug)]
pub struct ImageIndexStore {
    dir: PathBuf,
    /// Cached indexes, with the most recently used one last.
    recent: RefCell<Vec<Rc<ImageBlockLayout>>>,
}

impl ImageIndexStore {
    /// Creates a store for the indexes in `dir`.
    pub fn new(dir: &Path) -> ImageIndexStore {
        ImageIndexStore {
            dir: dir.into(),
            recent: RefCell::default(),
        }
    }

    /// Returns whether the index of `image` is on disk.
    pub fn has(&self, image: &ReleaseManifestImageRef) -> bool {
        self.dir.join(&image.name).exists()
    }

    /// Returns the serialized index of `image`, including the file attributes.
    pub fn read_serialized(&self, image: &ReleaseManifestImageRef) -> Option<String> {
        fs::read_to_string(self.dir.join(&image.name)).ok()
    }

    /// Returns the parsed index of `image`. A corrupt index is deleted, so that it is downloaded again.
    pub fn get(&self, image: &ReleaseManifestImageRef) -> Option<Rc<ImageBlockLayout>> {
        let cached = self
            .recent
            .borrow()
            .iter()
            .find(|layout| layout.id == image.id)
            .cloned();
        let layout = match cached {
            Some(layout) => layout,
            None => match ImageBlockLayout::parse(&self.read_serialized(image)?) {
                Ok(layout) if layout.id == image.id => Rc::new(layout),
                _ => {
                    self.remove(&image.name);
                    return None;
                }
            },
        };
        self.cache(&layout);
        Some(layout)
    }

    fn cache(&self, layout: &Rc<ImageBlockLayout>) {
        let mut recent = self.recent.borrow_mut();
        recent.retain(|other| other.id != layout.id);
        let room = MAX_CACHED_ENTRIES.saturating_sub(layout.entries.len());
        while recent.len() >= CACHE_CAPACITY
            || recent.iter().map(|other| other.entries.len()).sum::<usize>() > room
        {
            recent.remove(0);
        }
        recent.push(Rc::clone(layout));
    }

    /// Writes the index of `image` to disk. `layout` was parsed from `text`.
    pub fn add(
        &self,
        image: &ReleaseManifestImageRef,
        layout: &Rc<ImageBlockLayout>,
        text: &[u8],
    ) -> Result<(), String> {
        self.cache(layout);
        let path = self.dir.join(&image.name);
        replace(&path, text, 0o600).map_err(|e| format!("cannot write {}: {e}", path.display()))
    }

    /// Frees memory before an index of this size is parsed.
    pub fn make_room(&self, index_bytes: usize) {
        if index_bytes > LARGE_INDEX_BYTES {
            self.clear_cache();
        }
    }

    pub fn path(&self, image: &str) -> PathBuf {
        self.dir.join(image)
    }

    /// Returns the size of the index in bytes, or 0 if it is missing.
    pub fn size(&self, image: &str) -> u64 {
        self.path(image).metadata().map_or(0, |file| file.len())
    }

    /// Drops all indexes from the in-memory cache.
    pub fn clear_cache(&self) {
        self.recent.take();
    }

    /// Deletes the index of `image`. Errors are ignored, because a leftover file only wastes disk space.
    pub fn remove(&self, image: &str) {
        let _ = fs::remove_file(self.dir.join(image));
    }
}
