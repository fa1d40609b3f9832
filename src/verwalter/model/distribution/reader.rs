//! Reads blocks from the files of an image.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use common::image::layout::{ImageBlockLayout, SINGLE_FILE_ENTRY_NAME};
use sys::path::ConfinedRootDir;

/// Reads image blocks by number. Keeps the last file open, because the next block is usually in the same
/// file.
pub struct ImageBlockReader<'a> {
    layout: &'a ImageBlockLayout,
    /// The image's root directory. `None` if a single-file image was opened directly.
    dir: Option<ConfinedRootDir>,
    open_file: Option<(&'a Path, File)>,
}

impl<'a> ImageBlockReader<'a> {
    /// Opens the image at `path`. For a single-file image, `path` is the file or a directory that contains
    /// it.
    pub fn new(path: &Path, layout: &'a ImageBlockLayout) -> io::Result<ImageBlockReader<'a>> {
        let (dir, open) = if path.is_dir() {
            (Some(ConfinedRootDir::open(path)?), None)
        } else {
            (None, Some((Path::new(SINGLE_FILE_ENTRY_NAME), File::open(path)?)))
        };
        Ok(ImageBlockReader {
            layout,
            dir,
            open_file: open,
        })
    }

    /// Reads block `number` from disk and appends it to `bytes`. The content is not checked, so the recipient
    /// must verify the block's digest.
    pub fn read(&mut self, number: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
        let location = self
            .layout
            .block_location(number)
            .ok_or(io::ErrorKind::NotFound)?;
        let file = match self.open_file.take() {
            Some((path, file)) if path.as_os_str() == location.path.as_os_str() => file,
            _ => self
                .dir
                .as_ref()
                .ok_or(io::ErrorKind::NotFound)?
                .open_read(location.path)?,
        };
        let begin = bytes.len();
        bytes.resize(begin + location.length, 0);
        let read = file.read_exact_at(bytes.get_mut(begin..).unwrap_or_default(), location.offset);
        self.open_file = Some((location.path, file));
        read.inspect_err(|_| bytes.truncate(begin))
    }
}

/// Returns how many blocks from the start of the list `numbers` fit into a batch of `max_bytes`. The first
/// block is always included, even if it is larger.
pub fn batch_len(layout: &ImageBlockLayout, numbers: &[usize], max_bytes: usize) -> usize {
    let mut bytes = 0;
    let fits = numbers.iter().take(super::MAX_BATCH_BLOCKS).take_while(|number| {
        bytes += layout
            .block_location(**number)
            .map_or(0, |location| location.length);
        bytes <= max_bytes
    });
    fits.count().max(1).min(numbers.len())
}
