//! Runtime metadata: the descriptions of application versions that build tools write for the scheduler.
//!
//! The files under `runtime/` form one tree of nested objects, keyed by path. For example,
//! `shop/v1.5/daemons.yaml` becomes `daemons` in `v1.5` in `shop`. An unreadable file is reported and keeps
//! its cached value. The metadata is read in the scheduler's worker process, which has time and memory
//! limits.

pub mod files;
mod json;
pub mod known;
mod room;
pub mod yaml;

use std::io::{self, Read};
use std::path::Path;

use serde_json::Value;

use self::files::Found;
use self::known::Known;
use crate::config::guard::MAX_SIZE;
use crate::sys::path::Root;

/// The supported file extensions and their parsers. These extensions are stripped from keys, as is the `.d`
/// suffix of a directory.
const FORMATS: &[(&str, Reader)] = &[
    (".yaml", yaml::read_with_remark),
    (".yml", yaml::read_with_remark),
    (".json", json::read_with_remark),
    (".txt", text),
];

/// A parser that returns the value of a file and an optional warning. Errors start with `LINE:COLUMN: ` if
/// the position is known.
type Reader = fn(&str) -> Result<(Value, Option<String>), String>;

/// The result of reading the runtime metadata, including any errors and warnings.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Runtime {
    /// The metadata tree, in the form that is cached for the next scan.
    pub known: Known,
    /// One message for each unreadable file or directory, in the form `runtime/FILE:LINE:COLUMN: message`.
    pub problems: Vec<String>,
    /// One warning for each file that was parsed, but possibly not as its author intended.
    pub remarks: Vec<String>,
    /// The key paths of unreadable files that have no cached value on this node, so that their content is
    /// unknown.
    pub unread: Vec<Vec<String>>,
}

/// Opens the `runtime` subdirectory of a configuration directory. Returns `None` if it does not exist. Fails
/// if it is inaccessible or is a dangling symlink.
pub fn open(config: &Path) -> io::Result<Option<Root>> {
    let path = config.join("runtime");
    match Root::open(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound && path.symlink_metadata().is_err() => Ok(None),
        opened => opened.map(Some),
    }
}

/// Reads all metadata under the directory returned by [`open`]. Symlinks that leave the directory are not
/// followed.
///
/// Unreadable files and recently removed directories keep their values from `previous`. `now` is in
/// milliseconds since the Unix epoch.
pub fn read(root: &io::Result<Option<Root>>, before: &Known, now: u64) -> Runtime {
    let mut runtime = Runtime::default();
    let (root, found) = match root {
        Ok(Some(root)) => (Some(root), files::list(root)),
        Ok(None) => (None, Found::default()),
        Err(e) => {
            let problems = vec![(Default::default(), e.to_string())];
            (
                None,
                Found {
                    problems,
                    ..Found::default()
                },
            )
        }
    };
    for (dir, why) in &found.problems {
        runtime.lose(before, dir, &format!(" {why}"));
        runtime.known.hold_all(before, &keys(dir));
    }
    let mut paths: Vec<&Path> = found.files.iter().map(|path| path.as_path()).collect();
    paths.retain(|path| reader(path).is_some());
    let full = root
        .map(|root| room::shortage(root, &paths, before))
        .unwrap_or_default();
    runtime.problems.extend(full.problems);
    for (root, path) in root
        .iter()
        .flat_map(|root| paths.iter().map(move |path| (root, *path)))
    {
        let keys = keys(path);
        runtime.known.hold(&keys);
        if full.files.contains(path) {
            runtime.keep(before, &keys);
            continue;
        }
        let Some(reader) = reader(path) else { continue };
        let value = content(root, path)
            .and_then(|text| reader(&text))
            .map(|(value, remark)| {
                let remark = remark.map(|remark| format!("runtime/{}:{remark}", path.display()));
                runtime.remarks.extend(remark);
                value
            });
        match value {
            Ok(Value::Null) if before.get(&keys).is_some_and(|value| !value.is_null()) => {
                runtime.lose(before, path, " the file is empty (write {} if that is intended)");
            }
            Ok(value) => known::insert(&mut runtime.known.tree, &keys, value),
            // The path is a symlink to a directory, or the file was removed after it was listed.
            Err(e) if e.is_empty() => {}
            Err(e) => runtime.lose(before, path, &e),
        }
    }
    let missing = runtime.known.miss(before, now);
    runtime.problems.extend(missing);
    runtime
}

