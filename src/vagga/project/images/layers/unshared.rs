//! Copies of layers whose files have the link counts of a clean build.
//!
//! Without reflinks, images consist of hard links to the files of layers. Programs such as gzip refuse a file with
//! several links. A build that runs programs on such a layer therefore mounts a copy, which no image links to.
//! The copy is made on first use or by the container's first build, and is removed with its layer.

use std::collections::HashMap;
use std::io::{self, Write};

use sys::fs::{FileCopyMethod, FileKind, for_each_entry, lock};
use sys::path::ConfinedRootDir;
use sys::proc::boot_id;

use super::apply::copy_layer;
use super::{BuildLayerFingerprint, DIFF_DIR};

/// Name of the copy in the directory of a layer.
pub const UNSHARED_DIR: &str = "unshared";
/// Holds the ID of the boot in which the copy was last complete. The copy is not synced to disk.
const VERIFIED_FILE: &str = "unshared.boot";

/// Opens the copy in the directory of a layer. Returns `None` if the layer's own files can be used.
pub(super) fn open(
    layer: &ConfinedRootDir,
    content: &BuildLayerFingerprint,
) -> io::Result<Option<ConfinedRootDir>> {
    let _lock = lock(&layer.path().join("unshared.lock"), true, true)?;
    let verified_in = layer.open_read(VERIFIED_FILE).and_then(io::read_to_string).ok();
    let existing = layer.subroot(UNSHARED_DIR).ok().filter(|_| verified_in.is_some());
    if existing.is_some() && verified_in.is_some_and(|id| id == boot_id()) {
        return Ok(existing);
    }
    let is_intact =
        |copy: &ConfinedRootDir| BuildLayerFingerprint::compute(copy).is_ok_and(|actual| actual == *content);
    let copy = match existing.filter(is_intact) {
        Some(copy) => copy,
        None if !has_outside_links(&layer.subroot(DIFF_DIR)?)? => return Ok(None),
        None => create(layer).inspect_err(|_| drop(layer.remove_all(UNSHARED_DIR)))?,
    };
    layer
        .create(VERIFIED_FILE, 0o644)?
        .write_all(boot_id().as_bytes())?;
    Ok(Some(copy))
}

pub(super) fn has_outside_links(diff: &ConfinedRootDir) -> io::Result<bool> {
    let mut unseen_links = HashMap::new();
    for_each_entry(diff, &mut |_, stat| {
        if stat.kind() == FileKind::File && stat.nlink > 1 {
            let count = unseen_links.entry(stat.ino).or_insert(stat.nlink);
            *count = count.saturating_sub(1);
        }
        Ok(())
    })?;
    Ok(unseen_links.values().any(|count| *count > 0))
}

fn create(layer: &ConfinedRootDir) -> io::Result<ConfinedRootDir> {
    layer.remove_all(VERIFIED_FILE)?;
    layer.remove_all(UNSHARED_DIR)?;
    copy_layer(
        &layer.subroot(DIFF_DIR)?,
        layer,
        UNSHARED_DIR,
        FileCopyMethod::Copy,
    )
}
