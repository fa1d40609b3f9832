//! Removes cached build layers that no image needs, that have been idle too long or that exceed a size limit.
//!
//! Nothing is removed while a build is running, because the build's overlayfs mount may include any layer.
//! Removing a layer does not affect images, because they share files with layers only through hard links or
//! reflinks. The exception is a compacted image, whose layers are never removed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, SystemTime};

use common::cli::units::size;
use sys::fs::lock;

use super::remove::StorageCleaner;
use super::select::PathRemovalCandidate;
use super::{VaggaError, io_failure, list_entries};
use crate::images::layers::{
    LayerCachePrunePolicy, MARKER_FILE, UNSHARED_DIR, inventory, select_for_pruning,
};
use crate::storage::{COMPACTED_PREFIX, ProjectStorage};

/// Time for which unused layers are kept, so that they are still cached when the user returns to another Git
/// branch.
const LAYER_RETENTION: Duration = Duration::from_secs(7 * 86400);

/// Number of results per build step that `auto-clean` keeps although no image uses them. They make the return
/// to another Git branch fast.
const MAX_UNUSED_LAYERS_PER_STEP: usize = 2;

const QUIET_CLEANER: StorageCleaner = StorageCleaner {
    dry_run: false,
    quiet: true,
};

/// Removes the layers that `rule` selects. The images in `excluded_images` are treated as already removed.
pub fn remove(
    storage: &ProjectStorage,
    rule: LayerCachePrunePolicy,
    excluded_images: &BTreeSet<String>,
    remover: &StorageCleaner,
) -> Result<(), VaggaError> {
    let dir = storage.layers();
    with_exclusive_lock(&dir, || {
        let all = inventory(storage, excluded_images).map_err(|e| io_failure(&dir, &e))?;
        let selected = select_for_pruning(&all, rule)
            .into_iter()
            .map(|key| candidate(&dir.join(key)));
        remover.remove(storage, selected.collect())
    })
}

/// Removes the cached layers that no build has used for a week. Keeps the layers of each container's current
/// image, of compacted images, and of any image that was used in the last week. Called after a build.
///
/// Images are never removed. A failure is only logged as a warning. This function does not wait for other
/// builds.
pub fn remove_idle(storage: &ProjectStorage) {
    warn_on_failure(try_remove_idle(storage));
}

/// Removes the layers of `container` that no image uses, except for the latest results of each step. Called
/// after a build with `auto-clean`. A failure is only logged, and other builds are not waited for.
pub fn remove_outdated(storage: &ProjectStorage, container: &str) {
    warn_on_failure(try_remove_outdated(storage, container));
}

fn try_remove_outdated(storage: &ProjectStorage, container: &str) -> Result<(), VaggaError> {
    let dir = storage.layers();
    let to_failure = |e| io_failure(&dir, &e);
    if list_entries(&dir)?.is_empty() {
        return Ok(());
    }
    let Some(_exclusive_lock) = lock(&dir.join(".lock"), true, false).map_err(to_failure)? else {
        return Ok(());
    };
    let mut unused_per_step = BTreeMap::new();
    let mut outdated = Vec::new();
    for layer in inventory(storage, &BTreeSet::new()).map_err(to_failure)? {
        if layer.container == container && layer.images.is_empty() {
            let count = unused_per_step.entry(layer.step).or_insert(0);
            *count += 1;
            if *count > MAX_UNUSED_LAYERS_PER_STEP {
                outdated.push(candidate(&dir.join(layer.key)));
            }
        }
    }
    QUIET_CLEANER.remove(storage, outdated)
}

fn warn_on_failure(result: Result<(), VaggaError>) {
    if let Err(e) = result {
        log::warn!(
            "cannot remove old layers from the build cache: {e}; the build is not affected. To free the \
             space, run `vagga clean --layers`"
        );
    }
}

