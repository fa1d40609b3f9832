//! The image signature file `IMAGE.sig`, which is stored next to the image.
//!
//! The file has one line, `lithos-image-v1:DIGEST:SIGNATURE`. `DIGEST` is the image's [content
//! digest](super::content_digest). `SIGNATURE` is a base64-encoded Ed25519 signature of the text before the
//! second colon.

use std::fmt;

use crate::secrets::{Ed25519PrivateKey, Ed25519PublicKey, base64};

/// Maximum size of a signature file. Larger files are rejected.
pub const MAX_SIGNATURE_FILE_BYTES: u64 = 1024;
const VERSION: &str = "lithos-image-v1";

/// The error returned when a signature file is malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MalformedSignatureError;

impl fmt::Display for MalformedSignatureError {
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
pub struct ImageSignature {
    /// The content digest of the image, as 64 hex digits.
    digest: String,
    signature: [u8; 64],
}

impl ImageSignature {
    /// Signs `digest` with `key`. Returns `None` if the key is invalid.
    pub fn sign(key: &Ed25519PrivateKey, digest: &str) -> Option<ImageSignature> {
        Some(ImageSignature {
            digest: digest.to_string(),
            signature: key.sign(signed_message(digest).as_bytes())?,
        })
    }

    /// Parses a signature file. The format must match exactly, except that the trailing newline is optional.
    pub fn parse(bytes: &[u8]) -> Result<ImageSignature, MalformedSignatureError> {
        let text = std::str::from_utf8(bytes).map_err(|_| MalformedSignatureError)?;
        let text = text.strip_suffix('\n').unwrap_or(text);
        let mut parts = text.split(':');
        let (Some(VERSION), Some(digest), Some(signature), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(MalformedSignatureError);
        };
        let is_hex = |b: u8| matches!(b, b'0'..=b'9' | b'a'..=b'f');
        if digest.len() != 64 || !digest.bytes().all(is_hex) {
            return Err(MalformedSignatureError);
        }
        let signature = base64::decode(signature).ok_or(MalformedSignatureError)?;
        Ok(ImageSignature {
            digest: digest.to_string(),
            signature: signature
                .as_slice()
                .try_into()
                .map_err(|_| MalformedSignatureError)?,
        })
    }

    /// Returns the image digest if the signature is valid for `key`.
    pub fn verified_digest(&self, key: &Ed25519PublicKey) -> Option<&str> {
        key.verify_signature(signed_message(&self.digest).as_bytes(), &self.signature)
            .then_some(&self.digest)
    }
}

impl fmt::Display for ImageSignature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{}:{}",
            signed_message(&self.digest),
            base64::encode(&self.signature)
        )
    }
}

fn signed_message(digest: &str) -> String {
    format!("{VERSION}:{digest}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::secrets::openssh;
    use crate::secrets::samples::{OTHER_PRIVATE_KEY, PRIVATE_KEY};

    fn keys() -> Vec<Ed25519PrivateKey> {
        openssh::parse_private_keys(&[PRIVATE_KEY, OTHER_PRIVATE_KEY].concat()).unwrap()
    }

    fn line() -> String {
        ImageSignature::sign(&keys()[0], &"0f".repeat(32))
            .unwrap()
            .to_string()
    }

    #[test]
    fn verifies_only_with_signing_key_and_unmodified_digest() {
        let keys = keys();
        let read = ImageSignature::parse(line().as_bytes()).unwrap();
        assert_eq!(
            read.verified_digest(keys[0].public()),
            Some("0f".repeat(32).as_str())
        );
        assert_eq!(read.verified_digest(keys[1].public()), None);
        let other = line().replacen("0f", "1f", 1);
        let other = ImageSignature::parse(other.as_bytes()).unwrap();
        assert_eq!(other.verified_digest(keys[0].public()), None);
    }

    #[test]
    fn rejects_malformed_signature_files() {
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
            assert_eq!(
                ImageSignature::parse(bad.as_bytes()),
                Err(MalformedSignatureError),
                "{bad:?}"
            );
        }
        assert_eq!(ImageSignature::parse(b"\xff"), Err(MalformedSignatureError));
    }

    proptest! {
        #[test]
        fn never_panics(text: String, at in 0usize..150, byte: u8) {
            let _ = ImageSignature::parse(text.as_bytes());
            let mut bytes = line().into_bytes();
            if let Some(slot) = bytes.get_mut(at) {
                *slot = byte;
            }
            let _ = ImageSignature::parse(&bytes);
        }
    }
}
