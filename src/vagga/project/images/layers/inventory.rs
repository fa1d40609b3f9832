//! Lists the cached layers with their size, last use and dependent images, and selects layers for pruning.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use serde_derive::Serialize;
use sys::path::ConfinedRootDir;

use super::image_layers;
use super::key::{BuildLayerCacheKey, replaced_key};
use super::marker::BuildLayerMetadata;
use super::store::{self, DIFF_DIR, MARKER_FILE};
use crate::config::project::ImagePull;
use crate::storage::{COMPACTED_PREFIX, ProjectStorage};

/// Summary of one cached layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CachedBuildLayerSummary {
    /// The layer's cache key.
    pub key: String,
    /// The container that the layer was built for. Empty if the layer is invalid, so that no container can
    /// use it.
    pub container: String,
    /// The build step that produced the layer.
    pub step: String,
    /// Size of the layer's own files, in bytes.
    pub bytes: u64,
    /// Number of files, directories, links and whiteouts in the layer itself.
    pub entries: u64,
    /// Seconds since a build last used the layer.
    pub idle: u64,
    /// Directory names of the images that contain the layer.
    pub images: Vec<String>,
}

impl CachedBuildLayerSummary {
    /// Returns whether the layer is part of a compacted image, which has no other copy of the files.
    pub fn is_pinned(&self) -> bool {
        self.images.iter().any(|name| name.starts_with(COMPACTED_PREFIX))
    }

    /// Returns the time since a build last used the layer.
    pub fn idle(&self) -> Duration {
        Duration::from_secs(self.idle)
    }
}

/// Lists all cached layers in `storage`, most recently used first. The images in `excluded_images` are not
/// counted as users of any layer.
pub fn inventory(
    storage: &ProjectStorage,
    excluded_images: &BTreeSet<String>,
) -> io::Result<Vec<CachedBuildLayerSummary>> {
    let root = match ConfinedRootDir::open(storage.layers()) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        root => root?,
    };
    let images = images_by_layer(&storage.roots(), excluded_images)?;
    let mut layers: Vec<CachedBuildLayerSummary> = store::keys(&root)?
        .iter()
        .map(|key| summarize_layer(&root, key, &images))
        .collect();
    layers.sort_by(|a, b| (a.idle, &a.key).cmp(&(b.idle, &b.key)));
    Ok(layers)
}

/// The unpacked files of a registry image.
pub struct PulledLayer {
    pub image_digest: String,
    pub dir: PathBuf,
}

/// Returns the most recently used layer into which a build has unpacked `reference`. The layer is neither locked nor verified.
pub fn find_pulled_layer(storage: &ProjectStorage, reference: &str) -> Option<PulledLayer> {
    let root = ConfinedRootDir::open(storage.layers()).ok()?;
    let mut keys = store::keys(&root).ok()?;
    keys.sort_by_cached_key(|key| idle_time(&root, key));
    keys.iter().find_map(|key| {
        let marker = store::load(&root, key.as_str())?;
        // The lowest layer is the empty root. Later layers inherit the record of the pull.
        let state = marker
            .state
            .filter(|_| marker.below.len() <= 1 && marker.content.is_some())?;
        let pull: ImagePull = serde_json::from_value(state["pulls"][reference].clone()).ok()?;
        Some(PulledLayer {
            image_digest: pull.image.digest,
            dir: storage.layers().join(key.as_str()).join(DIFF_DIR),
        })
    })
}

fn summarize_layer(
    root: &ConfinedRootDir,
    key: &BuildLayerCacheKey,
    images: &BTreeMap<String, Vec<String>>,
) -> CachedBuildLayerSummary {
    let marker: Option<BuildLayerMetadata> = store::load(root, key.as_str());
    let content = marker.as_ref().and_then(|m| m.content.as_ref());
    let copies = 1 + u64::from(root.exists(format!("{key}/{}", super::unshared::UNSHARED_DIR)));
    CachedBuildLayerSummary {
        key: key.to_string(),
        bytes: content.map_or(0, |c| c.bytes.saturating_mul(copies)),
        entries: content.map_or(0, |c| c.entries),
        idle: idle_time(root, key).as_secs(),
        images: images.get(key.as_str()).cloned().unwrap_or_default(),
        container: marker.as_ref().map(|m| m.container.clone()).unwrap_or_default(),
        step: marker.map_or_else(|| "invalid layer".to_string(), |m| m.step),
    }
}

