//! Searches the configuration files of a project or an image.

use std::io::Read;
use std::path::{Path, PathBuf};

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;

use crate::plan::facts::TextMatcher;

/// The search is limited, because a mount can contain the whole project.
const MAX_PATHS: usize = 200;
const MAX_FILE_BYTES: u64 = 64 << 10;

/// Returns the first file at or below `paths` whose start `matches`.
pub fn find_text(root: &ConfinedRootDir, paths: &[&Path], matches: TextMatcher) -> Option<PathBuf> {
    let mut paths = Vec::from_iter(paths.iter().map(PathBuf::from));
    for index in 0..MAX_PATHS {
        let path = paths.get(index)?.clone();
        match root.lstat(&path).map(|stat| stat.kind()) {
            Ok(FileKind::Dir) => {
                let entries = root.read_dir(&path).unwrap_or_default();
                paths.extend(entries.into_iter().map(|entry| path.join(entry.name)));
            }
            Ok(FileKind::File) => {
                let text = root
                    .open_read(&path)
                    .and_then(|file| std::io::read_to_string(file.take(MAX_FILE_BYTES)));
                if text.is_ok_and(|text| matches(&text)) {
                    return Some(path);
                }
            }
            _ => {}
        }
    }
    None
}
