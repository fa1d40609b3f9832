//! Computes the disk space that a new image needs beside the existing ones, and checks it against the reserve.

use std::collections::HashSet;
use std::path::Path;

use common::cli::units::size;
use common::image::description::ImageFileExtraAttributes;
use common::image::layout::{ImageBlockLayout, ImageFileKind, ImageLayoutFileNode};
use sys::fs::space;
use verwalter_model::distribution::accept::DiskSpaceReserve;

use super::{ReusableImage, PARTIAL_IMAGE_PREFIX};

/// Checks that the disk of the directory `images` has enough free space for a new image. Files that can be
/// hard-linked from the existing `reusable_images` need no space.
///
/// The check is skipped if the download has already started.
pub fn check_space_for_image(
    images: &Path,
    name: &str,
    layout: &ImageBlockLayout,
    reusable_images: &[ReusableImage],
    reserve: DiskSpaceReserve,
) -> Result<(), String> {
    if images.join(format!("{PARTIAL_IMAGE_PREFIX}{name}")).exists() {
        return Ok(());
    }
    check_free_space(images, name, unshared_bytes(layout, reusable_images), reserve)
}

/// Takes `candidates` until they contain 99% of `layout`. Parsing a further index costs more than it can save,
/// because an index has about 1% of the size of its image.
pub fn sufficient_reusable_images(
    layout: &ImageBlockLayout,
    candidates: impl Iterator<Item = ReusableImage>,
) -> Vec<ReusableImage> {
    let mut reusable_images = Vec::new();
    for candidate in candidates {
        reusable_images.push(candidate);
        if unshared_bytes(layout, &reusable_images) <= layout.size() / 100 {
            break;
        }
    }
    reusable_images
}

/// Returns the total size of the files that cannot be hard-linked from `reusable_images`.
fn unshared_bytes(layout: &ImageBlockLayout, reusable_images: &[ReusableImage]) -> u64 {
    let all = reusable_images.iter().flat_map(|other| &other.layout.entries);
    let shared: HashSet<FileDedupKey> = all.filter_map(dedup_key).collect();
    let files = layout.entries.iter().filter_map(dedup_key);
    let new_files = files.filter(|file| !shared.contains(file));
    new_files.map(|(size, ..)| size).fold(0, u64::saturating_add)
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
