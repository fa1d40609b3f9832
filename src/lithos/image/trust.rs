//! Verifies image signatures. If a sandbox file sets `image-keys`, its containers may run only images that
//! are signed with one of those keys.
//!
//! The signature and the keys are checked at every start. The supervisor checks only the signature, because reading
//! images would delay supervision. `lithos_knot` checks the content, and `lithos switch` reports both kinds of
//! failure before it stops anything.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use common::config::document::read_limited;
use common::image::signature::{ImageSignature, MAX_SIGNATURE_FILE_BYTES};
use common::secrets::{Ed25519PublicKey, openssh};
use sys::path::ConfinedRootDir;

use super::{ImageDirOrFile, digest_cache};

/// Selects how thoroughly a signed image is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageVerificationMode {
    /// Verifies the signature, but checks the image's contents against it only if their digest is already
    /// cached. For callers that cannot wait for the image to be hashed.
    SignatureOnly,
    /// Verifies the signature and that the image's contents match the signed digest.
    Full,
}

/// Reads the signature of the image `name` in `dir`. An error is a single line that names the signature file.
pub fn read_signature(dir: &ConfinedRootDir, name: &str) -> Result<ImageSignature, String> {
    let file = format!("{name}.sig");
    let mut bytes = Vec::new();
    // Reading only up to the size limit is safe, because a larger file would not be a valid signature anyway.
    let read = dir
        .open_read(&file)
        .and_then(|found| found.take(MAX_SIGNATURE_FILE_BYTES).read_to_end(&mut bytes));
    read.map_err(|e| match e.kind() {
        io::ErrorKind::NotFound => {
            format!(
                "is not signed: {file} not found next to the image; copy that file with the image, or \
                create it with `lithos crypt sign -i PRIVATE_KEY IMAGE`"
            )
        }
        _ => format!("has an unreadable signature file {file}: {e}"),
    })?;
    ImageSignature::parse(&bytes).map_err(|e| format!("{file} {e}"))
}

/// Reads the public key from a `.pub` file. Error messages do not include the path.
pub fn read_public_key(path: &Path) -> Result<Ed25519PublicKey, String> {
    let text = read_limited(path).map_err(|e| e.to_string())?;
    openssh::parse_public_key(&String::from_utf8_lossy(&text)).map_err(|e| e.to_string())
}

/// Verifies that `image`, which was opened as `name` in `dir`, is signed with one of `keys`.
///
/// An error is a single line that does not include the image's path.
pub fn verify(
    runtime: &Path,
    keys: &[PathBuf],
    dir: &ConfinedRootDir,
    name: &str,
    image: &ImageDirOrFile,
    verification: ImageVerificationMode,
) -> Result<(), String> {
    let signature = read_signature(dir, name)?;
    let signed = signed_by_one_of(keys, &signature)?;
    let actual_digest = match verification {
        ImageVerificationMode::SignatureOnly => digest_cache::cached_digest(runtime, image),
        ImageVerificationMode::Full => Some(
            digest_cache::digest(runtime, image)
                .map_err(|e| format!("cannot be read to verify its signature: {e}"))?,
        ),
    };
    match actual_digest {
        Some(digest) if digest != signed => Err(DIGEST_MISMATCH.into()),
        _ => Ok(()),
    }
}

/// Error message for an image whose digest differs from the signed digest.
pub const DIGEST_MISMATCH: &str = "does not match its signature; copy the image again, preserving owners, modes and attributes (rsync -aX \
     --numeric-ids --delete)";

/// Returns the signed digest if `signature` is valid for any of the public key files in `keys`. An unreadable
/// key file is an error only if no other key matches.
fn signed_by_one_of(keys: &[PathBuf], signature: &ImageSignature) -> Result<String, String> {
    let mut unusable = String::new();
    for path in keys {
        match read_public_key(path) {
            Ok(key) => {
                if let Some(digest) = signature.verified_digest(&key) {
                    return Ok(digest.to_string());
                }
            }
            Err(e) => unusable.push_str(&format!("; {}: {e}", path.display())),
        }
    }
    Err(format!(
        "is not signed with any of the sandbox's image-keys{unusable}; add the signer's public key file to \
         `image-keys` in the sandbox file, or sign the image with a listed key"
    ))
}
