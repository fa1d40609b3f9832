//! Caches the application metadata that was last read successfully from the `runtime/` directory. The cached
//! values stay in use while files are unreadable.
//!
//! Without the cache, a syntax error or a deployment that replaces a directory would look like the removal of
//! an application.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sys::fs::replace;
use sys::time::UnixTime;

/// The time for which a directory must be missing before it counts as removed.
pub const REMOVAL_DELAY: Duration = Duration::from_secs(30);

/// The application metadata from the `runtime/` directory, and the subdirectories that it was read from.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuntimeMetadataCache {
    /// The metadata as nested objects, keyed by path component.
    pub tree: Map<String, Value>,
    /// The directories that contain metadata files, indexed by their slash-separated path in the metadata
    /// tree. The value is `None` while a directory exists. Once it is missing, the value is the time of its
    /// disappearance.
    dirs: BTreeMap<String, Option<UnixTime>>,
}

impl RuntimeMetadataCache {
    /// Creates a cache from a metadata tree, without any directory information.
    pub fn from_tree(tree: Map<String, Value>) -> RuntimeMetadataCache {
        let dirs = BTreeMap::new();
        RuntimeMetadataCache { tree, dirs }
    }

    /// Returns the cached metadata of a file or directory. `keys` are the components of its path, without
    /// file extensions.
    pub fn get(&self, keys: &[String]) -> Option<&Value> {
        let (last, parents) = keys.split_last()?;
        let mut current = &self.tree;
        for key in parents {
            current = current.get(key)?.as_object()?;
        }
        current.get(last)
    }

    /// Returns true if the cache lists the directory that contains the file at the path `keys`, which means
    /// that this directory has held metadata files.
    pub(super) fn has_parent_dir(&self, keys: &[String]) -> bool {
        let dir = keys.split_last().map(|(_, parents)| parents.join("/"));
        dir.is_some_and(|dir| self.dirs.contains_key(&dir))
    }

    /// Marks all ancestor directories of the file at `keys` as present.
    pub(super) fn mark_file_present(&mut self, keys: &[String]) {
        for end in 0..keys.len() {
            let dir = keys.get(..end).unwrap_or_default().join("/");
            self.dirs.insert(dir, None);
        }
    }

    /// Marks the unreadable directory at the path `keys` as present, so that it does not count as removed.
    /// Also marks the subdirectories that the `previous` cache lists for it.
    pub(super) fn mark_subtree_present(&mut self, previous: &RuntimeMetadataCache, keys: &[String]) {
        let dir = keys.join("/");
        let descendants = previous.dirs.keys().filter(|name| is_within(name, &dir));
        self.dirs.extend(descendants.map(|name| (name.clone(), None)));
    }

    /// Keeps the previous metadata of directories whose files disappeared less than `REMOVAL_DELAY` ago.
    /// Returns a message for each such directory.
    pub(super) fn retain_recently_missing(
        &mut self,
        previous: &RuntimeMetadataCache,
        now: UnixTime,
    ) -> Vec<String> {
        let mut messages = Vec::new();
        let mut handled: Vec<&str> = Vec::new();
        for (dir, since) in &previous.dirs {
            if self.dirs.contains_key(dir) || handled.iter().any(|ancestor| is_within(dir, ancestor)) {
                continue;
            }
            handled.push(dir);
            // Ignore a time of disappearance that lies in the future, because the clock may have been set
            // back.
            let since = since.filter(|since| *since <= now).unwrap_or(now);
            if now.duration_since(since) >= REMOVAL_DELAY {
                continue;
            }
            let keys: Vec<String> = dir
                .split('/')
                .filter(|key| !key.is_empty())
                .map(String::from)
                .collect();
            match previous.get(&keys) {
                Some(value) if self.get(&keys).is_none() => insert(&mut self.tree, &keys, value.clone()),
                None if keys.is_empty() && self.tree.is_empty() => self.tree.clone_from(&previous.tree),
                _ => continue,
            }
            let descendants = previous.dirs.keys().filter(|name| is_within(name, dir));
            self.dirs
                .extend(descendants.map(|name| (name.clone(), Some(since))));
            let (slash, seconds) = (if dir.is_empty() { "" } else { "/" }, REMOVAL_DELAY.as_secs());
            messages.push(format!(
                "runtime{slash}{dir}: all files have disappeared; the previous metadata stays active for \
                 {seconds} s"
            ));
        }
        messages
    }

    /// Loads the cache from disk. Returns an empty cache if the file does not exist, and a one-line error if
    /// the file is unusable.
    pub fn load(path: &Path) -> Result<RuntimeMetadataCache, String> {
        let cache = match std::fs::read(path) {
            Ok(text) => serde_json::from_slice(&text).map_err(io::Error::from),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(RuntimeMetadataCache::default()),
            Err(e) => Err(e),
        };
        cache.map_err(|e| format!("{}: {e}; discarding the cached runtime metadata and rebuilding it from runtime/, so no action is \
                 needed unless this repeats", path.display()))
    }

    /// Replaces the cache file on disk. Only the owner can read the file, because metadata may contain
    /// secrets. The error is a one-line message.
    pub fn store(&self, path: &Path) -> Result<(), String> {
        let text = serde_json::to_vec(self).map_err(io::Error::from);
        let stored = text.and_then(|text| replace(path, &text, 0o600));
        stored.map_err(|e| {
            format!(
                "cannot save the cache of runtime/ to {}: {e}; check free space and permissions in that \
                 directory",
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
fn is_within(dir: &str, ancestor: &str) -> bool {
    let rest = dir.strip_prefix(ancestor);
    ancestor.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Inserts `value` at the key path `keys`. Intermediate values that are not objects are replaced by objects.
pub(super) fn insert(tree: &mut Map<String, Value>, keys: &[String], value: Value) {
    let Some((last, parents)) = keys.split_last() else {
        return;
    };
    let mut current = tree;
    for key in parents {
        let next = current.entry(key).or_insert(Value::Null);
        if !next.is_object() {
            *next = Value::Object(Map::new());
        }
        let Value::Object(next) = next else { return };
        current = next;
    }
    current.insert(last.clone(), value);
}
