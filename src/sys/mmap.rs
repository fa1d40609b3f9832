//! Shares memory with other processes through a memory-mapped file (mmap(2)), as an array of atomic 64-bit
//! words.
//!
//! The length is fixed when the file is mapped. Truncating the file later would kill this process with
//! SIGBUS, so only map files that no other user can write.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU64, Ordering};

pub const WORD_BYTES: usize = 8;

/// An array of atomic 64-bit words mapped from the start of a file. It is shared with every process that maps
/// or reads the file.
#[derive(Debug)]
pub struct MappedAtomicWords {
    start: NonNull<AtomicU64>,
    words: usize,
}

impl MappedAtomicWords {
    /// Maps the first `words` words of `file`, which must be open for reading and writing.
    ///
    /// Fails with `UnexpectedEof` if the file is too short, or with the error from mmap(2).
    pub fn map(file: &File, words: usize) -> io::Result<MappedAtomicWords> {
        let bytes = words.checked_mul(WORD_BYTES).ok_or(io::ErrorKind::InvalidInput)?;
        if file.metadata()?.len() < bytes as u64 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if words == 0 {
            let start = NonNull::dangling();
            return Ok(MappedAtomicWords { start, words });
        }
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the descriptor is open, and the kernel chooses the address, so no existing mapping is
        // replaced.
        let address = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                bytes,
                protection,
                libc::MAP_SHARED,
                file.as_raw_fd(),
                0,
            )
        };
        if address == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let start = NonNull::new(address.cast()).ok_or(io::ErrorKind::OutOfMemory)?;
        Ok(MappedAtomicWords { start, words })
    }

    fn word(&self, index: usize) -> Option<&AtomicU64> {
        // SAFETY: `start` points to `words` aligned words, which stay mapped as long as `self` lives.
        (index < self.words).then(|| unsafe { self.start.add(index).as_ref() })
    }

    /// Returns the word at `index`, or 0 if `index` is out of bounds.
    pub fn load(&self, index: usize) -> u64 {
        self.word(index).map_or(0, |w| w.load(Ordering::Relaxed))
    }

    /// Sets the word at `index`. Does nothing if `index` is out of bounds.
    pub fn store(&self, index: usize, value: u64) {
        if let Some(word) = self.word(index) {
            word.store(value, Ordering::Relaxed);
        }
    }
}

impl Drop for MappedAtomicWords {
    fn drop(&mut self) {
        if self.words > 0 {
            // SAFETY: this is exactly the mapping created in `map`, and no references to it remain.
            unsafe { libc::munmap(self.start.as_ptr().cast(), self.words * WORD_BYTES) };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};

    use super::*;

    fn file(content: &[u8]) -> File {
        use std::io::Write;
        let path = std::env::temp_dir().join(format!("words.{}.{:p}", std::process::id(), content));
        let mut file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&path)
            .unwrap();
        std::fs::remove_file(&path).unwrap();
        file.write_all(content).unwrap();
        file
    }

    #[test]
    fn stores_are_visible_in_file() {
        let mut file = file(&[0; 24]);
        let words = MappedAtomicWords::map(&file, 3).unwrap();
        words.store(1, 0x0102_0304_0506_0708);
        words.store(3, 9);
        let mut bytes = Vec::new();
        file.rewind().unwrap();
        file.read_to_end(&mut bytes).unwrap();
        assert_eq!(bytes[8..16], 0x0102_0304_0506_0708u64.to_ne_bytes());
        assert_eq!((words.load(1), words.load(3)), (0x0102_0304_0506_0708, 0));
    }

    #[test]
    fn rejects_short_file() {
        let short = MappedAtomicWords::map(&file(&[0; 23]), 3).unwrap_err();
        assert_eq!(short.kind(), io::ErrorKind::UnexpectedEof);
    }
}
