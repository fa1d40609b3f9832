//! Reads and writes `layers.json`, the list of an image's layers, which is stored next to the image's root
//! directory.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use serde_derive::{Deserialize, Serialize};

use super::BuildLayerId;

/// Name of the file that lists an image's layers.
const LAYERS_FILE: &str = "layers.json";

/// The layers that an image was built from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageLayerList {
    /// The layers that contain the image's files, lowest first.
    pub stack: Vec<BuildLayerId>,
    /// The layer cache keys of all build steps, including steps that changed no files.
    pub records: Vec<String>,
}

impl ImageLayerList {
    /// Returns the cache keys of all layers that the image refers to.
    pub fn keys(self) -> impl Iterator<Item = String> {
        self.stack.into_iter().map(|id| id.key).chain(self.records)
    }
}

/// Writes `layers.json` into the image directory `dir`.
pub fn write(dir: &Path, stack: &[BuildLayerId], records: &[String]) -> io::Result<()> {
    let layers = ImageLayerList {
        stack: stack.to_vec(),
        records: records.to_vec(),
    };
    let text = serde_json::to_vec(&layers).map_err(io::Error::other)?;
    fs::write(dir.join(LAYERS_FILE), text)
}

/// Reads `layers.json` from the image directory `dir`. Returns `None` if the file is missing or invalid.
pub fn read(dir: &Path) -> Option<ImageLayerList> {
    serde_json::from_slice(&fs::read(dir.join(LAYERS_FILE)).ok()?).ok()
}

/// Returns the layers that contain an image's files, or `None` if there are none.
pub fn stack(dir: &Path) -> Option<Vec<BuildLayerId>> {
    read(dir).map(|layers| layers.stack).filter(|all| !all.is_empty())
}

/// Returns a string that distinguishes different builds of the same image version. It is derived from the
/// image's layer list, or from the build time if the image has no layer list.
pub fn build_identity(dir: &Path) -> String {
    if let Ok(text) = fs::read_to_string(dir.join(LAYERS_FILE)) {
        return text;
    }
    let log = fs::metadata(dir.join("timings.log"));
    let stamp = log.map(|log| format!("{} {} {}", log.ino(), log.mtime(), log.mtime_nsec()));
    format!(
        "{} {}",
        dir.file_name().unwrap_or_default().display(),
        stamp.unwrap_or_default()
    )
}
