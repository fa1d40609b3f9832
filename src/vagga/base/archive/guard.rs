//! A reader for tar streams that rejects oversized extension headers before they are loaded into memory.
//!
//! The `tar` crate loads long file names and pax records completely into memory, and a compressed archive of
//! a few kilobytes can declare gigabytes of them. This reader parses the stream block by block (POSIX pax and
//! GNU tar) and returns an error for such headers.

use std::io::{self, Read};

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
    /// Entry contents and padding. If `pax` is true, the contents are pax records, which are buffered because
    /// they may set the next file's size.
    Data { remaining: u64, pax: bool },
}

/// A reader that passes a tar stream through and fails on oversized extension headers.
pub struct TarHeaderSizeGuard<R> {
    inner: R,
    state: TarStreamSection,
    block: Vec<u8>,
    pax_records: Vec<u8>,
    /// The size of the next file, if a pax record has set it.
    pax_file_size: Option<u64>,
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
            pax_records: Vec::new(),
            pax_file_size: None,
            sparse_data_size: 0,
        }
    }

    fn inspect(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let needed = match self.state {
                TarStreamSection::Data { remaining: left, .. } => usize::try_from(left).unwrap_or(usize::MAX),
                TarStreamSection::Header | TarStreamSection::SparseMap(_) => BLOCK_BYTES - self.block.len(),
            };
            let (current, rest) = bytes.split_at(needed.min(bytes.len()));
            bytes = rest;
            self.advance(current)?;
        }
        Ok(())
    }

    fn advance(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.state {
            TarStreamSection::Data { remaining: left, pax } => {
                if *pax {
                    self.pax_records.extend_from_slice(bytes);
                }
                *left -= bytes.len() as u64;
                if *left == 0 {
                    if *pax {
                        self.pax_file_size = pax_size(&self.pax_records);
                    }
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
                _ => data_state(self.sparse_data_size, false),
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
            self.pax_records.clear();
            self.state = data_state(declared_size, kind == b'x');
            return Ok(());
        }
        let size = self.pax_file_size.take().unwrap_or(declared_size);
        if kind == b'S' && byte(482) == 1 {
            self.sparse_data_size = size;
            self.state = TarStreamSection::SparseMap(0);
        } else {
            self.state = data_state(size, false);
        }
        Ok(())
    }
}

fn too_large(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Returns the parser state for `size` bytes of contents plus padding.
fn data_state(size: u64, pax: bool) -> TarStreamSection {
    match size.checked_next_multiple_of(BLOCK_BYTES as u64) {
        Some(0) => TarStreamSection::Header,
        Some(remaining) => TarStreamSection::Data { remaining, pax },
        None => TarStreamSection::Data {
            remaining: u64::MAX,
            pax: false,
        },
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

/// Returns the `size` from pax records (`LENGTH KEY=VALUE\n`). As in the `tar` crate, the first occurrence is
/// used and parsing stops at a malformed record.
fn pax_size(records: &[u8]) -> Option<u64> {
    let mut records = ::tar::PaxExtensions::new(records).map_while(Result::ok);
    let size = records.find(|r| r.key_bytes() == b"size")?;
    size.value().ok()?.parse().ok()
}

impl<R: Read> Read for TarHeaderSizeGuard<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buf)?;
        self.inspect(buf.get(..n).unwrap_or_default())?;
        Ok(n)
    }
}
