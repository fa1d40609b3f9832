//! Computes the disk space that a new image needs beside the existing ones, and checks it against the reserve.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;

use common::cli::units::size;
use common::image::layout::{ImageBlockLayout, ImageFileKind, ImageLayoutFileNode};
use sys::fs::space;
use verwalter_model::distribution::accept::DiskSpaceReserve;
use verwalter_model::distribution::manifest::{CONFIGURATION, application_of};

use super::duplicates::find_duplicates;
use super::{PARTIAL_IMAGE_PREFIX, ReusableImage};

/// No further index is loaded once the loaded ones have this many entries, which bounds the memory usage.
const SUFFICIENT_ENTRIES: usize = 300_000;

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
    // Comparing large images blocks the event loop, and usually the whole image fits.
    check_free_space(images, name, layout.size(), reserve)
        .or_else(|_| check_free_space(images, name, unshared_bytes(layout, reusable_images), reserve))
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
        let entries: usize = reusable_images
            .iter()
            .map(|image| image.layout.entries.len())
            .sum();
        if entries >= SUFFICIENT_ENTRIES || unshared_bytes(layout, &reusable_images) <= layout.size() / 100 {
            break;
        }
    }
    reusable_images
}

/// Returns the total size of the files that cannot be hard-linked from `reusable_images` or from each other.
fn unshared_bytes(layout: &ImageBlockLayout, reusable_images: &[ReusableImage]) -> u64 {
    let all = reusable_images.iter().flat_map(|other| &other.layout.entries);
    let shared: HashSet<u64> = all.filter_map(dedup_key).collect();
    let unshared_size = |entry: &ImageLayoutFileNode| match entry.kind {
        ImageFileKind::File { size, .. } if shared.is_empty() || !shared.contains(&dedup_key(entry)?) => {
            Some(size)
        }
        _ => None,
    };
    let duplicates = find_duplicates(layout);
    let entries = layout.entries.iter().enumerate();
    entries
        .filter(|(number, _)| !duplicates.contains_key(number))
        .filter_map(|(_, entry)| unshared_size(entry))
        .fold(0, u64::saturating_add)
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
    // A configuration may remove the application that has filled the disk, so it also gets root's reserved blocks.
    let is_configuration = application_of(name) == Some(CONFIGURATION);
    let usable = if is_configuration {
        disk.free
    } else {
        disk.available
    }
    .saturating_sub(reserved);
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

/// Returns a hash of a regular file's size, content and attributes. Files that are equal in all three can be hard-linked.
pub fn dedup_key(entry: &ImageLayoutFileNode) -> Option<u64> {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    match entry.kind {
        ImageFileKind::File { size, content, .. } => {
            Some(hasher.hash_one((size, content, &entry.attributes)))
        }
        _ => None,
    }
}
