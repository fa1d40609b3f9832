//! Splits apk v2 packages and indexes into segments, with size limits. Each segment is a separate gzip
//! stream.
//!
//! Digests and signatures cover the compressed bytes, so segment boundaries must be exact.

use std::io::{self, BufRead, Read};

use flate2::bufread::GzDecoder;
use vagga_base::archive::TarHeaderSizeGuard;

/// Maximum decompressed size of the signature or control section of an apk package.
pub const MAX_CONTROL_BYTES: u64 = 16 << 20;

/// A reader that counts the bytes consumed from it.
pub struct PositionTrackingReader<R> {
    inner: R,
    /// Number of bytes consumed so far.
    pub position: u64,
}

impl<R: BufRead> PositionTrackingReader<R> {
    pub fn new(inner: R) -> PositionTrackingReader<R> {
        PositionTrackingReader { inner, position: 0 }
    }
}

impl<R: BufRead> Read for PositionTrackingReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buf)?;
        self.position += n as u64;
        Ok(n)
    }
}

impl<R: BufRead> BufRead for PositionTrackingReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.inner.fill_buf()
    }

    fn consume(&mut self, amount: usize) {
        self.inner.consume(amount);
        self.position += amount as u64;
    }
}

/// Decompresses exactly one gzip stream and leaves `input` positioned just after it.
///
/// Fails if the stream is corrupt, decompresses to more than `limit` bytes, or uses the apk v3 format.
pub fn read_segment<R: BufRead>(input: &mut PositionTrackingReader<R>, limit: u64) -> io::Result<Vec<u8>> {
    check_format(input.fill_buf()?)?;
    let mut decompressed = Vec::new();
    GzDecoder::new(input)
        .take(limit + 1)
        .read_to_end(&mut decompressed)?;
    if decompressed.len() as u64 > limit {
        return Err(invalid_data(&format!(
            "an archive section is larger than {limit} bytes"
        )));
    }
    Ok(decompressed)
}

/// Returns whether the decompressed content of the first gzip stream starts with `prefix`.
pub fn first_segment_starts_with(file: &[u8], prefix: &[u8]) -> io::Result<bool> {
    check_format(file)?;
    let mut start = Vec::new();
    GzDecoder::new(file)
        .take(prefix.len() as u64)
        .read_to_end(&mut start)?;
    Ok(start == prefix)
}

fn check_format(start: &[u8]) -> io::Result<()> {
    if start.starts_with(b"ADB") {
        Err(invalid_data(
            "the file is in the apk v3 (ADB) format, but vagga supports only v2",
        ))
    } else {
        Ok(())
    }
}

/// Returns the names and contents of the regular files in a small tar archive. The end-of-archive marker is
/// optional.
pub fn read_tar_files(tar: &[u8]) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut members = Vec::new();
    for entry in tar::Archive::new(TarHeaderSizeGuard::new(tar)).entries()? {
        let mut entry = entry?;
        if !entry.header().entry_type().is_file() {
            continue;
        }
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        // Do not preallocate, because the size in the header is untrusted.
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes)?;
        members.push((name, bytes));
    }
    Ok(members)
}

/// Creates an `InvalidData` error.
pub fn invalid_data(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
pub(super) mod tests {
    use std::io::Write;

    use super::*;

    /// Builds a gzipped tar archive without an end-of-archive marker, like the signature and control segments
    /// that abuild creates.
    pub fn build_segment(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut tar = Vec::new();
        for (name, bytes) in files {
            let mut header = tar::Header::new_ustar();
            header.set_path(name).unwrap();
            header.set_mode(0o755);
            header.set_size(bytes.len() as u64);
            header.set_cksum();
            tar.extend_from_slice(header.as_bytes());
            tar.extend_from_slice(bytes);
            tar.resize(tar.len().next_multiple_of(512), 0);
        }
        let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gz.write_all(&tar).unwrap();
        gz.finish().unwrap()
    }

    #[test]
    fn splits_concatenated_gzip_streams() {
        let (a, b) = (
            build_segment(&[(".SIGN.RSA.k", b"s")]),
            build_segment(&[("b", b"x"), ("c", b"y")]),
        );
        let both = [a.clone(), b].concat();
        let mut input = PositionTrackingReader::new(&both[..]);
        let first = read_tar_files(&read_segment(&mut input, 4096).unwrap()).unwrap();
        assert_eq!(
            (first[0].0.as_str(), first[0].1.as_slice()),
            (".SIGN.RSA.k", &b"s"[..])
        );
        assert!(
            first_segment_starts_with(&both, b".SIGN.").unwrap()
                && !first_segment_starts_with(&both[a.len()..], b".SIGN.").unwrap()
        );
        assert_eq!(input.position, a.len() as u64);
        let second = read_tar_files(&read_segment(&mut input, 4096).unwrap()).unwrap();
        assert_eq!(second.len(), 2);
        assert_eq!(input.position, both.len() as u64);
    }

    #[test]
    fn rejects_oversized_and_corrupt_segments() {
        let a = build_segment(&[("b", &[0; 3000])]);
        assert!(read_segment(&mut PositionTrackingReader::new(&a[..]), 1000).is_err());
        assert!(read_segment(&mut PositionTrackingReader::new(&a[..a.len() - 2]), 1 << 20).is_err());
        assert!(
            read_segment(&mut PositionTrackingReader::new(&b"ADBd...."[..]), 1000)
                .unwrap_err()
                .to_string()
                .contains("apk v3")
        );
        assert!(read_segment(&mut PositionTrackingReader::new(&b""[..]), 1000).is_err());
    }
}
