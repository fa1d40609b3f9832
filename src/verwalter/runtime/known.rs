//! A cache of the last successfully read runtime metadata, which stays active while files are unreadable.
//!
//! A syntax error, or a deployment that replaces a directory, must not look like the removal of an
//! application.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::sys::fs::replace;

/// The time for which a directory must be missing before it counts as removed.
pub const REMOVED: u64 = 30_000;

/// The runtime metadata tree and the directories that it was read from.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Known {
    /// The metadata as nested objects, keyed by path component.
    pub tree: Map<String, Value>,
    /// The directories that contain files, by slash-separated key path. For a missing directory, the value is
    /// the time of its disappearance in milliseconds since the Unix epoch.
    dirs: BTreeMap<String, Option<u64>>,
}

impl Known {
    /// Creates a cache from a metadata tree, without any directory information.
    pub fn of(tree: Map<String, Value>) -> Known {
        let dirs = BTreeMap::new();
        Known { tree, dirs }
    }

    /// Returns the value of the file or directory at the key path `keys`.
    pub fn get(&self, keys: &[String]) -> Option<&Value> {
        let (last, parents) = keys.split_last()?;
        let mut here = &self.tree;
        for key in parents {
            here = here.get(key)?.as_object()?;
        }
        here.get(last)
    }

    /// Returns true if the parent directory of `keys` is known to contain files.
    pub(super) fn is_place_of(&self, keys: &[String]) -> bool {
        let dir = keys.split_last().map(|(_, parents)| parents.join("/"));
        dir.is_some_and(|dir| self.dirs.contains_key(&dir))
    }

    /// Marks all ancestor directories of the file at `keys` as present.
    pub(super) fn hold(&mut self, keys: &[String]) {
        for end in 0..keys.len() {
            let dir = keys.get(..end).unwrap_or_default().join("/");
            self.dirs.insert(dir, None);
        }
    }

    /// Marks the unreadable directory at `keys` and its previously known subdirectories as present.
    pub(super) fn hold_all(&mut self, before: &Known, keys: &[String]) {
        let dir = keys.join("/");
        let below = before.dirs.keys().filter(|name| is_below(name, &dir));
        self.dirs.extend(below.map(|name| (name.clone(), None)));
    }

    /// Keeps the previous metadata of directories whose files disappeared less than `REMOVAL_DELAY_MS` ago.
    /// Returns a message for each such directory.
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

    /// Loads the cache from disk. Returns an empty cache if the file does not exist, and a one-line error if
    /// the file is unusable.
    pub fn load(path: &Path) -> Result<Known, String> {
        let known = match std::fs::read(path) {
            Ok(text) => serde_json::from_slice(&text).map_err(io::Error::from),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Known::default()),
            Err(e) => Err(e),
        };
        known.map_err(|e| format!("{}: {e}; discarding the cached runtime metadata and rebuilding it from runtime/, so no action is \
                 needed unless this repeats", path.display()))
    }

    /// Replaces the cache file on disk. Only the owner can read the file, because metadata may contain
    /// secrets. The error is a one-line message.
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

/// Returns the path of the cache file in the storage directory.
pub fn path(storage: &Path) -> PathBuf {
    storage.join("runtime.json")
}

/// Returns true if `dir` is `ancestor` or one of its descendants.
fn is_below(dir: &str, above: &str) -> bool {
    let rest = dir.strip_prefix(above);
    above.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Inserts `value` at the key path `keys`. Intermediate values that are not objects are replaced by objects.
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
