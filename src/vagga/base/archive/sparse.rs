//! Reads sparse files in pax archives, as written by GNU tar (sparse format 1.0) and bsdtar.
//!
//! Pax records hold the file's real name and size. The entry's contents start with a sparse map, which lists
//! the segments of the file that contain data. The map has one decimal number per line: the number of
//! segments, then the offset and length of each. It is padded to a 512-byte block and followed by the
//! segments' data.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const BLOCK_BYTES: usize = 512;
/// Maximum number of data segments (ranges that are not holes) in a sparse file.
const MAX_SEGMENTS: u64 = 1 << 18;
/// Maximum number of decimal digits in a `u64`.
const MAX_DIGITS: usize = 20;

/// The real name and size of a sparse file, from its pax records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SparseFileHeader {
    /// Path of the file within the archive.
    pub name: PathBuf,
    /// Size in bytes, including holes.
    pub size: u64,
}

/// Collects the `GNU.sparse.*` pax records of one entry.
#[derive(Debug, Default)]
pub struct SparsePaxRecords {
    has_records: bool,
    major: Option<u64>,
    name: Option<PathBuf>,
    size: Option<u64>,
}

impl SparsePaxRecords {
    /// Adds one record. `key` excludes the `GNU.sparse.` prefix.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let number = || std::str::from_utf8(value).ok()?.parse().ok();
        self.has_records = true;
        match key {
            b"major" => self.major = number(),
            b"name" => self.name = Some(Path::new(OsStr::from_bytes(value)).to_owned()),
            b"realsize" | b"size" => self.size = number(),
            _ => {}
        }
    }

    /// Returns the sparse file's name and size, or `None` if the entry had no `GNU.sparse.*` records. Fails
    /// for sparse format versions other than 1.0.
    pub fn finish(self) -> io::Result<Option<SparseFileHeader>> {
        match (self.major, self.name, self.size) {
            (Some(1), Some(name), Some(size)) => Ok(Some(SparseFileHeader { name, size })),
            _ if !self.has_records => Ok(None),
            _ => Err(invalid(
                "unsupported sparse file format; recreate the archive with `tar --format=posix \
                 --sparse-version=1.0`",
            )),
        }
    }
}

/// A reader for the contents of a sparse file that fills holes with zeros.
pub struct SparseFileReader<R> {
    inner: R,
    /// Start and end offsets of the data segments (ranges that are not holes) that have not been read yet, in
    /// reverse order.
    segments: Vec<(u64, u64)>,
    position: u64,
    size: u64,
}

impl<R: Read> SparseFileReader<R> {
    /// Reads the list of the file's data segments from the start of `inner`. Fails if segments overlap or
    /// extend past the file size `size`.
    pub fn new(mut inner: R, size: u64) -> io::Result<SparseFileReader<R>> {
        let mut map = SparseMapParser {
            inner: &mut inner,
            block: Vec::new(),
            position: BLOCK_BYTES,
        };
        let count = map.next_number()?;
        if count > MAX_SEGMENTS {
            return Err(invalid(
                "a sparse file has too many segments; recreate the archive without `tar --sparse`",
            ));
        }
        let (mut segments, mut last) = (Vec::new(), 0);
        for _ in 0..count {
            let (start, length) = (map.next_number()?, map.next_number()?);
            let end = start
                .checked_add(length)
                .filter(|end| *end <= size && start >= last);
            last = end.ok_or_else(|| {
                invalid(
                    "a sparse file has overlapping or out-of-range segments; the archive is corrupt, so \
                 download or create it again",
                )
            })?;
            segments.push((start, last));
        }
        segments.reverse();
        Ok(SparseFileReader {
            inner,
            segments,
            position: 0,
            size,
        })
    }
}

impl<R: Read> Read for SparseFileReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.segments.last().is_some_and(|(_, end)| *end <= self.position) {
            self.segments.pop();
        }
        let (start, end) = self.segments.last().copied().unwrap_or((self.size, self.size));
        let hole = self.position < start;
        let remaining = if hole {
            start - self.position
        } else {
            end - self.position
        };
        let read_len = buf.len().min(usize::try_from(remaining).unwrap_or(usize::MAX));
        let Some(part) = buf.get_mut(..read_len).filter(|part| !part.is_empty()) else {
            return Ok(0);
        };
        let n = if hole {
            part.fill(0);
            read_len
        } else {
            match self.inner.read(part)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                n => n,
            }
        };
        self.position += n as u64;
        Ok(n)
    }
}

/// Parses the list of data segments at the start of a sparse file's tar entry, reading one 512-byte block at
/// a time.
struct SparseMapParser<'a, R> {
    inner: &'a mut R,
    block: Vec<u8>,
    position: usize,
}

impl<R: Read> SparseMapParser<'_, R> {
    /// Parses the next line as a decimal number.
    fn next_number(&mut self) -> io::Result<u64> {
        let mut digits = String::new();
        loop {
            match self.next_byte()? {
                b'\n' => {
                    return digits.parse().map_err(|_| {
                        invalid(
                            "a sparse file has an invalid segment map; the archive is corrupt, so \
                             download or create it again",
                        )
                    });
                }
                digit if digit.is_ascii_digit() && digits.len() < MAX_DIGITS => {
                    digits.push(char::from(digit))
                }
                _ => {
                    return Err(invalid(
                        "a sparse file has an invalid segment map; the archive is corrupt, so download \
                     or create it again",
                    ));
                }
            }
        }
    }

    fn next_byte(&mut self) -> io::Result<u8> {
        if self.position == BLOCK_BYTES {
            self.block.resize(BLOCK_BYTES, 0);
            self.inner.read_exact(&mut self.block)?;
            self.position = 0;
        }
        self.position += 1;
        Ok(self.block.get(self.position - 1).copied().unwrap_or(0))
    }
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(map: &str, data: &[u8], size: u64) -> io::Result<Vec<u8>> {
        let mut bytes = map.as_bytes().to_vec();
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
        bytes.extend(data);
        let mut content = Vec::new();
        SparseFileReader::new(&bytes[..], size)?.read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn fills_holes_with_zeros() {
        assert_eq!(expand("2\n1\n2\n4\n1\n", b"abc", 6).unwrap(), b"\0ab\0c\0");
        assert_eq!(expand("1\n3\n0\n", b"", 3).unwrap(), b"\0\0\0");
        assert_eq!(expand("0\n", b"", 0).unwrap(), b"");
        assert_eq!(expand("1\n0\n3\n", b"abcrest", 3).unwrap(), b"abc");
    }

    #[test]
    fn rejects_invalid_sparse_maps() {
        for (map, data, size) in [
            ("1\n0\n4\n", "abcd", 3),
            ("2\n2\n1\n0\n1\n", "ab", 4),
            ("1\n0\n3\n", "ab", 3),
            ("x\n", "", 3),
            ("1\n18446744073709551615\n2\n", "ab", 3),
            ("99999999\n", "", 3),
            ("", "", 3),
        ] {
            assert!(expand(map, data.as_bytes(), size).is_err(), "{map:?}");
        }
    }
}
