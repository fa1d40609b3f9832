//! Removes cached build layers that no image needs, that have been idle too long or that exceed a size limit.
//!
//! Nothing is removed while a build is running, because its overlay may include any layer. Images are not
//! affected, because they share files with layers only through hard links or reflinks.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::current::linked;
use super::remove::Remover;
use super::select::Candidate;
use super::{failed, list, Failure};
use crate::cli::units::size;
use crate::sys::fs::lock;
use crate::vagga::layers::{chosen, inventory, Rule, MARKER};
use crate::vagga::storage::Storage;

/// Time for which unused layers are kept, so that they are still cached when the user returns to another
/// branch.
const KEPT: Duration = Duration::from_secs(7 * 86400);

/// Removes the layers that `rule` selects. The images in `excluded_images` are treated as already removed.
pub fn remove(
    storage: &Storage,
    rule: Rule,
    without: &BTreeSet<String>,
    remover: &Remover,
) -> Result<(), Failure> {
    let dir = storage.layers();
    locked(&dir, || {
        let all = inventory(storage, without).map_err(|e| failed(&dir, &e))?;
        let gone = chosen(&all, rule)
            .into_iter()
            .map(|key| candidate(&dir.join(key)));
        remover.remove(storage, gone.collect())
    })
}

/// Removes layers that no build has used for a week, unless they belong to an image that is current or was
/// used in that week. Called after a build.
///
/// Images are never removed. A failure is only logged as a warning. This function does not wait for other
/// builds.
pub fn remove_idle(storage: &Storage) {
    if let Err(e) = try_remove_idle(storage) {
        log::warn!(
            "cannot remove old layers: {e}; the build is not affected, and `vagga _clean --layers` \
             removes the layers that no image uses"
        );
    }
}

fn try_remove_idle(storage: &Storage) -> Result<(), Failure> {
    let dir = storage.layers();
    let at = |e| failed(&dir, &e);
    let now = SystemTime::now();
    let is_idle = |dir: &Path, file: &str| {
        let used = dir.join(file).symlink_metadata().and_then(|m| m.modified());
        used.is_ok_and(|at| now.duration_since(at).is_ok_and(|idle| idle >= KEPT))
    };
    // Fast path: most builds have no idle layers, and finding that out costs one `stat` per layer.
    if !list(&dir)?.iter().any(|entry| is_idle(&entry.path, MARKER)) {
        return Ok(());
    }
    let Some(_alone) = lock(&dir.join(".lock"), true, false).map_err(at)? else {
        return Ok(());
    };
    let linked = linked(storage).map_err(at)?;
    let unused = list(&storage.roots())?.into_iter().filter_map(|image| {
        let name = image.path.file_name()?.to_os_string();
        let counts = linked.contains(&name) || !is_idle(&image.path, "last_use");
        (!counts).then(|| name.to_string_lossy().into_owned())
    });
    let all = inventory(storage, &unused.collect()).map_err(at)?;
    let rule = Rule {
        at_least: Some(KEPT),
        ..Rule::default()
    };
    let gone = chosen(&all, rule);
    if gone.is_empty() {
        return Ok(());
    }
    let bytes = all.iter().filter(|kept| gone.contains(&kept.key.as_str()));
    let bytes = bytes.fold(0u64, |sum, kept| sum.saturating_add(kept.bytes));
    let remover = Remover {
        dry_run: false,
        quiet: true,
    };
    remover.remove(
        storage,
        gone.iter().map(|key| candidate(&dir.join(key))).collect(),
    )?;
    crate::tell!(
        "Removed {} cached layers ({}) that were unused for a week.",
        gone.len(),
        size(bytes)
    );
    Ok(())
}

/// Removes the temporary layer directories left by killed builds.
pub fn remove_temporary(storage: &Storage, remover: &Remover) -> Result<(), Failure> {
    let dir = storage.layers();
    locked(&dir, || {
        let left = list(&dir)?.into_iter().filter(|entry| {
            let name = entry.path.file_name().unwrap_or_default().to_string_lossy();
            entry.is_dir && name.starts_with(".tmp.")
        });
        remover.remove(storage, left.map(|entry| candidate(&entry.path)).collect())
    })
}

fn candidate(path: &Path) -> Candidate {
    Candidate {
        path: path.to_path_buf(),
        locks: Vec::new(),
        has_users: false,
    }
}

/// Calls `clean` while holding the exclusive layer lock, or skips it if a build is running.
fn locked(dir: &Path, clean: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
    if list(dir)?.is_empty() {
        return Ok(());
    }
    let path = dir.join(".lock");
    match lock(&path, true, false).map_err(|e| failed(&path, &e))? {
        Some(_alone) => clean(),
        None => {
            log::error!(
                "{dir:?} is in use by a build; no layers were removed, so run the command again when the \
                 build has finished"
            );
            Ok(())
        }
    }
}
