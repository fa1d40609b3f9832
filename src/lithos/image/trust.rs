//! Verifies image signatures. If a sandbox sets `image-keys`, only images signed with one of those keys may
//! run.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::{known, Content};
use crate::config::document::read_limited;
use crate::image::signature::{Signature, LONGEST};
use crate::secrets::{openssh, PublicKey};
use crate::sys::path::Root;

/// The depth to which a signed image is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Look {
    /// Verifies the signature, but compares the contents only if their digest is cached. For callers that
    /// cannot wait for the image to be hashed.
    Signature,
    /// Verifies the signature and that the image's contents match the signed digest.
    Everything,
}

/// Reads the signature of the image `name` in `dir`. An error is a single line that names the signature file.
pub fn signature(dir: &Root, name: &str) -> Result<Signature, String> {
    let file = format!("{name}.sig");
    let mut bytes = Vec::new();
    // A longer file is not a valid signature, whether or not it is truncated here.
    let read = dir
        .open_read(&file)
        .and_then(|found| found.take(LONGEST).read_to_end(&mut bytes));
    read.map_err(|e| match e.kind() {
        io::ErrorKind::NotFound => {
            format!("is not signed: {file} not found next to the image; create it with lithos crypt sign")
        }
        _ => format!("{file}: {e}"),
    })?;
    Signature::parse(&bytes).map_err(|e| format!("{file} {e}"))
}

/// Reads the public key from a `.pub` file. Error messages do not include the path.
pub fn key(path: &Path) -> Result<PublicKey, String> {
    let text = read_limited(path).map_err(|e| e.to_string())?;
    openssh::public(&String::from_utf8_lossy(&text)).map_err(|e| e.to_string())
}

/// Verifies that `image`, which was opened as `name` in `dir`, is signed with one of `keys`.
///
/// An error is a single line that does not include the image's path.
pub fn require(
    runtime: &Path,
    keys: &[PathBuf],
    dir: &Root,
    name: &str,
    image: &Content,
    look: Look,
) -> Result<(), String> {
    let signature = signature(dir, name)?;
    let signed = signed_by_one_of(keys, &signature)?;
    let found = match look {
        Look::Signature => known::remembered(runtime, image),
        Look::Everything => Some(known::digest(runtime, image).map_err(|e| e.to_string())?),
    };
    match found {
        Some(digest) if digest != signed => Err(ANOTHER.into()),
        _ => Ok(()),
    }
}

/// Error message for an image whose digest differs from the signed digest.
pub const ANOTHER: &str =
    "does not match its signature; copy the image again, preserving owners, modes and attributes (rsync -aX \
     --numeric-ids --delete)";

/// Returns the signed digest if any of `keys` made `signature`. Unreadable key files matter only if no key
/// matches.
fn signed_by_one_of(keys: &[PathBuf], signature: &Signature) -> Result<String, String> {
    let mut unusable = String::new();
    for path in keys {
        match key(path) {
            Ok(key) => {
                if let Some(digest) = signature.digest_by(&key) {
                    return Ok(digest.to_string());
                }
            }
            Err(e) => unusable.push_str(&format!("; {}: {e}", path.display())),
        }
    }
    Err(format!(
        "is not signed with any of the sandbox's image-keys{unusable}; sign it with lithos crypt sign and a \
         matching private key, or add the signer's public key to image-keys"
    ))
}