fn try_remove_idle(storage: &ProjectStorage) -> Result<(), VaggaError> {
    let dir = storage.layers();
    let to_failure = |e| io_failure(&dir, &e);
    let now = SystemTime::now();
    let is_idle = |dir: &Path, file: &str| {
        let used = dir.join(file).symlink_metadata().and_then(|m| m.modified());
        used.is_ok_and(|used_at| {
            now.duration_since(used_at)
                .is_ok_and(|idle| idle >= LAYER_RETENTION)
        })
    };
    // Fast path: most builds have no idle layers, and finding that out costs one `stat` per layer.
    if !list_entries(&dir)?
        .iter()
        .any(|entry| is_idle(&entry.path, MARKER_FILE))
    {
        return Ok(());
    }
    let Some(_exclusive_lock) = lock(&dir.join(".lock"), true, false).map_err(to_failure)? else {
        return Ok(());
    };
    let linked = storage.linked_images()?;
    let unused = list_entries(&storage.roots())?.into_iter().filter_map(|image| {
        let name = image.path.file_name()?.to_os_string();
        let is_compacted = name.to_string_lossy().starts_with(COMPACTED_PREFIX);
        let is_active = is_compacted || linked.contains(&name) || !is_idle(&image.path, "last_use");
        (!is_active).then(|| name.to_string_lossy().into_owned())
    });
    let all = inventory(storage, &unused.collect()).map_err(to_failure)?;
    // Only builds need the unshared copy of a layer.
    let idle_copies = all
        .iter()
        .filter(|layer| layer.is_pinned() && layer.idle() >= LAYER_RETENTION)
        .map(|layer| candidate(&dir.join(&layer.key).join(UNSHARED_DIR)))
        .filter(|copy| copy.path.exists());
    QUIET_CLEANER.remove(storage, idle_copies.collect())?;
    let rule = LayerCachePrunePolicy {
        min_idle: Some(LAYER_RETENTION),
        ..LayerCachePrunePolicy::default()
    };
    let selected = select_for_pruning(&all, rule);
    if selected.is_empty() {
        return Ok(());
    }
    let bytes = all.iter().filter(|layer| selected.contains(&layer.key.as_str()));
    let bytes = bytes.fold(0u64, |sum, layer| sum.saturating_add(layer.bytes));
    QUIET_CLEANER.remove(
        storage,
        selected.iter().map(|key| candidate(&dir.join(key))).collect(),
    )?;
    common::report!(
        "Removed {} cached layers ({}) that were unused for a week.",
        selected.len(),
        size(bytes)
    );
    Ok(())
}

/// Removes the temporary layer directories left by killed builds.
pub fn remove_temporary(storage: &ProjectStorage, remover: &StorageCleaner) -> Result<(), VaggaError> {
    let dir = storage.layers();
    with_exclusive_lock(&dir, || {
        let leftovers = list_entries(&dir)?.into_iter().filter(|entry| {
            let name = entry.path.file_name().unwrap_or_default().to_string_lossy();
            entry.is_dir && name.starts_with(".tmp.")
        });
        remover.remove(storage, leftovers.map(|entry| candidate(&entry.path)).collect())
    })
}

fn candidate(path: &Path) -> PathRemovalCandidate {
    PathRemovalCandidate {
        path: path.to_path_buf(),
        locks: Vec::new(),
        has_usage_lock: false,
    }
}

/// Calls `clean` while holding the exclusive lock on the layer cache in `dir`. If a build is running, `clean`
/// is not called.
fn with_exclusive_lock(dir: &Path, clean: impl FnOnce() -> Result<(), VaggaError>) -> Result<(), VaggaError> {
    if list_entries(dir)?.is_empty() {
        return Ok(());
    }
    let path = dir.join(".lock");
    match lock(&path, true, false).map_err(|e| io_failure(&path, &e))? {
        Some(_guard) => clean(),
        None => {
            log::error!(
                "{dir:?} is in use by a build; no layers were removed, so run the command again when the \
                 build has finished"
            );
            Ok(())
        }
    }
}
