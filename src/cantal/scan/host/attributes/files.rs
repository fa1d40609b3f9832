//! Lists and reads files in `/sys`. A missing or unreadable file counts as empty.

use std::fs;
use std::path::{Path, PathBuf};

/// Lists the entries of `dir` as `(name, path)`. If `prefix` is not empty, lists only entries whose name is
/// `prefix` followed by a number, and returns just the number as the name.
pub fn list_entries(dir: &Path, prefix: &str) -> Vec<(String, PathBuf)> {
    let list = fs::read_dir(dir).into_iter().flatten().flatten();
    let named = list.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let rest = name.strip_prefix(prefix)?;
        let is_number = !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_digit());
        (prefix.is_empty() || is_number).then(|| (rest.to_string(), entry.path()))
    });
    named.collect()
}

pub fn read_trimmed(path: &Path) -> String {
    let text = fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(text.trim_ascii()).into_owned()
}
