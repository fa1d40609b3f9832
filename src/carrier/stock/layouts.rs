//! The descriptions of images: `STORAGE/carry/index/IMAGE`. Only the last few are in memory.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::carrier::record::Image;
use crate::image::layout::Layout;
use crate::sys::fs::replace;

/// So many; one takes about a hundredth of its image.
const IN_MEMORY: usize = 3;

/// See the module.
#[derive(Debug)]
pub struct Layouts {
    dir: PathBuf,
    /// The one that was used last comes last.
    recent: RefCell<Vec<Rc<Layout>>>,
}

impl Layouts {
    /// Those in a directory.
    pub fn new(dir: &Path) -> Layouts {
        Layouts {
            dir: dir.into(),
            recent: RefCell::default(),
        }
    }

    /// Whether one is on the disk.
    pub fn has(&self, image: &Image) -> bool {
        self.dir.join(&image.name).exists()
    }

    /// Both texts.
    pub fn texts(&self, image: &Image) -> Option<String> {
        fs::read_to_string(self.dir.join(&image.name)).ok()
    }

    /// One that is damaged is removed, and so comes again.
    pub fn get(&self, image: &Image) -> Option<Rc<Layout>> {
        let mut recent = self.recent.borrow_mut();
        let layout = match recent.iter().position(|layout| layout.id == image.id) {
            Some(at) => recent.remove(at),
            None => match Layout::read(&self.texts(image)?) {
                Ok(layout) if layout.id == image.id => Rc::new(layout),
                _ => {
                    self.remove(&image.name);
                    return None;
                }
            },
        };
        if recent.len() >= IN_MEMORY {
            recent.remove(0);
        }
        recent.push(Rc::clone(&layout));
        Some(layout)
    }

    /// Errors: it cannot be kept on the disk.
    pub fn add(&self, image: &Image, layout: &Layout) -> Result<(), String> {
        let path = self.dir.join(&image.name);
        let texts = layout.description();
        replace(&path, (texts.index + &texts.attributes).as_bytes(), 0o600)
            .map_err(|e| format!("{}: {e}", path.display()))
    }

    /// Empties the memory.
    pub fn forget(&self) {
        self.recent.take();
    }

    /// What is left of it costs room, no more.
    pub fn remove(&self, image: &str) {
        let _ = fs::remove_file(self.dir.join(image));
    }
}
