//! The image signature file `IMAGE.sig`, which is stored next to the image.
//!
//! The file has one line, `lithos-image-v1:DIGEST:SIGNATURE`. `DIGEST` is the image's [content
//! digest](super::seal). `SIGNATURE` is a base64-encoded Ed25519 signature of the text before the second
//! colon.

use std::fmt;

use crate::secrets::{base64, PrivateKey, PublicKey};

/// Maximum size of a signature file. Larger files are rejected.
pub const LONGEST: u64 = 1024;
const VERSION: &str = "lithos-image-v1";

/// The error returned when a signature file is malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BadForm;

impl fmt::Display for BadForm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "is not a valid image signature ({VERSION}:DIGEST:SIGNATURE); create one with lithos crypt sign"
        )
    }
}

/// An image digest with its signature. The digest must not be trusted until the signature is verified with a
/// trusted key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signature {
    /// The content digest of the image, as 64 hex digits.
    digest: String,
    signature: [u8; 64],
}

impl Signature {
    /// Signs `digest` with `key`. Returns `None` if the key is invalid.
    pub fn make(key: &PrivateKey, digest: &str) -> Option<Signature> {
        Some(Signature {
            digest: digest.to_string(),
            signature: key.sign(signed(digest).as_bytes())?,
        })
    }

    /// Parses a signature file. The format must match exactly, except that the trailing newline is optional.
    pub fn parse(bytes: &[u8]) -> Result<Signature, BadForm> {
        let text = std::str::from_utf8(bytes).map_err(|_| BadForm)?;
        let text = text.strip_suffix('\n').unwrap_or(text);
        let mut parts = text.split(':');
        let (Some(VERSION), Some(digest), Some(signature), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(BadForm);
        };
        let is_hex = |b: u8| matches!(b, b'0'..=b'9' | b'a'..=b'f');
        if digest.len() != 64 || !digest.bytes().all(is_hex) {
            return Err(BadForm);
        }
        let signature = base64::decode(signature).ok_or(BadForm)?;
        Ok(Signature {
            digest: digest.to_string(),
            signature: signature.as_slice().try_into().map_err(|_| BadForm)?,
        })
    }

    /// Returns the image digest if the signature is valid for `key`.
    pub fn digest_by(&self, key: &PublicKey) -> Option<&str> {
        key.has_signed(signed(&self.digest).as_bytes(), &self.signature)
            .then_some(&self.digest)
    }
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}:{}", signed(&self.digest), base64::encode(&self.signature))
    }
}

fn signed(digest: &str) -> String {
    format!("{VERSION}:{digest}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secrets::openssh;
    use crate::secrets::samples::{OTHER_PRIVATE, PRIVATE};
    use proptest::prelude::*;

    fn keys() -> Vec<PrivateKey> {
        openssh::private(&[PRIVATE, OTHER_PRIVATE].concat()).unwrap()
    }

    fn line() -> String {
        Signature::make(&keys()[0], &"0f".repeat(32)).unwrap().to_string()
    }

    #[test]
    fn only_the_owner_of_the_key_has_signed() {
        let keys = keys();
        let read = Signature::parse(line().as_bytes()).unwrap();
        assert_eq!(read.digest_by(keys[0].public()), Some("0f".repeat(32).as_str()));
        assert_eq!(read.digest_by(keys[1].public()), None);
        let other = line().replacen("0f", "1f", 1);
        let other = Signature::parse(other.as_bytes()).unwrap();
        assert_eq!(other.digest_by(keys[0].public()), None);
    }

    #[test]
    fn damaged_files_are_refused() {
        let line = line();
        let cut = &line[..line.len() - 3];
        for bad in [
            "",
            "\n",
            cut,
            &format!("{line}\n"),
            &format!(" {line}"),
            &line.replace("v1", "v2"),
            &line.replace("0f0f:", "0f0F:"),
            &line.replace("0f0f:", "0f:"),
            &line.replace('\n', ":\n"),
            &line.replace('\n', "\r\n"),
        ] {
            assert_eq!(Signature::parse(bad.as_bytes()), Err(BadForm), "{bad:?}");
        }
        assert_eq!(Signature::parse(b"\xff"), Err(BadForm));
    }

    proptest! {
        #[test]
        fn never_panics(text: String, at in 0usize..150, byte: u8) {
            let _ = Signature::parse(text.as_bytes());
            let mut bytes = line().into_bytes();
            if let Some(place) = bytes.get_mut(at) {
                *place = byte;
            }
            let _ = Signature::parse(&bytes);
        }
    }
}
