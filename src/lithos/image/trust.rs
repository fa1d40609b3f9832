//! Whose images may run: with `image-keys` in the sandbox only those that the owner of one of these keys has
//! signed.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::{known, Content};
use crate::config::document::read_limited;
use crate::image::signature::{Signature, LONGEST};
use crate::secrets::{openssh, PublicKey};
use crate::sys::path::Root;

/// How much of a signed image is looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Look {
    /// That there is a signature by one of the keys. The content only as far as it is known: the caller has
    /// no time to read it.
    Signature,
    /// That every byte is what was signed, too.
    Everything,
}

/// The signature of the image `name` of the directory. Errors: one line that names the file.
pub fn signature(dir: &Root, name: &str) -> Result<Signature, String> {
    let file = format!("{name}.sig");
    let mut bytes = Vec::new();
    // What is longer is none, cut off or not.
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

/// The key of a `.pub` file. Errors: without the path.
pub fn key(path: &Path) -> Result<PublicKey, String> {
    let text = read_limited(path).map_err(|e| e.to_string())?;
    openssh::public(&String::from_utf8_lossy(&text)).map_err(|e| e.to_string())
}

/// Requires that one of `keys` has signed the image `name` of the directory, which is open as `image`.
///
/// Errors: one line without the path of the image.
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

/// What to say about an image that has another digest than its signature.
pub const ANOTHER: &str =
    "does not match its signature; copy the image again, preserving owners, modes and attributes (rsync -aX \
     --numeric-ids --delete)";

/// One key is enough: another one that cannot be read stops nothing.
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