impl Runtime {
    /// Reports `path` as unreadable and keeps its previous value, if there is one.
    fn lose(&mut self, before: &Known, path: &Path, why: &str) {
        let kept = match self.keep(before, &keys(path)) {
            true => "; the previous content stays active",
            false => "",
        };
        let (slash, path) = (if path.as_os_str().is_empty() { "" } else { "/" }, path.display());
        self.problems.push(format!("runtime{slash}{path}:{why}{kept}"));
    }

    /// Restores the previous value at `keys`. Returns true if there was such a value.
    fn keep(&mut self, before: &Known, keys: &[String]) -> bool {
        if keys.is_empty() && !before.tree.is_empty() {
            self.known.tree.clone_from(&before.tree);
            return true;
        }
        let value = before.get(keys);
        match value {
            Some(value) => known::insert(&mut self.known.tree, keys, value.clone()),
            // A new file in a known directory does not affect any role yet. Files of a version are an
            // exception, because the version may have been added while this node was down.
            None if before.is_place_of(keys) && !keys.iter().any(|key| is_version(key)) => {}
            None => self.unread.push(keys.to_vec()),
        }
        value.is_some()
    }
}

/// Returns true if `key` names a version. As in the Lua toolbox, a version name starts with `v` followed by a
/// digit.
pub fn is_version(key: &str) -> bool {
    let digit = key.strip_prefix('v').and_then(|rest| rest.chars().next());
    digit.is_some_and(|first| first.is_ascii_digit())
}

fn reader(path: &Path) -> Option<Reader> {
    let name = path.file_name()?.to_str()?;
    let found = FORMATS.iter().find(|(ending, _)| name.ends_with(ending));
    found.map(|(_, reader)| *reader)
}

/// Reads a metadata file as text. An empty error message means that the file does not exist.
fn content(root: &Root, path: &Path) -> Result<String, String> {
    let file = match root.open_read(path) {
        Ok(file) => file,
        Err(e) if e.raw_os_error() == Some(libc::EISDIR) => return Err(String::new()),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return missing(root, path),
        Err(e) => return Err(format!(" {e}")),
    };
    let mut bytes = Vec::new();
    let read = file.take(MAX_SIZE as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|e| format!(" {e}"))?;
    if bytes.len() > MAX_SIZE {
        return Err(format!(
            " the file is larger than {} KiB; split it into smaller files",
            MAX_SIZE >> 10
        ));
    }
    // Some Windows tools start files with a byte order mark.
    if bytes.starts_with(b"\xef\xbb\xbf") {
        bytes.drain(..3);
    }
    String::from_utf8(bytes).map_err(|e| {
        let before = e
            .as_bytes()
            .get(..e.utf8_error().valid_up_to())
            .unwrap_or_default();
        let line = before.iter().filter(|b| **b == b'\n').count() + 1;
        format!("{line}: the file is not valid UTF-8")
    })
}

fn missing(root: &Root, path: &Path) -> Result<String, String> {
    match root.read_link(path) {
        Ok(target) => Err(format!(
            " the symbolic link to {} does not resolve to a file under runtime/; put the file there",
            target.display()
        )),
        Err(_) => Err(String::new()),
    }
}

/// Converts a path to metadata keys by stripping the extension from each component.
fn keys(path: &Path) -> Vec<String> {
    let endings = || FORMATS.iter().map(|(ending, _)| *ending).chain([".d"]);
    path.iter()
        .map(|part| {
            let part = part.to_string_lossy();
            let stripped = endings().find_map(|ending| part.strip_suffix(ending));
            stripped.unwrap_or(&part).to_string()
        })
        .collect()
}

/// Formats the warning for a duplicate key in an object.
fn twice(key: &str) -> String {
    format!("duplicate key {key:?}; the last value is used")
}

fn text(text: &str) -> Result<(Value, Option<String>), String> {
    Ok((text.into(), None))
}

#[cfg(test)]
mod tests;
