//! What was read last: it stays in force while it cannot be read. A mistake in a file, or a deployment that
//! replaces a directory, must not look like the end of an application.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::sys::fs::replace;

/// A directory that is missing for so long has been removed, ms.
pub const REMOVED: u64 = 30_000;

/// The tree and where it came from.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Known {
    /// Nested objects.
    pub tree: Map<String, Value>,
    /// Directories with files in them, keys with `/` between them; since when one is missing, ms since the epoch.
    dirs: BTreeMap<String, Option<u64>>,
}

impl Known {
    /// A tree of which nothing else is known.
    pub fn of(tree: Map<String, Value>) -> Known {
        let dirs = BTreeMap::new();
        Known { tree, dirs }
    }

    /// The value of a file, or of all below a directory.
    pub fn get(&self, keys: &[String]) -> Option<&Value> {
        let (last, parents) = keys.split_last()?;
        let mut here = &self.tree;
        for key in parents {
            here = here.get(key)?.as_object()?;
        }
        here.get(last)
    }

    /// Whether files were read where these keys would stand.
    pub(super) fn is_place_of(&self, keys: &[String]) -> bool {
        let dir = keys.split_last().map(|(_, parents)| parents.join("/"));
        dir.is_some_and(|dir| self.dirs.contains_key(&dir))
    }

    /// There is a file.
    pub(super) fn hold(&mut self, keys: &[String]) {
        for end in 0..keys.len() {
            let dir = keys.get(..end).unwrap_or_default().join("/");
            self.dirs.insert(dir, None);
        }
    }

    /// There is a directory that cannot be read.
    pub(super) fn hold_all(&mut self, before: &Known, keys: &[String]) {
        let dir = keys.join("/");
        let below = before.dirs.keys().filter(|name| is_below(name, &dir));
        self.dirs.extend(below.map(|name| (name.clone(), None)));
    }

    /// Goes through the directories that had files before and have none now. Returns a line for each that counts
    /// all the same.
    pub(super) fn miss(&mut self, before: &Known, now: u64) -> Vec<String> {
        let mut said = Vec::new();
        let mut done: Vec<&str> = Vec::new();
        for (dir, since) in &before.dirs {
            if self.dirs.contains_key(dir) || done.iter().any(|above| is_below(dir, above)) {
                continue;
            }
            done.push(dir);
            // The clock may have been set back.
            let since = since.filter(|since| *since <= now).unwrap_or(now);
            if now - since >= REMOVED {
                continue;
            }
            let keys: Vec<String> = dir
                .split('/')
                .filter(|key| !key.is_empty())
                .map(String::from)
                .collect();
            match before.get(&keys) {
                Some(value) if self.get(&keys).is_none() => insert(&mut self.tree, &keys, value.clone()),
                None if keys.is_empty() && self.tree.is_empty() => self.tree.clone_from(&before.tree),
                _ => continue,
            }
            let below = before.dirs.keys().filter(|name| is_below(name, dir));
            self.dirs.extend(below.map(|name| (name.clone(), Some(since))));
            let (slash, seconds) = (if dir.is_empty() { "" } else { "/" }, REMOVED / 1000);
            said.push(format!(
                "runtime{slash}{dir}: all files have disappeared; the previous metadata stays active for \
                 {seconds} s"
            ));
        }
        said
    }

    /// What is on the disk; nothing if there is no such file. Errors, one line: it cannot be used.
    pub fn load(path: &Path) -> Result<Known, String> {
        let known = match std::fs::read(path) {
            Ok(text) => serde_json::from_slice(&text).map_err(io::Error::from),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Known::default()),
            Err(e) => Err(e),
        };
        known.map_err(|e| format!("{}: {e}; discarding the cached runtime metadata and rebuilding it from runtime/, so no action is \
                 needed unless this repeats", path.display()))
    }

    /// Replaces what is on the disk. Metadata may hold secrets. Errors, one line.
    pub fn store(&self, path: &Path) -> Result<(), String> {
        let text = serde_json::to_vec(self).map_err(io::Error::from);
        let stored = text.and_then(|text| replace(path, &text, 0o600));
        stored.map_err(|e| {
            format!(
                "{}: {e}; the cached runtime metadata will be lost on restart, so check free space and \
                 permissions in that directory",
                path.display()
            )
        })
    }
}

/// Where it is kept below the storage directory.
pub fn path(storage: &Path) -> PathBuf {
    storage.join("runtime.json")
}

/// Whether a directory is another one or below it.
fn is_below(dir: &str, above: &str) -> bool {
    let rest = dir.strip_prefix(above);
    above.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// What is not an object in the way is replaced by one.
pub(super) fn insert(tree: &mut Map<String, Value>, keys: &[String], value: Value) {
    let Some((last, parents)) = keys.split_last() else {
        return;
    };
    let mut here = tree;
    for key in parents {
        let next = here.entry(key).or_insert(Value::Null);
        if !next.is_object() {
            *next = Value::Object(Map::new());
        }
        let Value::Object(next) = next else { return };
        here = next;
    }
    here.insert(last.clone(), value);
}
