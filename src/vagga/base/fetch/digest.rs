//! Digests of downloaded files, formatted as lowercase hex.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use rustc_serialize::hex::ToHex;
use sha2::{Digest, Sha256};

const READ_BUFFER_BYTES: usize = 128 * 1024;

/// Encodes `bytes` as lowercase hex.
pub fn hex(bytes: &[u8]) -> String {
    bytes.to_hex()
}

/// Returns the SHA-256 digest of the file at `path`.
pub fn sha256_of(path: &Path) -> io::Result<String> {
    sha256_of_open(&mut File::open(path)?)
}

/// Returns the SHA-256 digest of `file` from its current position to the end.
pub fn sha256_of_open(file: &mut impl Read) -> io::Result<String> {
    let mut hash = Sha256::new();
    let mut chunk = vec![0; READ_BUFFER_BYTES];
    loop {
        match file.read(&mut chunk)? {
            0 => return Ok(hex(&hash.finalize())),
            n => hash.update(chunk.get(..n).unwrap_or_default()),
        }
    }
}

/// Hashes a list of strings. Each string is terminated with a NUL byte to keep the boundaries unambiguous.
pub fn hash_strings<'a, D: Digest>(texts: impl IntoIterator<Item = &'a str>) -> String {
    let mut hash = D::new();
    for text in texts {
        hash.update(text);
        hash.update(b"\0");
    }
    hex(&hash.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_files_and_string_lists() {
        let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(sha256_of(Path::new("/dev/null")).unwrap(), empty);
        assert_eq!(hash_strings::<Sha256>([]), empty);
        assert_ne!(
            hash_strings::<Sha256>(["ab", ""]),
            hash_strings::<Sha256>(["a", "b"])
        );
        assert_eq!(hex(&[0xAB, 1]), "ab01");
    }
}
