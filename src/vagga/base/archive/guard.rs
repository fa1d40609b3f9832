//! A reader for tar streams that rejects oversized extension headers before they are loaded into memory.
//!
//! The `tar` crate loads long file names and pax records completely into memory, and a compressed archive of
//! a few kilobytes can declare gigabytes of them. This reader parses the stream block by block (POSIX pax and
//! GNU tar) and returns an error for such headers. It also reads the pax records, which that crate misreads.

use std::cell::Cell;
use std::io::{self, Read};
use std::rc::Rc;

use super::pax::{PaxParser, PaxRecords};

const BLOCK_BYTES: usize = 512;
/// Maximum size of a long name or a set of pax records.
const MAX_EXTENSION_BYTES: u64 = 1 << 20;
/// Maximum number of blocks in a GNU sparse map. Each block describes 21 segments of a file.
const MAX_SPARSE_MAP_BLOCKS: u32 = 1 << 14;

/// The part of a tar stream that the next bytes belong to.
enum TarStreamSection {
    /// A header block, which may be partly read.
    Header,
    /// A continuation block of a GNU sparse file's map of data segments. The number is the block's index.
    SparseMap(u32),
    /// Pax records, which are followed by `padding` bytes.
    Pax { remaining: u64, padding: u64 },
    /// Entry contents and padding.
    Data { remaining: u64 },
}

/// A reader that passes a tar stream through and fails on oversized extension headers.
pub struct TarHeaderSizeGuard<R> {
    inner: R,
    state: TarStreamSection,
    block: Vec<u8>,
    pax_parser: PaxParser,
    /// The pax records of the entry whose header was read last.
    pub(super) entry_records: Rc<Cell<PaxRecords>>,
    /// Size in bytes of the file data that follows the GNU sparse map that is being read.
    sparse_data_size: u64,
}

impl<R: Read> TarHeaderSizeGuard<R> {
    /// Wraps `inner`, which must be positioned at the start of the tar stream.
    pub fn new(inner: R) -> TarHeaderSizeGuard<R> {
        TarHeaderSizeGuard {
            inner,
            state: TarStreamSection::Header,
            block: Vec::with_capacity(BLOCK_BYTES),
            pax_parser: PaxParser::default(),
            entry_records: Rc::default(),
            sparse_data_size: 0,
        }
    }

    fn inspect(&mut self, mut bytes: &mut [u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let needed = match self.state {
                TarStreamSection::Pax { remaining, .. } | TarStreamSection::Data { remaining } => {
                    usize::try_from(remaining).unwrap_or(usize::MAX)
                }
                TarStreamSection::Header | TarStreamSection::SparseMap(_) => BLOCK_BYTES - self.block.len(),
            };
            let count = needed.min(bytes.len());
            let (current, rest) = bytes.split_at_mut(count);
            bytes = rest;
            self.advance(current)?;
        }
        Ok(())
    }

    fn advance(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        match &mut self.state {
            TarStreamSection::Pax { remaining, padding } => {
                self.pax_parser.read_and_mask(bytes)?;
                *remaining -= bytes.len() as u64;
                if *remaining == 0 {
                    self.state = match *padding {
                        0 => TarStreamSection::Header,
                        padding => TarStreamSection::Data { remaining: padding },
                    };
                }
            }
            TarStreamSection::Data { remaining } => {
                *remaining -= bytes.len() as u64;
                if *remaining == 0 {
                    self.state = TarStreamSection::Header;
                }
            }
            TarStreamSection::Header | TarStreamSection::SparseMap(_) => {
                self.block.extend_from_slice(bytes);
                if self.block.len() == BLOCK_BYTES {
                    self.block_complete()?;
                    self.block.clear();
                }
            }
        }
        Ok(())
    }

    fn block_complete(&mut self) -> io::Result<()> {
        let byte = |at: usize| self.block.get(at).copied().unwrap_or(0);
        if let TarStreamSection::SparseMap(nth) = self.state {
            if nth >= MAX_SPARSE_MAP_BLOCKS {
                return Err(too_large(
                    "a sparse file has too many segments; recreate the archive without `tar --sparse`",
                ));
            }
            self.state = match byte(504) {
                1 => TarStreamSection::SparseMap(nth + 1),
                _ => data_state(self.sparse_data_size),
            };
            return Ok(());
        }
        let kind = byte(156);
        let declared_size = parse_size_field(self.block.get(124..136).unwrap_or_default());
        if matches!(kind, b'L' | b'K' | b'x' | b'g') {
            if declared_size > MAX_EXTENSION_BYTES {
                let text = format!(
                    "the tar archive is probably corrupt: an extension header of {declared_size} bytes \
                     is too large"
                );
                return Err(too_large(&text));
            }
            self.state = match kind {
                b'x' if declared_size > 0 => TarStreamSection::Pax {
                    remaining: declared_size,
                    padding: declared_size.next_multiple_of(BLOCK_BYTES as u64) - declared_size,
                },
                _ => data_state(declared_size),
            };
            return Ok(());
        }
        let records = std::mem::take(&mut self.pax_parser).finish()?;
        let size = pax_size(&records).unwrap_or(declared_size);
        self.entry_records.set(records);
        if kind == b'S' && byte(482) == 1 {
            self.sparse_data_size = size;
            self.state = TarStreamSection::SparseMap(0);
        } else {
            self.state = data_state(size);
        }
        Ok(())
    }
}

fn too_large(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Returns the parser state for `size` bytes of contents plus padding.
fn data_state(size: u64) -> TarStreamSection {
    match size
        .checked_next_multiple_of(BLOCK_BYTES as u64)
        .unwrap_or(u64::MAX)
    {
        0 => TarStreamSection::Header,
        remaining => TarStreamSection::Data { remaining },
    }
}

/// Parses a size field, which is octal, or base 256 if the high bit is set (GNU tar).
fn parse_size_field(field: &[u8]) -> u64 {
    match field.first() {
        Some(first) if first & 0x80 != 0 => field
            .iter()
            .skip(field.len().saturating_sub(8))
            .fold(0, |n, byte| (n << 8) | u64::from(*byte)),
        _ => field
            .iter()
            .skip_while(|c| **c == b' ')
            .take_while(|c| (b'0'..=b'7').contains(*c))
            .fold(0u64, |n, c| n.wrapping_mul(8).wrapping_add(u64::from(c - b'0'))),
    }
}

fn pax_size(records: &PaxRecords) -> Option<u64> {
    std::str::from_utf8(records.get(b"size")?).ok()?.parse().ok()
}

impl<R: Read> Read for TarHeaderSizeGuard<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buf)?;
        self.inspect(buf.get_mut(..n).unwrap_or_default())?;
        Ok(n)
    }
}
