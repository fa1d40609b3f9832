//! Keeps the daemons of earlier releases running after an upgrade.
//!
//! Up to 0.16, a daemon could listen beyond loopback without a cluster key. Such a daemon still starts, so that its
//! cluster keeps a leader until the operator installs a key.

use std::path::Path;

use sys::fs::replace;

/// An empty file in a daemon's storage directory. It records that the directory is not exempt from the key.
const KEY_REQUIRED_FILE: &str = "key-required";

/// Returns whether a release up to 0.16 has left one of `state_files` in `storage`, and the daemon has not called
/// [`end_key_exemption`] since.
pub(crate) fn is_exempt_from_key(storage: &Path, state_files: &[&str]) -> bool {
    state_files.iter().any(|name| storage.join(name).exists())
        && matches!(storage.join(KEY_REQUIRED_FILE).try_exists(), Ok(false))
}

pub(crate) fn end_key_exemption(storage: &Path) {
    let marker = storage.join(KEY_REQUIRED_FILE);
    if !marker.exists() {
        // The daemons report an unwritable storage directory themselves.
        let _ = replace(&marker, b"", 0o644);
    }
}

/// Returns the content of an options file of 0.16 as `verwalter init` and `join` write it today.
pub fn current_options(text: &str) -> String {
    text.replace(" --require-login", "")
}
