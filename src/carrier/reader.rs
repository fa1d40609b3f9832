//! Reads blocks from the files of an image.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::image::layout::{Layout, ONLY_FILE};
use crate::sys::path::Root;

/// Reads image blocks by number. Keeps the last file open, because the next block is usually in the same
/// file.
pub struct Reader<'a> {
    layout: &'a Layout,
    /// The image's root directory. `None` if a single-file image was opened directly.
    dir: Option<Root>,
    open: Option<(&'a Path, File)>,
}

impl<'a> Reader<'a> {
    /// Opens the image at `path`. For a single-file image, `path` is the file or a directory that contains
    /// it.
    pub fn new(path: &Path, layout: &'a Layout) -> io::Result<Reader<'a>> {
        let (dir, open) = match path.is_dir() {
            true => (Some(Root::open(path)?), None),
            false => (None, Some((Path::new(ONLY_FILE), File::open(path)?))),
        };
        Ok(Reader { layout, dir, open })
    }

    /// Appends the current content of block `number` to `bytes`. The recipient must verify its digest.
    pub fn read(&mut self, number: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
        let place = self.layout.place(number).ok_or(io::ErrorKind::NotFound)?;
        let file = match self.open.take() {
            Some((path, file)) if path.as_os_str() == place.path.as_os_str() => file,
            _ => self
                .dir
                .as_ref()
                .ok_or(io::ErrorKind::NotFound)?
                .open_read(place.path)?,
        };
        let begin = bytes.len();
        bytes.resize(begin + place.length, 0);
        let read = file.read_exact_at(bytes.get_mut(begin..).unwrap_or_default(), place.offset);
        self.open = Some((place.path, file));
        read.inspect_err(|_| bytes.truncate(begin))
    }
}

/// Returns how many leading blocks of `numbers` fit into a batch of `max_bytes`. The first block always fits.
pub fn piece(layout: &Layout, numbers: &[usize], most: usize) -> usize {
    let mut bytes = 0;
    let fits = numbers.iter().take(super::MOST_BLOCKS).take_while(|number| {
        bytes += layout.place(**number).map_or(0, |place| place.length);
        bytes <= most
    });
    fits.count().max(1).min(numbers.len())
}
