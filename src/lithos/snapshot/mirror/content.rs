//! Compares a file with its copy and writes the blocks that differ. Holes are neither read nor filled.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use sys::fs::{next_data_range, punch_hole};

use crate::snapshot::reserve::FreeSpaceReserve;

pub const BLOCK_BYTES: usize = 4096;
/// Two buffers of this size fit into the CPU's level 2 cache.
pub const CHUNK_BYTES: usize = 128 << 10;

pub struct ContentUpdate<'a> {
    pub source: &'a File,
    pub copy: &'a File,
    /// Two buffers of `CHUNK_BYTES`.
    pub buffers: &'a mut [Vec<u8>; 2],
    pub reserve: &'a mut FreeSpaceReserve,
    /// Is called for each chunk, and cancels the update by failing.
    pub check_cancelled: &'a mut dyn FnMut() -> io::Result<()>,
}

impl ContentUpdate<'_> {
    /// Makes the copy, whose length is `copy_size`, equal to the first `size` bytes of the source.
    pub fn run(&mut self, size: u64, copy_size: u64) -> io::Result<()> {
        if copy_size != size {
            self.copy.set_len(size)?;
        }
        let mut offset = 0;
        while offset < size {
            // This lookup also waits for a slow write that has already updated the ctime, because it locks the inode.
            let data = next_data_range(self.source, offset, size)?.unwrap_or(size..size);
            self.clear_range(offset..data.start.min(copy_size), copy_size)?;
            offset = data.end;
            self.update_range(data, copy_size)?;
        }
        Ok(())
    }

    fn clear_range(&mut self, hole: Range<u64>, copy_size: u64) -> io::Result<()> {
        if hole.is_empty() || next_data_range(self.copy, hole.start, hole.end)?.is_none() {
            return Ok(());
        }
        match punch_hole(self.copy.as_fd(), hole.start, hole.end - hole.start) {
            Err(e) if e.kind() == io::ErrorKind::Unsupported => self.update_range(hole, copy_size),
            result => result,
        }
    }

    fn update_range(&mut self, range: Range<u64>, copy_size: u64) -> io::Result<()> {
        for offset in range.clone().step_by(CHUNK_BYTES) {
            (self.check_cancelled)()?;
            let length = (range.end - offset).min(CHUNK_BYTES as u64) as usize;
            let [wanted, current] = self.buffers.each_mut().map(|buffer| &mut buffer[..length]);
            match self.source.read_exact_at(wanted, offset) {
                // The file was truncated. Its ctime has changed, so the next pass compares it again.
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                result => result?,
            }
            if offset < copy_size {
                self.copy.read_exact_at(current, offset)?;
            } else {
                current.fill(0);
            }
            for blocks in differing_blocks(wanted, current) {
                self.reserve
                    .allocate(blocks.len().next_multiple_of(BLOCK_BYTES) as u64)?;
                self.copy
                    .write_all_at(&wanted[blocks.clone()], offset + blocks.start as u64)?;
            }
        }
        Ok(())
    }
}

/// Returns the byte ranges of the runs of adjacent blocks that differ.
fn differing_blocks(wanted: &[u8], current: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for start in (0..wanted.len()).step_by(BLOCK_BYTES) {
        let end = wanted.len().min(start + BLOCK_BYTES);
        match runs.last_mut() {
            _ if wanted[start..end] == current[start..end] => {}
            Some(run) if run.end == start => run.end = end,
            _ => runs.push(start..end),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joins_adjacent_blocks_and_includes_a_partial_last_block() {
        let current = vec![0u8; 4 * BLOCK_BYTES + 10];
        let mut wanted = current.clone();
        assert!(differing_blocks(&wanted, &current).is_empty());
        for offset in [BLOCK_BYTES - 1, BLOCK_BYTES, 4 * BLOCK_BYTES + 9] {
            wanted[offset] = 1;
        }
        assert_eq!(
            differing_blocks(&wanted, &current),
            [0..2 * BLOCK_BYTES, 4 * BLOCK_BYTES..wanted.len()]
        );
    }
}