/// Returns the time since the layer was last used, or `Duration::MAX` if its `layer.json` file cannot be
/// read.
fn idle_time(root: &ConfinedRootDir, key: &BuildLayerCacheKey) -> Duration {
    let Ok(stat) = root.lstat(Path::new(key.as_str()).join(MARKER_FILE)) else {
        return Duration::MAX;
    };
    let used = UNIX_EPOCH + Duration::from_secs(u64::try_from(stat.mtime.sec).unwrap_or(0));
    SystemTime::now().duration_since(used).unwrap_or_default()
}

/// Maps each layer key to the names of the images that contain the layer.
fn images_by_layer(
    roots: &Path,
    excluded_images: &BTreeSet<String>,
) -> io::Result<BTreeMap<String, Vec<String>>> {
    let mut by_layer: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let entries = match fs::read_dir(roots) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(by_layer),
        entries => entries?,
    };
    let mut names: Vec<String> = entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| !name.starts_with(".tmp") && !excluded_images.contains(name))
        .collect();
    names.sort_unstable();
    for name in names {
        let layers = image_layers::read(&roots.join(&name));
        let mut keys = BTreeSet::new();
        if let Some(layers) = layers {
            if name.starts_with(COMPACTED_PREFIX) {
                keys.extend(layers.stack.iter().map(|id| replaced_key(id).to_string()));
            }
            keys.extend(layers.keys());
        }
        for key in keys {
            by_layer.entry(key).or_default().push(name.clone());
        }
    }
    Ok(by_layer)
}

/// Criteria for selecting the layers to remove from the cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LayerCachePrunePolicy {
    /// Whether to also remove layers that are part of an image. The images themselves stay intact, so the
    /// layers of compacted images are always kept.
    pub include_in_use: bool,
    /// If set, only layers unused for at least this long are removed.
    pub min_idle: Option<Duration>,
    /// If set, only the least recently used layers are removed, until the remaining layers fit into this many
    /// bytes.
    pub max_size: Option<u64>,
}

/// Returns the keys of the layers that `policy` selects for removal. `layers` must be sorted with the most
/// recently used first.
pub fn select_for_pruning(layers: &[CachedBuildLayerSummary], policy: LayerCachePrunePolicy) -> Vec<&str> {
    let mut total = 0u64;
    layers
        .iter()
        .filter(|layer| {
            let is_eligible = policy.include_in_use && !layer.is_pinned() || layer.images.is_empty();
            let old = policy.min_idle.is_none_or(|age| layer.idle() >= age);
            let mut remove = is_eligible && old && policy.max_size.is_none();
            if let Some(max) = policy.max_size {
                remove = is_eligible && old && total.saturating_add(layer.bytes) > max;
            }
            if !remove {
                total = total.saturating_add(layer.bytes);
            }
            remove
        })
        .map(|layer| layer.key.as_str())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layer(key: &str, bytes: u64, idle: u64, images: &[&str]) -> CachedBuildLayerSummary {
        CachedBuildLayerSummary {
            key: key.into(),
            container: "c".into(),
            step: "!Sh".into(),
            bytes,
            entries: 1,
            idle,
            images: images.iter().map(|i| i.to_string()).collect(),
        }
    }

    #[test]
    fn prune_policy_selects_by_use_age_and_size() {
        let layers = [
            layer("new", 10, 1, &["c.1"]),
            layer("loose", 20, 2, &[]),
            layer("old", 30, 100, &["c.2"]),
            layer("older", 5, 200, &[]),
        ];
        let rule = LayerCachePrunePolicy::default();
        assert_eq!(select_for_pruning(&layers, rule), ["loose", "older"]);
        let aged = LayerCachePrunePolicy {
            min_idle: Some(Duration::from_secs(50)),
            ..rule
        };
        assert_eq!(select_for_pruning(&layers, aged), ["older"]);
        let needed = LayerCachePrunePolicy {
            include_in_use: true,
            ..aged
        };
        assert_eq!(select_for_pruning(&layers, needed), ["old", "older"]);
        let sized = |max_size| LayerCachePrunePolicy {
            include_in_use: true,
            min_idle: None,
            max_size: Some(max_size),
        };
        assert_eq!(select_for_pruning(&layers, sized(1000)), Vec::<&str>::new());
        assert_eq!(select_for_pruning(&layers, sized(40)), ["old"]);
        assert_eq!(
            select_for_pruning(&layers, sized(0)),
            ["new", "loose", "old", "older"]
        );
    }
}
