//! Orders a container's volumes, so that no volume hides another one.

use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;

/// Symlinks are resolved only in this many leading components, to limit the work that an image can cause.
const MAX_RESOLVED_COMPONENTS: usize = 16;

/// Sorts mount points so that parents come first. The symlinks in `image` count: `/var/run` is usually the
/// parent of `/run/app`.
pub fn parents_first(image: &ConfinedRootDir, mut points: Vec<PathBuf>) -> Vec<PathBuf> {
    points.sort_by_cached_key(|point| (depth(image, point), point.as_os_str().len()));
    points
}

/// Returns the greatest depth that resolving `point` reaches. The final depth would not be enough, because a
/// volume on an ancestor of `point` can hide a symlink that leads upwards.
fn depth(image: &ConfinedRootDir, point: &Path) -> usize {
    let (mut current, mut deepest) = (PathBuf::new(), 0);
    for component in point.components().take(MAX_RESOLVED_COMPONENTS) {
        current.push(component);
        if component.as_os_str() != "/" && image.read_link(&current).is_ok() {
            current = image.resolve_symlinks(&current).unwrap_or(current);
        }
        deepest = deepest.max(current.components().count());
    }
    deepest
}
