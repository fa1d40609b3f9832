//! Compares configuration directories by file names, modes and contents. Owners and timestamps are ignored.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use common::image::layout::{ImageBlockLayout, ImageFileKind};
use common::image::scan::describe;
use rustc_serialize::hex::ToHex;
use sys::path::ConfinedRootDir;

/// Maps each path in a directory to a string that describes the entry. For a file, the string has its mode
/// and content digest. For a symlink, it has the target.
pub type ConfigDirListing = BTreeMap<String, String>;

/// Lists the directory `dir` of an image. An empty path lists the whole image.
pub fn from_layout(layout: &ImageBlockLayout, dir: &Path) -> ConfigDirListing {
    let entries = layout.entries.iter().filter_map(|entry| {
        let path = entry.path.strip_prefix(dir).ok()?;
        let mode = entry.attributes.mode;
        let text = match &entry.kind {
            ImageFileKind::Dir => format!("{mode:o}"),
            ImageFileKind::File { content, .. } => format!("{mode:o} {}", content.to_hex()),
            ImageFileKind::Link(text) => format!("-> {}", text.to_string_lossy()),
        };
        Some((path.to_string_lossy().into_owned(), text))
    });
    entries.collect()
}

/// Lists a local directory. Returns `None` if it does not exist. Error messages include the path.
pub fn from_directory(dir: &Path) -> Result<Option<ConfigDirListing>, String> {
    let fail = |reason: String| format!("{}: {reason}", dir.display());
    let described = match ConfinedRootDir::open(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        root => root.and_then(|root| describe(&root, &|_, _| (0, 0))),
    };
    let described = described.map_err(|e| fail(e.to_string()))?;
    let layout = ImageBlockLayout::parse(&(described.index + &described.attributes)).map_err(fail)?;
    Ok(Some(from_layout(&layout, Path::new(""))))
}

/// Summarizes the changes between two listings, for example `a.yaml new; b.yaml removed`.
pub fn describe_changes(before: Option<&ConfigDirListing>, after: &ConfigDirListing) -> String {
    /// Maximum number of paths listed per kind of change. Above this limit, only the count is shown.
    const MAX_LISTED_PATHS: usize = 5;
    let Some(before) = before else {
        return "new".into();
    };
    let only_in = |listing: &'_ ConfigDirListing, other: &ConfigDirListing| -> Vec<String> {
        listing
            .keys()
            .filter(|path| !other.contains_key(*path))
            .cloned()
            .collect()
    };
    let changed = after
        .iter()
        .filter(|(path, text)| before.get(*path).is_some_and(|old| old != *text));
    let changed = changed.map(|(path, _)| if path.is_empty() { ".".into() } else { path.clone() });
    let kinds = [
        ("new", only_in(after, before)),
        ("changed", changed.collect()),
        ("removed", only_in(before, after)),
    ];
    let parts = kinds.into_iter().filter(|(_, paths)| !paths.is_empty());
    let parts: Vec<String> = parts
        .map(|(kind, paths)| {
            if paths.len() > MAX_LISTED_PATHS {
                format!("{} {kind}", paths.len())
            } else {
                format!("{} {kind}", paths.join(", "))
            }
        })
        .collect();
    if parts.is_empty() {
        "unchanged".into()
    } else {
        parts.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn comparison_detects_renames_and_edits_but_ignores_timestamps() {
        let t = TestTempDir::new();
        for name in ["a", "b", "c"] {
            fs::write(t.0.join(name), name).unwrap();
        }
        let current = || from_directory(&t.0).unwrap().unwrap();
        let before = current();
        let file = fs::File::open(t.0.join("a")).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(describe_changes(Some(&before), &current()), "unchanged");
        fs::write(t.0.join("b"), "x").unwrap();
        fs::rename(t.0.join("c"), t.0.join("d")).unwrap();
        assert_eq!(
            describe_changes(Some(&before), &current()),
            "d new; b changed; c removed"
        );
        assert_eq!(from_directory(&t.0.join("none")), Ok(None));
    }
}
