//! Finds the base image on top of which a directory image is mounted.
//!
//! An image names its base in the symlink `/.lithos-base`. The two directories form a read-only overlay, which
//! needs overlayfs, and root even for `lithos check`. Neither image may be a symlink. With `image-keys`, both must
//! be signed. The link is ignored in a base image.

use std::io;
use std::path::{Path, PathBuf};

use common::image::BASE_IMAGE_LINK;
use common::lithos_config::sandbox::SandboxConfig;
use sys::path::ConfinedRootDir;

/// Returns the name of the base image of `image`, whose own name is `name`. Both names are relative to `image-dir`.
pub fn base_image_name(image: &ConfinedRootDir, name: &Path) -> Result<Option<PathBuf>, String> {
    let target = match image.read_link(BASE_IMAGE_LINK) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput) => {
            return Ok(None);
        }
        target => target.map_err(|e| format!("cannot read {BASE_IMAGE_LINK}: {e}"))?,
    };
    let is_sibling = target.file_name() == Some(target.as_os_str()) && target.file_name() != name.file_name();
    if !is_sibling {
        return Err(invalid_link(&target));
    }
    Ok(Some(name.with_file_name(target)))
}

/// Applications can share an image directory, so the image `APP.ID` can refer only to another image `APP.*`. A copy can
/// also refer to the images of its parent.
pub fn check_owner(sandbox: &SandboxConfig, name: &Path, base: &Path) -> Result<(), String> {
    let parent = sandbox
        .application
        .as_ref()
        .and_then(|application| application.copy_of.as_deref());
    match base.file_stem() == name.file_stem() || base.file_stem() == parent.map(AsRef::as_ref) {
        true => Ok(()),
        false => Err(invalid_link(base.file_name().unwrap_or_default().as_ref())),
    }
}

fn invalid_link(target: &Path) -> String {
    format!(
        "cannot use {target:?} as the base image; {BASE_IMAGE_LINK} must name another image in the same directory, \
         whose name differs only after the last dot"
    )
}
