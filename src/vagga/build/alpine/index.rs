//! Reads `APKINDEX.tar.gz`, the signed list of packages for one repository and architecture.

use std::io::{self, Read};

use super::keys::{Keys, Refusal, Signature};
use super::package::Package;
use super::segment::{self, Counter, MAX_CONTROL};
use crate::vagga::archive::{decompress, Guard};

/// Maximum size of a compressed index file. Alpine's own indexes are up to 3 MB.
pub const MAX_FILE: u64 = 128 << 20;
/// Maximum size of a decompressed index. Alpine's largest is about 12 MB.
const MAX_TEXT: u64 = 256 << 20;

/// An error from reading an Alpine package index.
#[derive(Debug)]
pub enum Error {
    /// Signature verification failed.
    Refused(Refusal),
    /// The index is corrupt or malformed.
    Broken(io::Error),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Broken(error)
    }
}

/// Parses an index file. If `keys` is given, the index must be signed by one of those keys.
pub fn read(file: &[u8], keys: Option<&Keys>) -> Result<Vec<Package>, Error> {
    let mut input = Counter::new(file);
    let (signatures, signed) = match segment::begins(file, b".SIGN.")? {
        true => {
            let first = segment::one(&mut input, MAX_CONTROL)?;
            let rest = file.get(input.position as usize..);
            (signatures(&first)?, rest.unwrap_or_default())
        }
        false => (Vec::new(), file),
    };
    // Verify the signature first, so that unauthenticated data is not decompressed any further.
    if let Some(keys) = keys {
        keys.verify(&signatures, signed).map_err(Error::Refused)?;
    }
    let text = index_text(signed)?;
    parse(&text).map_err(|why| Error::Broken(segment::invalid(&why)))
}

/// Returns the signatures in the first segment of an apk file, or an empty list if it is not a signature
/// segment.
pub fn signatures(first: &[u8]) -> io::Result<Vec<Signature>> {
    Ok(match first.starts_with(b".SIGN.") {
        true => segment::files(first)?,
        false => Vec::new(),
    })
}

fn index_text(signed: &[u8]) -> io::Result<String> {
    let stream = decompress(io::Cursor::new(signed.to_vec()))?.take(MAX_TEXT);
    let mut archive = tar::Archive::new(Guard::new(stream));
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
    text.ok_or_else(|| segment::invalid("the archive contains no APKINDEX"))
}

/// Parses the text of an index, which has one paragraph per package. Blank lines separate the paragraphs.
pub fn parse(text: &str) -> Result<Vec<Package>, String> {
    text.split("\n\n")
        .map(|paragraph| paragraph.trim_matches('\n'))
        .filter(|paragraph| !paragraph.is_empty())
        .map(|paragraph| Package::parse(paragraph.lines()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::segment::tests::part;
    use super::*;

    const TEXT: &str =
        "C:Q12jmj7l5rSw0yVb/vlWAYkK/YBwk=\nP:a\nV:1\n\nC:Q12jmj7l5rSw0yVb/vlWAYkK/YBwk=\nP:b\nV:2\n\n";

    #[test]
    fn packages_are_found() {
        let file = part(&[("DESCRIPTION", b"x"), ("APKINDEX", TEXT.as_bytes())]);
        let packages = read(&file, None).unwrap();
        assert_eq!(
            packages.iter().map(|p| p.name.as_str()).collect::<Vec<_>>(),
            ["a", "b"]
        );
        assert!(matches!(
            read(&file, Some(&Keys::default())),
            Err(Error::Refused(Refusal::Unsigned))
        ));
        let signed = [part(&[(".SIGN.RSA.k", b"s")]), file.clone()].concat();
        assert_eq!(read(&signed, None).unwrap().len(), 2);
        assert!(matches!(
            read(&signed, Some(&Keys::default())),
            Err(Error::Refused(Refusal::UnknownKey(names))) if names == ["k"]
        ));
    }

    #[test]
    fn broken_files_are_refused() {
        let file = part(&[("APKINDEX", TEXT.as_bytes())]);
        let cut = file.get(..file.len() / 2).unwrap();
        let empty = part(&[("x", b"")]);
        let bad = part(&[("APKINDEX", b"P:a\nV:1\n")]);
        for bytes in [cut, &empty, &bad, b"", b"ADBc", b"garbage"] {
            assert!(matches!(read(bytes, None), Err(Error::Broken(_))));
        }
    }
}
