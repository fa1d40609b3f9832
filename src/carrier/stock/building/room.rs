//! Checks that an image fits on a disk without using the reserved free space.

use std::collections::HashSet;
use std::path::Path;

use super::{Other, UNFINISHED};
use crate::carrier::accept::Reserve;
use crate::cli::units::size;
use crate::image::description::Attributes;
use crate::image::layout::{Entry, Layout, What};
use crate::sys::fs::space;

/// Checks that there is space in `images` for the files that cannot be hard-linked from `base_images`.
///
/// The check is skipped if the download has already started.
pub fn room_for(
    images: &Path,
    name: &str,
    layout: &Layout,
    others: &[Other],
    free: Reserve,
) -> Result<(), String> {
    if images.join(format!("{UNFINISHED}{name}")).exists() {
        return Ok(());
    }
    let all = others.iter().flat_map(|other| &other.layout.entries);
    let shared: HashSet<Likeness> = all.filter_map(likeness).collect();
    let own = layout
        .entries
        .iter()
        .filter_map(likeness)
        .filter(|file| !shared.contains(file));
    room(
        images,
        name,
        own.map(|(size, ..)| size).fold(0, u64::saturating_add),
        free,
    )
}

/// Checks that `needed` bytes fit into `images` without using the reserve.
pub fn room(images: &Path, name: &str, needed: u64, free: Reserve) -> Result<(), String> {
    let there = images.ancestors().find(|dir| dir.exists()).unwrap_or(images);
    let disk = space(there).map_err(|e| format!("{}: {e}", there.display()))?;
    let kept = free.of(disk.size);
    let usable = disk.available.saturating_sub(kept);
    match needed <= usable {
        true => Ok(()),
        false => Err(format!(
            "not enough disk space for {name}: it needs {}, but only {} is free above the reserve of {}; \
             free some space or lower `free` in accept.yaml",
            size(needed),
            size(usable),
            size(kept)
        )),
    }
}

/// The size, content digest and attributes of a file. Files that are equal in all three can be hard-linked.
pub type Likeness = (u64, [u8; 32], Attributes);

/// Returns the deduplication key of `entry`, or `None` if it is not a regular file.
pub fn likeness(entry: &Entry) -> Option<Likeness> {
    match entry.what {
        What::File { size, content, .. } => Some((size, content, entry.attributes.clone())),
        _ => None,
    }
}
