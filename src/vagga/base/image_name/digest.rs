//! Content digests in OCI format: `sha256:` followed by 64 lower-case hexadecimal digits.

use std::path::Path;
use std::{fmt, io};

use sha2::{Digest as _, Sha256};

use crate::failure::VaggaError;
use crate::fetch::digest::{hex, sha256_of};

const ALGORITHM: &str = "sha256:";
const HEX_LENGTH: usize = 64;

/// A SHA-256 digest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OciDigest(String);

impl OciDigest {
    /// Parses `sha256:HEX`. Fails for another algorithm or invalid digits.
    pub fn parse(text: &str) -> Result<OciDigest, VaggaError> {
        let digits = text.strip_prefix(ALGORITHM).ok_or_else(|| {
            VaggaError::new(format!("unsupported digest {text:?}; only sha256:… is supported"))
        })?;
        let is_valid =
            digits.len() == HEX_LENGTH && digits.bytes().all(|c| matches!(c, b'0'..=b'9' | b'a'..=b'f'));
        if is_valid {
            Ok(OciDigest(digits.to_owned()))
        } else {
            Err(VaggaError::new(format!(
                "digest {text:?} must have 64 lower-case hexadecimal digits"
            )))
        }
    }

    /// Computes the digest of `bytes`.
    pub fn from_bytes(bytes: &[u8]) -> OciDigest {
        OciDigest(hex(&Sha256::digest(bytes)))
    }

    /// Computes the digest of a file's contents.
    pub fn from_file(path: &Path) -> io::Result<OciDigest> {
        sha256_of(path).map(OciDigest)
    }

    /// Finalizes `hash` into a digest.
    pub fn from_hash(hash: Sha256) -> OciDigest {
        OciDigest(hex(&hash.finalize()))
    }

    /// Returns the 64 hex digits without the `sha256:` prefix.
    pub fn hex(&self) -> &str {
        &self.0
    }

    /// Checks that `actual` equals this expected digest. `subject` names the checked data in the error
    /// message.
    pub fn check(&self, actual: &OciDigest, subject: &str) -> Result<(), VaggaError> {
        if self == actual {
            Ok(())
        } else {
            Err(VaggaError::new(format!(
                "{subject}: digest mismatch: expected {self} but got {actual}; the data is corrupt or was \
                 modified, so get the image from another source or export it again"
            )))
        }
    }
}

impl fmt::Display for OciDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ALGORITHM}{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_complete_sha256_digests() {
        let good = format!("sha256:{}", "0a".repeat(32));
        assert_eq!(OciDigest::parse(&good).unwrap().to_string(), good);
        for bad in [
            "",
            "sha256:",
            "0a",
            &good[..70],
            &good.to_uppercase(),
            &good.replace("0a", "zz"),
            "sha512:00",
            "sha256:../../../../etc/passwd",
        ] {
            assert!(OciDigest::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn mismatch_error_contains_both_digests() {
        let (a, b) = (OciDigest::from_bytes(b"a"), OciDigest::from_bytes(b"b"));
        assert!(a.check(&a, "x").is_ok());
        let error = a.check(&b, "layer 1").unwrap_err().message;
        assert!(error.contains("layer 1") && error.contains(a.hex()) && error.contains(b.hex()));
    }
}
