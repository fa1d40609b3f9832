//! Compares configuration directories by file names, modes and contents. Owners and timestamps are ignored.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use rustc_serialize::hex::ToHex;

use crate::image::layout::{Layout, What};
use crate::image::scan::describe;
use crate::sys::path::Root;

/// Maps each path in a directory to a string with its mode and content digest, or its symlink target.
pub type Listing = BTreeMap<String, String>;

/// Lists the directory `dir` of an image. An empty path lists the whole image.
pub fn below(layout: &Layout, dir: &Path) -> Listing {
    let entries = layout.entries.iter().filter_map(|entry| {
        let path = entry.path.strip_prefix(dir).ok()?;
        let mode = entry.attributes.mode;
        let text = match &entry.what {
            What::Dir => format!("{mode:o}"),
            What::File { content, .. } => format!("{mode:o} {}", content.to_hex()),
            What::Link(text) => format!("-> {}", text.to_string_lossy()),
        };
        Some((path.to_string_lossy().into_owned(), text))
    });
    entries.collect()
}

/// Lists a local directory. Returns `None` if it does not exist. Error messages include the path.
pub fn of(dir: &Path) -> Result<Option<Listing>, String> {
    let fail = |why: String| format!("{}: {why}", dir.display());
    let described = match Root::open(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        root => root.and_then(|root| describe(&root, &|_, _| (0, 0))),
    };
    let described = described.map_err(|e| fail(e.to_string()))?;
    let layout = Layout::read(&(described.index + &described.attributes)).map_err(fail)?;
    Ok(Some(below(&layout, Path::new(""))))
}

/// Summarizes the changes between two listings, for example `a.yaml new; b.yaml removed`.
pub fn difference(before: Option<&Listing>, after: &Listing) -> String {
    /// Maximum number of paths listed per kind of change. Above this limit, only the count is shown.
    const NAMED: usize = 5;
    let Some(before) = before else {
        return "new".into();
    };
    let only = |here: &'_ Listing, there: &Listing| -> Vec<String> {
        here.keys()
            .filter(|path| !there.contains_key(*path))
            .cloned()
            .collect()
    };
    let changed = after
        .iter()
        .filter(|(path, text)| before.get(*path).is_some_and(|old| old != *text));
    let changed = changed.map(|(path, _)| if path.is_empty() { ".".into() } else { path.clone() });
    let kinds = [
        ("new", only(after, before)),
        ("changed", changed.collect()),
        ("removed", only(before, after)),
    ];
    let parts = kinds.into_iter().filter(|(_, paths)| !paths.is_empty());
    let parts: Vec<String> = parts
        .map(|(kind, paths)| match paths.len() > NAMED {
            true => format!("{} {kind}", paths.len()),
            false => format!("{} {kind}", paths.join(", ")),
        })
        .collect();
    match parts.is_empty() {
        true => "unchanged".into(),
        false => parts.join("; "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use std::fs;

    #[test]
    fn names_and_contents_count_and_times_do_not() {
        let t = Temp::new();
        for name in ["a", "b", "c"] {
            fs::write(t.0.join(name), name).unwrap();
        }
        let now = || of(&t.0).unwrap().unwrap();
        let before = now();
        let file = fs::File::open(t.0.join("a")).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(difference(Some(&before), &now()), "unchanged");
        fs::write(t.0.join("b"), "x").unwrap();
        fs::rename(t.0.join("c"), t.0.join("d")).unwrap();
        assert_eq!(difference(Some(&before), &now()), "d new; b changed; c removed");
        assert_eq!(of(&t.0.join("none")), Ok(None));
    }
}
