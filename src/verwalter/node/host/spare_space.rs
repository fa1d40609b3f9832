//! A file that holds back some disk space, so that an application can be stopped or removed on a full disk.
//!
//! The space is released in steps, and only just before it is needed. The program that has filled the disk would
//! otherwise take it too.

use std::fs::{self, OpenOptions};
use std::path::Path;

use nix::fcntl::{FallocateFlags, fallocate};
use sys::fs::space;

const FILE_NAME: &str = "spare-space";
const FILE_BYTES: u64 = 16 << 20;
/// Enough for a release or a configuration, and for the schedule and the files that follow from it.
const STEP_BYTES: u64 = 4 << 20;

/// Allocates the file in the daemon's `storage` directory, unless the disk is nearly full.
pub fn allocate(storage: &Path) {
    let path = storage.join(FILE_NAME);
    let is_complete = fs::metadata(&path).is_ok_and(|file| file.len() == FILE_BYTES);
    if is_complete || !space(storage).is_ok_and(|disk| disk.available > 4 * FILE_BYTES) {
        return;
    }
    // Some file systems cannot allocate space in advance. The node works without the file.
    if let Ok(file) = OpenOptions::new().append(true).create(true).open(path) {
        let _ = fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES as libc::off_t);
    }
}

/// Ignores errors, because the write that follows reports a full disk.
pub fn release_if_disk_is_full(storage: &Path) {
    if space(storage).is_ok_and(|disk| disk.available < STEP_BYTES / 2) {
        let file = OpenOptions::new().write(true).open(storage.join(FILE_NAME));
        let _ = file.and_then(|file| file.set_len(file.metadata()?.len().saturating_sub(STEP_BYTES)));
    }
}
