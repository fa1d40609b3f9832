//! Implements `/v1/files`, which lists the digests of this node's scheduler code, templates and application
//! metadata (the `runtime/` directory).
//!
//! All nodes should have the same files, but verwalter does not enforce this.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use common::config::document::read_limited;
use rustc_serialize::hex::ToHex;
use sha1::{Digest, Sha1};

use crate::template_engines::directory;

/// The subdirectories of the configuration directory that are listed.
const LISTED_DIRECTORIES: [&str; 3] = ["runtime", "scheduler", "templates"];
/// Maximum number of files to hash. Hashing blocks the event loop, and a leader must keep sending heartbeats.
const MAX_FILES: usize = 5000;
const MAX_TOTAL_BYTES: usize = 32 << 20;

/// Maps the path of each scheduler, template and metadata file under `config` to its SHA-1 digest, or to an
/// error message if the file is unreadable.
///
/// Fails if the files exceed the limits for hashing, or if a directory cannot be read.
pub fn digests(config: &Path) -> Result<BTreeMap<String, String>, String> {
    let (mut all, mut bytes) = (BTreeMap::new(), 0);
    for name in LISTED_DIRECTORIES {
        let files = match directory::list_files(&config.join(name)) {
            Err(e) if e.kind() == ErrorKind::NotFound => continue,
            files => files.map_err(|e| format!("{name}/: {e}"))?,
        };
        for path in files.iter().map(|file| format!("{name}/{file}")) {
            if all.len() >= MAX_FILES || bytes > MAX_TOTAL_BYTES {
                return Err(format!(
                    "cannot compare the configuration between nodes: runtime/, scheduler/ and templates/ \
                     exceed {MAX_FILES} files or 32 MiB; use `rsync --dry-run --checksum` instead"
                ));
            }
            let digest = read_limited(&config.join(&path)).map(|text| {
                bytes += text.len();
                Sha1::digest(text).to_hex()
            });
            all.insert(path, digest.unwrap_or_else(|e| e.to_string()));
        }
    }
    Ok(all)
}
