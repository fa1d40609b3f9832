//! Reads `APKINDEX.tar.gz`, the signed list of packages for one repository and architecture.

use std::io::{self, Read};

use vagga_base::archive::{TarHeaderSizeGuard, decompress};

use super::keys::{ApkKeyring, ApkSignatureError, ApkSignatureFile};
use super::package::ApkIndexPackage;
use super::segment::{self, MAX_CONTROL_BYTES, PositionTrackingReader};

/// Maximum size of a compressed index file. Alpine's own indexes are up to 3 MB.
pub const MAX_INDEX_FILE_BYTES: u64 = 128 << 20;
/// Maximum size of a decompressed index. Alpine's largest is about 12 MB.
const MAX_INDEX_TEXT_BYTES: u64 = 256 << 20;

/// An error from reading an Alpine package index.
#[derive(Debug)]
pub enum ApkIndexError {
    /// Signature verification failed.
    Signature(ApkSignatureError),
    /// The index is corrupt or malformed.
    Malformed(io::Error),
}

impl From<io::Error> for ApkIndexError {
    fn from(error: io::Error) -> ApkIndexError {
        ApkIndexError::Malformed(error)
    }
}

/// Parses an index file. If `keys` is given, the index must be signed by one of those keys.
pub fn read(file: &[u8], keys: Option<&ApkKeyring>) -> Result<Vec<ApkIndexPackage>, ApkIndexError> {
    let mut input = PositionTrackingReader::new(file);
    let (signatures, signed) = if segment::first_segment_starts_with(file, b".SIGN.")? {
        let first = segment::read_segment(&mut input, MAX_CONTROL_BYTES)?;
        let rest = file.get(input.position as usize..);
        (signatures(&first)?, rest.unwrap_or_default())
    } else {
        (Vec::new(), file)
    };
    // Verify the signature first, so that unauthenticated data is not decompressed any further.
    if let Some(keys) = keys {
        keys.verify(&signatures, signed)
            .map_err(ApkIndexError::Signature)?;
    }
    let text = index_text(signed)?;
    parse(&text).map_err(|reason| ApkIndexError::Malformed(segment::invalid_data(&reason)))
}

/// Returns the signatures in `first_segment`, the decompressed first gzip stream of an apk package or index.
/// Returns an empty list if that stream does not hold signatures.
pub fn signatures(first_segment: &[u8]) -> io::Result<Vec<ApkSignatureFile>> {
    Ok(if first_segment.starts_with(b".SIGN.") {
        segment::read_tar_files(first_segment)?
    } else {
        Vec::new()
    })
}

fn index_text(signed: &[u8]) -> io::Result<String> {
    let stream = decompress(io::Cursor::new(signed.to_vec()))?.take(MAX_INDEX_TEXT_BYTES);
    let mut archive = tar::Archive::new(TarHeaderSizeGuard::new(stream));
    let mut text = None;
    for entry in archive.entries()? {
        let mut entry = entry?;
        if entry.path_bytes().as_ref() == b"APKINDEX" {
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes)?;
            text = Some(String::from_utf8_lossy(&bytes).into_owned());
        }
    }
    // Read to the end so that the decoder verifies the stream's checksum.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    text.ok_or_else(|| segment::invalid_data("the archive contains no APKINDEX"))
}

/// Parses the text of an index, which has one paragraph per package. Blank lines separate the paragraphs.
pub fn parse(text: &str) -> Result<Vec<ApkIndexPackage>, String> {
    text.split("\n\n")
        .map(|paragraph| paragraph.trim_matches('\n'))
        .filter(|paragraph| !paragraph.is_empty())
        .map(|paragraph| ApkIndexPackage::parse(paragraph.lines()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::segment::tests::build_segment;
    use super::*;

    const TEXT: &str =
        "C:Q12jmj7l5rSw0yVb/vlWAYkK/YBwk=\nP:a\nV:1\n\nC:Q12jmj7l5rSw0yVb/vlWAYkK/YBwk=\nP:b\nV:2\n\n";

    #[test]
    fn reads_packages_and_checks_signature() {
        let file = build_segment(&[("DESCRIPTION", b"x"), ("APKINDEX", TEXT.as_bytes())]);
        let packages = read(&file, None).unwrap();
        assert_eq!(
            packages.iter().map(|p| p.name.as_str()).collect::<Vec<_>>(),
            ["a", "b"]
        );
        assert!(matches!(
            read(&file, Some(&ApkKeyring::default())),
            Err(ApkIndexError::Signature(ApkSignatureError::Unsigned))
        ));
        let signed = [build_segment(&[(".SIGN.RSA.k", b"s")]), file.clone()].concat();
        assert_eq!(read(&signed, None).unwrap().len(), 2);
        assert!(matches!(
            read(&signed, Some(&ApkKeyring::default())),
            Err(ApkIndexError::Signature(ApkSignatureError::UnknownKey(names))) if names == ["k"]
        ));
    }

    #[test]
    fn rejects_malformed_index_files() {
        let file = build_segment(&[("APKINDEX", TEXT.as_bytes())]);
        let cut = file.get(..file.len() / 2).unwrap();
        let empty = build_segment(&[("x", b"")]);
        let bad = build_segment(&[("APKINDEX", b"P:a\nV:1\n")]);
        for bytes in [cut, &empty, &bad, b"", b"ADBc", b"garbage"] {
            assert!(matches!(read(bytes, None), Err(ApkIndexError::Malformed(_))));
        }
    }
}
