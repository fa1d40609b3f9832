//! Reads and writes `layers.json`, the list of an image's layers, which is stored next to the image's root
//! directory.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde_derive::{Deserialize, Serialize};

use super::Id;

/// Name of the file that lists an image's layers.
const LAYERS: &str = "layers.json";

/// The layers that an image was built from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layers {
    /// The layers that contain the image's files, lowest first.
    pub stack: Vec<Id>,
    /// The keys of all build steps, including steps that changed no files.
    pub records: Vec<String>,
}

impl Layers {
    /// Returns the keys of all layers that the image refers to.
    pub fn keys(self) -> impl Iterator<Item = String> {
        self.stack.into_iter().map(|id| id.key).chain(self.records)
    }
}

/// Writes `layers.json` into the image directory `dir`.
pub fn write(dir: &Path, stack: &[Id], records: &[String]) -> io::Result<()> {
    let layers = Layers {
        stack: stack.to_vec(),
        records: records.to_vec(),
    };
    let text = serde_json::to_vec(&layers).map_err(io::Error::other)?;
    fs::write(dir.join(LAYERS), text)
}

/// Reads `layers.json` from the image directory `dir`. Returns `None` if the file is missing or invalid.
pub fn read(dir: &Path) -> Option<Layers> {
    serde_json::from_slice(&fs::read(dir.join(LAYERS)).ok()?).ok()
}

/// Returns the layers that contain an image's files, or `None` if there are none.
pub fn stack(dir: &Path) -> Option<Vec<Id>> {
    read(dir).map(|layers| layers.stack).filter(|all| !all.is_empty())
}

/// Returns a string that distinguishes builds of the same image version. It is based on the layer list, or on
/// the build time if there is no list.
pub fn build(dir: &Path) -> String {
    if let Ok(text) = fs::read_to_string(dir.join(LAYERS)) {
        return text;
    }
    let log = fs::metadata(dir.join("timings.log")).map(|m| (m.ino(), m.mtime(), m.mtime_nsec()));
    format!("{:?} {:?}", dir.file_name(), log.ok())
}
