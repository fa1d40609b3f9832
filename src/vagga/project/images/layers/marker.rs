//! The metadata file `layer.json`, which records a cached layer's identity, its parent layers and the build
//! state after its build step.

use std::collections::BTreeMap;
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::path::Path;

use serde_derive::{Deserialize, Serialize};

use super::content::BuildLayerFingerprint;

/// Identifies one specific build of a layer. The cache key alone is not enough, because two builds with the
/// same key can differ, and upper layers depend on the exact files that they were built on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BuildLayerId {
    /// The layer's cache key.
    pub key: String,
    /// The `build_id` from the layer's `layer.json` file.
    #[serde(rename = "made")]
    pub build_id: String,
}

/// The contents of a layer's `layer.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BuildLayerMetadata {
    /// The layer's cache key. It must equal the name of the layer's directory, so a layer whose directory was
    /// renamed or copied is rejected.
    pub key: String,
    /// 16 random hex digits that distinguish the results of two runs of the same build step.
    #[serde(rename = "made")]
    pub build_id: String,
    /// The container that the layer was built for.
    pub container: String,
    /// An abbreviated description of the build step.
    pub step: String,
    /// The layers that this layer was built on, lowest first.
    pub below: Vec<BuildLayerId>,
    /// The fingerprint of the layer's files. `None` if the build step did not change the root file system.
    pub content: Option<BuildLayerFingerprint>,
    /// The build state that later steps need (see `build::snapshot`). `None` if a build cannot resume from
    /// this layer.
    pub state: Option<serde_json::Value>,
    /// The digests of the large files that a Dockerfile has copied from the project, by absolute path.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub large_files: BTreeMap<String, String>,
}

impl BuildLayerMetadata {
    /// Generates a random value for the `build_id` field.
    pub fn new_build_id() -> String {
        // `RandomState` is seeded randomly, so it can serve as a source of random numbers.
        format!("{:016x}", RandomState::new().build_hasher().finish())
    }

    pub fn id(&self) -> BuildLayerId {
        BuildLayerId {
            key: self.key.clone(),
            build_id: self.build_id.clone(),
        }
    }

    pub fn large_file_digest(&self, path: &Path) -> Option<&str> {
        self.large_files.get(path.to_str()?).map(String::as_str)
    }

    /// Returns the layers below this one, lowest first, followed by this layer if it has files.
    pub fn stack(&self) -> Vec<BuildLayerId> {
        let this_layer = self.content.as_ref().map(|_| self.id());
        self.below.iter().cloned().chain(this_layer).collect()
    }
}
