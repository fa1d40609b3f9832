//! The answer to `/v1/files`: what this machine would decide and render with. All machines are to have the same, and nothing in
//! verwalter makes them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use rustc_serialize::hex::ToHex;
use sha1::{Digest, Sha1};

use crate::config::document::read_limited;
use crate::verwalter::template::folder;

/// Below the configuration directory.
const FOLDERS: [&str; 3] = ["runtime", "scheduler", "templates"];
/// The daemon does nothing else meanwhile, and a leader has to be heard: files, and bytes of all.
const MOST: usize = 5000;
const LARGEST: usize = 32 << 20;

/// The digest of each file by its path, or why it cannot be read. Errors: there are too many, or a folder cannot be read.
pub fn digests(config: &Path) -> Result<BTreeMap<String, String>, String> {
    let (mut all, mut bytes) = (BTreeMap::new(), 0);
    for name in FOLDERS {
        let files = match folder::files(&config.join(name)) {
            Err(e) if e.kind() == ErrorKind::NotFound => continue,
            files => files.map_err(|e| format!("{name}/: {e}"))?,
        };
        for path in files.iter().map(|file| format!("{name}/{file}")) {
            if all.len() >= MOST || bytes > LARGEST {
                return Err(format!(
                    "cannot compare more than {MOST} files or 32 MiB; use `rsync --dry-run --checksum` instead"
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
