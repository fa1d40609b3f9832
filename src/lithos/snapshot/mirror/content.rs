//! Compares a file with its copy and writes the blocks that differ. Holes are neither read nor filled.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use sys::fs::{next_data_range, punch_hole};

use super::digests::{BLOCK_BYTES, BlockHasher, FileDigests};
use crate::snapshot::reserve::FreeSpaceReserve;

/// Two buffers of this size fit into the CPU's level 2 cache.
pub const CHUNK_BYTES: usize = 128 << 10;

pub struct ContentUpdate<'a> {
    pub source: &'a File,
    pub copy: &'a File,
    /// Describes the copy. Without digests, the copy is read.
    pub old_digests: Option<FileDigests>,
    pub hasher: &'a BlockHasher,
    /// Two buffers of `CHUNK_BYTES`.
    pub buffers: &'a mut [Vec<u8>; 2],
    pub reserve: &'a mut FreeSpaceReserve,
    /// Is called for each chunk, and cancels the update by failing.
    pub check_cancelled: &'a mut dyn FnMut() -> io::Result<()>,
}

/// Fills a copy of `size` bytes with zeros, which an empty list of digests describes.
pub fn erase(copy: &File, size: u64) -> io::Result<FileDigests> {
    // After a truncation, ext4 would flush the file when it is closed.
    if size > 0 && punch_hole(copy.as_fd(), 0, size.next_multiple_of(BLOCK_BYTES as u64)).is_err() {
        copy.set_len(0)?;
        copy.set_len(size)?;
    }
    Ok(FileDigests::new())
}

impl ContentUpdate<'_> {
    /// Makes the copy, whose length is `copy_size`, equal to the first `size` bytes of the source. Returns the digests
    /// of the copy, or `None` if the source was truncated meanwhile. The next pass then compares the file again,
    /// because its ctime has changed.
    pub fn run(&mut self, size: u64, copy_size: u64) -> io::Result<Option<FileDigests>> {
        if copy_size != size {
            self.copy.set_len(size)?;
        }
        let (mut offset, mut digests, block) = (0, FileDigests::new(), BLOCK_BYTES as u64);
        while offset < size {
            // This lookup also waits for a slow write that has already updated the ctime, because it locks the inode.
            let mut data = match next_data_range(self.source, offset, size)? {
                // A file system may have smaller blocks than the digests.
                Some(data) => data.start / block * block..data.end.next_multiple_of(block).min(size),
                None => size..size,
            };
            if !self.clear_range(offset..data.start.min(copy_size))? {
                data.start = offset;
            }
            offset = data.end;
            match self.update_range(data, &mut digests) {
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
                result => result?,
            }
        }
        Ok(Some(digests))
    }

    /// Returns `false` if the file system cannot punch the hole.
    fn clear_range(&mut self, hole: Range<u64>) -> io::Result<bool> {
        if hole.is_empty() || next_data_range(self.copy, hole.start, hole.end)?.is_none() {
            return Ok(true);
        }
        match punch_hole(self.copy.as_fd(), hole.start, hole.end - hole.start) {
            Err(e) if e.kind() == io::ErrorKind::Unsupported => Ok(false),
            result => result.map(|()| true),
        }
    }

    fn update_range(&mut self, range: Range<u64>, digests: &mut FileDigests) -> io::Result<()> {
        for offset in range.clone().step_by(CHUNK_BYTES) {
            (self.check_cancelled)()?;
            let length = (range.end - offset).min(CHUNK_BYTES as u64) as usize;
            let [wanted, current] = self.buffers.each_mut().map(|buffer| &mut buffer[..length]);
            self.source.read_exact_at(wanted, offset)?;
            if self.old_digests.is_none() {
                self.copy.read_exact_at(current, offset)?;
            }
            let mut runs: Vec<Range<usize>> = Vec::new();
            for start in (0..length).step_by(BLOCK_BYTES) {
                let (block, position) = (start..length.min(start + BLOCK_BYTES), offset + start as u64);
                let digest = self.hasher.digest(&wanted[block.clone()]);
                if digest != 0 {
                    digests.push((position, digest));
                }
                let is_equal = match &self.old_digests {
                    Some(old) => digest == digest_at(old, position),
                    None => wanted[block.clone()] == current[block.clone()],
                };
                match runs.last_mut() {
                    _ if is_equal => {}
                    Some(run) if run.end == start => run.end = block.end,
                    _ => runs.push(block),
                }
            }
            for blocks in runs {
                self.reserve
                    .allocate(blocks.len().next_multiple_of(BLOCK_BYTES) as u64)?;
                self.copy
                    .write_all_at(&wanted[blocks.clone()], offset + blocks.start as u64)?;
            }
        }
        Ok(())
    }
}

fn digest_at(digests: &[(u64, u128)], offset: u64) -> u128 {
    // In a file without zero blocks, the offset gives the index.
    match digests.get((offset / BLOCK_BYTES as u64) as usize) {
        Some((position, digest)) if *position == offset => *digest,
        _ => digests
            .binary_search_by_key(&offset, |(position, _)| *position)
            .map_or(0, |index| digests[index].1),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;
    use sys::testing::TestTempDir;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]
        #[test]
        fn a_copy_that_cannot_be_read_follows_writes_holes_and_truncations(
            changes in prop::collection::vec((0..5u8, 0..300_000u64, 1..20_000usize), 1..12)
        ) {
            let dir = TestTempDir::new();
            let (source_path, copy_path) = (dir.0.join("source"), dir.0.join("copy"));
            let source = File::options().create_new(true).read(true).write(true).open(&source_path).unwrap();
            let (copy, hasher) = (File::create(&copy_path).unwrap(), BlockHasher::new().unwrap());
            let mut digests = Some(FileDigests::new());
            for (kind, offset, length) in changes {
                let copy_size = copy.metadata().unwrap().len();
                match kind {
                    0 => source.set_len(offset).unwrap(),
                    1 => punch_hole(source.as_fd(), offset / 2, 8 * length as u64).unwrap(),
                    2 => digests = Some(erase(&copy, copy_size).unwrap()),
                    _ => source.write_all_at(&vec![offset as u8 % 3; length], offset).unwrap(),
                }
                let mut update = ContentUpdate {
                    source: &source,
                    copy: &copy,
                    old_digests: digests,
                    hasher: &hasher,
                    buffers: &mut [vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]],
                    reserve: &mut FreeSpaceReserve::new(&dir.0, 0),
                    check_cancelled: &mut || Ok(()),
                };
                digests = update.run(source.metadata().unwrap().len(), copy_size).unwrap();
                prop_assert!(fs::read(&source_path).unwrap() == fs::read(&copy_path).unwrap());
            }
        }
    }
}
