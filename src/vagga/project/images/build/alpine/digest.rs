//! Checksums in apk's format: `Q1` followed by a base64 SHA-1 digest, or `Q2` followed by a base64 SHA-256
//! digest. Tar headers use hex instead.

use ring::digest;
use rustc_serialize::base64::{FromBase64, STANDARD, ToBase64};
use rustc_serialize::hex::ToHex;
use sha1::{Digest, Sha1};

/// A checksum in apk's format. It is either the digest of a file, or the digest of a package's control
/// section, which identifies the package.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApkChecksum(String);

impl ApkChecksum {
    /// Parses a checksum of the form `Q1…` or `Q2…`. Returns `None` for any other input.
    pub fn parse(text: &str) -> Option<ApkChecksum> {
        let length = match text.get(..2)? {
            "Q1" => 20,
            "Q2" => 32,
            _ => return None,
        };
        let bytes = text.get(2..)?.from_base64().ok()?;
        (bytes.len() == length && encode(text.get(..2)?, &bytes) == text)
            .then(|| ApkChecksum(text.to_string()))
    }

    /// Computes the SHA-1 checksum of `bytes`, which the apk format requires for packages and files. SHA-1 is
    /// not collision resistant, so it does not protect against a malicious packager.
    pub fn sha1(bytes: &[u8]) -> ApkChecksum {
        ApkChecksum(encode("Q1", &Sha1::digest(bytes)))
    }

    /// Returns whether `bytes` has this checksum.
    pub fn matches(&self, bytes: &[u8]) -> bool {
        if self.0.starts_with("Q2") {
            encode("Q2", digest::digest(&digest::SHA256, bytes).as_ref()) == self.0
        } else {
            ApkChecksum::sha1(bytes) == *self
        }
    }

    /// Returns the checksum as it is written in a package index.
    #[cfg(test)]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the first eight hex digits of the digest, which apk uses in cache file names.
    pub fn short_hex(&self) -> String {
        let bytes = self
            .0
            .get(2..)
            .and_then(|t| t.from_base64().ok())
            .unwrap_or_default();
        bytes.get(..4).unwrap_or_default().to_hex()
    }
}

fn encode(prefix: &str, bytes: &[u8]) -> String {
    format!("{prefix}{}", bytes.to_base64(STANDARD))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_and_parses_checksums() {
        let sum = ApkChecksum::sha1(b"");
        assert_eq!(sum.as_str(), "Q12jmj7l5rSw0yVb/vlWAYkK/YBwk=");
        assert_eq!(sum.short_hex(), "da39a3ee");
        assert!(sum.matches(b"") && !sum.matches(b"x"));
        assert_eq!(ApkChecksum::parse(sum.as_str()), Some(sum));
        let long = ApkChecksum::parse("Q247DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=").unwrap();
        assert!(long.matches(b"") && !long.matches(b"x"));
        for bad in [
            "",
            "Q1",
            "Q3xx",
            "Q12jmj7l5rSw0yVb/vlWAYkK/YBwk",
            "Q1ä",
            "Q2jmj7l5rSw0yVb/vlWAYkK/YBwk=",
        ] {
            assert_eq!(ApkChecksum::parse(bad), None, "{bad}");
        }
    }
}
