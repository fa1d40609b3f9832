//! The file `pulls.json` of an image, which lists the registry images that went into its build.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use sys::fs::read_small;

use crate::config::project::ImagePulls;

const PULLS_FILE: &str = "pulls.json";

/// Returns no pulls for an image without that file, such as one from `image-cache-url`.
pub fn read(dir: &Path) -> ImagePulls {
    let text = read_small(dir.join(PULLS_FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Records the pulls of a build and of the images that it has read. A reference that stood for two digests is
/// left out.
pub fn write(dir: &Path, parts: impl Iterator<Item = ImagePulls>) -> io::Result<()> {
    let (mut all, mut ambiguous) = (ImagePulls::new(), BTreeSet::new());
    for (reference, pull) in parts.flatten() {
        let first = all.entry(reference.clone()).or_insert_with(|| pull.clone());
        if first.image.digest != pull.image.digest {
            ambiguous.insert(reference);
        }
    }
    all.retain(|reference, _| !ambiguous.contains(reference));
    if all.is_empty() {
        return Ok(());
    }
    std::fs::write(dir.join(PULLS_FILE), serde_json::to_vec(&all)?)
}
