//! Checks that an image fits on a disk without using the reserved free space.

use std::collections::HashSet;
use std::path::Path;

use super::{ReusableImage, PARTIAL_IMAGE_PREFIX};
use crate::cli::units::size;
use crate::image::description::ImageFileExtraAttributes;
use crate::image::layout::{ImageBlockLayout, ImageFileKind, ImageLayoutFileNode};
use crate::sys::fs::space;
use crate::verwalter::distribution::accept::DiskSpaceReserve;

/// Checks that the disk of the directory `images` has enough free space for a new image. Files that can be
/// hard-linked from the existing `base_images` need no space.
///
/// The check is skipped if the download has already started.
pub fn check_space_for_image(
    images: &Path,
    name: &str,
    layout: &ImageBlockLayout,
    base_images: &[ReusableImage],
    reserve: DiskSpaceReserve,
) -> Result<(), String> {
    if images.join(format!("{PARTIAL_IMAGE_PREFIX}{name}")).exists() {
        return Ok(());
    }
    let all = base_images.iter().flat_map(|other| &other.layout.entries);
    let shared: HashSet<FileDedupKey> = all.filter_map(dedup_key).collect();
    let new_files = layout
        .entries
        .iter()
        .filter_map(dedup_key)
        .filter(|file| !shared.contains(file));
    check_free_space(
        images,
        name,
        new_files.map(|(size, ..)| size).fold(0, u64::saturating_add),
        reserve,
    )
}

/// Checks that `needed` bytes can be written to the directory `images` while the disk keeps the free space
/// that `reserve` requires.
pub fn check_free_space(
    images: &Path,
    name: &str,
    needed: u64,
    reserve: DiskSpaceReserve,
) -> Result<(), String> {
    let existing_dir = images.ancestors().find(|dir| dir.exists()).unwrap_or(images);
    let disk = space(existing_dir)
        .map_err(|e| format!("cannot get the free space of {}: {e}", existing_dir.display()))?;
    let reserved = reserve.bytes_for(disk.size);
    let usable = disk.available.saturating_sub(reserved);
    if needed <= usable {
        Ok(())
    } else {
        Err(format!(
            "not enough disk space for {name}: it needs {}, but only {} is free above the reserve of {}; \
             free some space, or lower the reserve (`free` in /etc/verwalter/accept.yaml)",
            size(needed),
            size(usable),
            size(reserved)
        ))
    }
}

/// The size, content digest and attributes of a file. Files that are equal in all three can be hard-linked.
pub type FileDedupKey = (u64, [u8; 32], ImageFileExtraAttributes);

/// Returns the deduplication key of `entry`, or `None` if it is not a regular file.
pub fn dedup_key(entry: &ImageLayoutFileNode) -> Option<FileDedupKey> {
    match entry.kind {
        ImageFileKind::File { size, content, .. } => Some((size, content, entry.attributes.clone())),
        _ => None,
    }
}
