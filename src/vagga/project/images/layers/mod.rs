//! The build cache. The changes of each build step are stored as a layer in `.layers` in the project's
//! storage directory, so that a build can resume after the last unchanged step.
//!
//! ```text
//! .layers/.lock            held shared by builds, and exclusively while layers are removed
//! .layers/.tmp.N/          a build that is running (lock file inside) or was killed
//! .layers/KEY/layer.json   the marker: the layer's identity and its parents; its mtime is the last use
//! .layers/KEY/diff/        the step's changes in overlayfs format; missing if the step changed nothing
//! .layers/KEY/unshared/    an optional copy of `diff` without links to images
//! .layers/KEY/retained     a compacted image may need the layer, so it gets a new key when it is replaced
//! ```
//!
//! A layer and its marker file `layer.json` are created by a single rename and never modified afterwards.
//! Images may hold hard links to a layer's files, so a layer is verified against the fingerprint in
//! `layer.json` before it is used. A layer that differs (edited through an image, truncated by a power
//! failure, or owned by another user) is treated as missing. `build::spare` skips recently verified layers.

mod apply;
mod content;
pub mod encrypted;
pub mod image_layers;
mod import;
mod inventory;
mod key;
mod listing;
mod marker;
mod merged;
mod store;
mod unshared;
mod update;

pub use apply::{apply, copy_method, flatten};
pub use content::BuildLayerFingerprint;
pub use import::LayerImporter;
pub use inventory::{LayerCachePrunePolicy, PulledLayer, find_pulled_layer, inventory, select_for_pruning};
pub use key::{BuildLayerCacheKey, CommonLayerKeyFields, LayerCacheKeyChain, merged_key, tools_key};
pub use listing::listing;
pub use marker::{BuildLayerId, BuildLayerMetadata};
pub use merged::{merged_entries, merged_subdir, visible_entry};
pub use store::{BuildLayerCache, BuildLayerStagingDir, DIFF_DIR, MARKER_FILE, has_layers, retain_layers};
pub use unshared::UNSHARED_DIR;
pub use update::update;
