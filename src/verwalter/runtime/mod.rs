//! Runtime metadata: what build tools write about the versions they have made, for the scheduler.
//!
//! Every file below `runtime/` is a value in one tree of nested objects, by its path:
//! `shop/v1.5/daemons.yaml` is `daemons` in `v1.5` in `shop`. What cannot be read is named, and keeps the value
//! that was [known] before. Read in the scheduler's process, which has limits of time and memory.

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

/// Endings of file names that are no part of the key, with the reader of such a file. Of a directory `.d` is
/// dropped, too.
const FORMATS: &[(&str, Reader)] = &[
    (".yaml", yaml::read_with_remark),
    (".yml", yaml::read_with_remark),
    (".json", json::read_with_remark),
    (".txt", text),
];

/// The value of a file and a remark about it, or where (`LINE:COLUMN: `, if known) and what is wrong.
type Reader = fn(&str) -> Result<(Value, Option<String>), String>;

/// The metadata and what is missing in it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Runtime {
    /// What to remember of it: the tree is in there.
    pub known: Known,
    /// One line for each file or directory that cannot be read: `runtime/FILE:LINE:COLUMN: what`.
    pub problems: Vec<String>,
    /// One line for each file that is read, though perhaps not as it is meant.
    pub remarks: Vec<String>,
    /// The keys of the problems that were never read here: their content is unknown.
    pub unread: Vec<Vec<String>>,
}

/// Opens the directory `runtime` of a configuration directory; `None` if there is none. Errors: it is there, but
/// cannot be entered, or it is a link that leads nowhere.
pub fn open(config: &Path) -> io::Result<Option<Root>> {
    let path = config.join("runtime");
    match Root::open(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound && path.symlink_metadata().is_err() => Ok(None),
        opened => opened.map(Some),
    }
}

/// Reads everything below the directory of [`open`]. Links that lead out of it are not followed. What cannot be
/// read has the value of `before`, and so has what is missing since a short time; `now`: ms since the epoch.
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
            // A link to a directory, or removed since it was listed.
            Err(e) if e.is_empty() => {}
            Err(e) => runtime.lose(before, path, &e),
        }
    }
    let missing = runtime.known.miss(before, now);
    runtime.problems.extend(missing);
    runtime
}

impl Runtime {
    /// Something cannot be read.
    fn lose(&mut self, before: &Known, path: &Path, why: &str) {
        let kept = match self.keep(before, &keys(path)) {
            true => "; the previous content stays active",
            false => "",
        };
        let (slash, path) = (if path.as_os_str().is_empty() { "" } else { "/" }, path.display());
        self.problems.push(format!("runtime{slash}{path}:{why}{kept}"));
    }

    /// Gives keys the value that they had before. Whether there was one.
    fn keep(&mut self, before: &Known, keys: &[String]) -> bool {
        if keys.is_empty() && !before.tree.is_empty() {
            self.known.tree.clone_from(&before.tree);
            return true;
        }
        let value = before.get(keys);
        match value {
            Some(value) => known::insert(&mut self.known.tree, keys, value.clone()),
            // A new file beside others concerns no role yet; a version may have come while this machine was
            // off.
            None if before.is_place_of(keys) && !keys.iter().any(|key| is_version(key)) => {}
            None => self.unread.push(keys.to_vec()),
        }
        value.is_some()
    }
}

/// Whether a key is that of a version, as the toolbox sees it: `v` and a digit.
pub fn is_version(key: &str) -> bool {
    let digit = key.strip_prefix('v').and_then(|rest| rest.chars().next());
    digit.is_some_and(|first| first.is_ascii_digit())
}

fn reader(path: &Path) -> Option<Reader> {
    let name = path.file_name()?.to_str()?;
    let found = FORMATS.iter().find(|(ending, _)| name.ends_with(ending));
    found.map(|(_, reader)| *reader)
}

/// The text of a file. An empty error: there is no such file.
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
    // Tools on Windows begin files with a mark.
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

/// The components of a path without their endings.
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

/// The remark about a key that an object has twice.
fn twice(key: &str) -> String {
    format!("duplicate key {key:?}; the last value is used")
}

fn text(text: &str) -> Result<(Value, Option<String>), String> {
    Ok((text.into(), None))
}

#[cfg(test)]
mod tests;
