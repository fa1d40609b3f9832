//! Runtime metadata: the descriptions of application versions that build tools write for the scheduler.
//!
//! The files under `runtime/` form one tree of nested objects, keyed by path. For example, the content of
//! `shop/v1.5/daemons.yaml` is stored at `["shop"]["v1.5"]["daemons"]`. An unreadable file is reported and
//! keeps its cached value. The metadata is read in the scheduler's worker process, which has time and memory
//! limits.
//!
//! If a key occurs twice in a file, the last value wins. A new version that cannot be read is ignored. If a leader
//! has never been able to read a role's files, that role keeps its part of the schedule. Beyond the size limit, new
//! files of the largest application are omitted.

pub mod cache;
pub(crate) mod files;
mod json;
mod size_limit;
pub mod yaml;

use std::io::{self, Read};
use std::path::Path;

use common::config::guard::MAX_FILE_BYTES;
use common::text::{self, InvalidTextError};
use serde_json::Value;
use sys::path::ConfinedRootDir;
use sys::time::UnixTime;

use self::cache::RuntimeMetadataCache;
use self::files::MetadataTreeListing;

/// The supported extensions of metadata files, and their parsers. When a file name is turned into a key of
/// the metadata tree, its extension is removed. The `.d` suffix of a directory name is removed too.
const FORMATS: &[(&str, MetadataFileParser)] = &[
    (".yaml", yaml::parse_with_warning),
    (".yml", yaml::parse_with_warning),
    (".json", json::parse_with_warning),
    (".txt", parse_plain_text),
];

/// A parser that returns the value of a file and an optional warning. Errors start with `LINE:COLUMN: ` if
/// the position is known.
type MetadataFileParser = fn(&str) -> Result<(Value, Option<String>), String>;

/// The result of reading the application metadata in the `runtime/` directory, including any errors and
/// warnings.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LoadedRuntimeMetadata {
    /// The metadata tree, in the form that is cached for the next scan.
    pub cache: RuntimeMetadataCache,
    /// One message for each unreadable file or directory, in the form `runtime/FILE:LINE:COLUMN: message`.
    pub problems: Vec<String>,
    /// One warning for each file that was parsed, but possibly not as its author intended.
    pub warnings: Vec<String>,
    /// The metadata files whose content is unknown, because they are unreadable and this node has no cached
    /// value for them. Each file is given as the components of its path, without file extensions.
    pub unread: Vec<Vec<String>>,
}

/// Opens the `runtime` subdirectory of a configuration directory. Returns `None` if it does not exist. Fails
/// if it is inaccessible or is a dangling symlink.
pub fn open(config: &Path) -> io::Result<Option<ConfinedRootDir>> {
    let path = config.join("runtime");
    match ConfinedRootDir::open(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound && path.symlink_metadata().is_err() => Ok(None),
        opened => opened.map(Some),
    }
}

/// Reads all metadata under the directory returned by [`open`]. Symlinks that leave the directory are not
/// followed.
///
/// Unreadable files and recently removed directories keep their values from `previous`.
pub fn read(
    root: &io::Result<Option<ConfinedRootDir>>,
    previous: &RuntimeMetadataCache,
    now: UnixTime,
) -> LoadedRuntimeMetadata {
    let mut runtime = LoadedRuntimeMetadata::default();
    let (root, listing) = match root {
        Ok(Some(root)) => (Some(root), files::list(root)),
        Ok(None) => (None, MetadataTreeListing::default()),
        Err(e) => {
            let problems = vec![(Default::default(), e.to_string())];
            (
                None,
                MetadataTreeListing {
                    problems,
                    ..MetadataTreeListing::default()
                },
            )
        }
    };
    for (dir, reason) in &listing.problems {
        runtime.report_unreadable(previous, dir, &format!(" {reason}"));
        runtime.cache.mark_subtree_present(previous, &path_to_keys(dir));
    }
    let mut paths: Vec<&Path> = listing.files.iter().map(|path| path.as_path()).collect();
    paths.retain(|path| parser_for(path).is_some());
    let over_limit = root
        .map(|root| size_limit::find_over_limit_files(root, &paths, previous))
        .unwrap_or_default();
    runtime.problems.extend(over_limit.problems);
    for (root, path) in root
        .iter()
        .flat_map(|root| paths.iter().map(move |path| (root, *path)))
    {
        let keys = path_to_keys(path);
        runtime.cache.mark_file_present(&keys);
        if over_limit.files.contains(path) {
            runtime.keep_previous(previous, &keys);
            continue;
        }
        let Some(parse) = parser_for(path) else { continue };
        let value = read_file_text(root, path)
            .and_then(|text| parse(&text))
            .map(|(value, warning)| {
                let warning = warning.map(|warning| format!("runtime/{}:{warning}", path.display()));
                runtime.warnings.extend(warning);
                value
            });
        match value {
            Ok(Value::Null) if previous.get(&keys).is_some_and(|value| !value.is_null()) => {
                runtime.report_unreadable(
                    previous,
                    path,
                    " the file is empty (write {} if that is intended)",
                );
            }
            Ok(value) => cache::insert(&mut runtime.cache.tree, &keys, value),
            // The path is a symlink to a directory, or the file was removed after it was listed.
            Err(e) if e.is_empty() => {}
            Err(e) => runtime.report_unreadable(previous, path, &e),
        }
    }
    let missing = runtime.cache.retain_recently_missing(previous, now);
    runtime.problems.extend(missing);
    runtime
}

impl LoadedRuntimeMetadata {
    /// Reports `path` as unreadable and keeps its previous value, if there is one.
    fn report_unreadable(&mut self, previous: &RuntimeMetadataCache, path: &Path, reason: &str) {
        let suffix = if self.keep_previous(previous, &path_to_keys(path)) {
            "; the previous content stays active"
        } else {
            ""
        };
        let (slash, path) = (if path.as_os_str().is_empty() { "" } else { "/" }, path.display());
        self.problems
            .push(format!("runtime{slash}{path}:{reason}{suffix}"));
    }

    /// Copies the cached value of the file or directory at the path `keys` from `previous` into the new
    /// metadata. Returns true if there was a cached value.
    fn keep_previous(&mut self, previous: &RuntimeMetadataCache, keys: &[String]) -> bool {
        if keys.is_empty() && !previous.tree.is_empty() {
            self.cache.tree.clone_from(&previous.tree);
            return true;
        }
        let value = previous.get(keys);
        match value {
            Some(value) => cache::insert(&mut self.cache.tree, keys, value.clone()),
            // The file is unreadable and has no cached value. If its directory was read before, the file is
            // new and no application depends on it yet, so it can be ignored. The exception is a file that
            // describes an application version, because the version may have been added while this node was
            // down.
            None if previous.has_parent_dir(keys) && !keys.iter().any(|key| is_version(key)) => {}
            None => self.unread.push(keys.to_vec()),
        }
        value.is_some()
    }
}

/// Returns true if `key` names an application version. A version name starts with `v` followed by a digit.
/// The scheduler's built-in Lua library uses the same rule.
pub fn is_version(key: &str) -> bool {
    let digit = key.strip_prefix('v').and_then(|rest| rest.chars().next());
    digit.is_some_and(|first| first.is_ascii_digit())
}

fn parser_for(path: &Path) -> Option<MetadataFileParser> {
    let name = path.file_name()?.to_str()?;
    let format = FORMATS.iter().find(|(extension, _)| name.ends_with(extension));
    format.map(|(_, reader)| *reader)
}

/// Reads a metadata file as text. An empty error message means that the file does not exist.
fn read_file_text(root: &ConfinedRootDir, path: &Path) -> Result<String, String> {
    let file = match root.open_read(path) {
        Ok(file) => file,
        Err(e) if e.raw_os_error() == Some(libc::EISDIR) => return Err(String::new()),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return missing_file_error(root, path),
        Err(e) => return Err(format!(" {e}")),
    };
    let mut bytes = Vec::new();
    let read = file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|e| format!(" {e}"))?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(format!(
            " the file is larger than {} KiB; split it into smaller files",
            MAX_FILE_BYTES >> 10
        ));
    }
    text::decode(&bytes).map_err(|e| format!("{}: {}", e.position().0, InvalidTextError::MESSAGE))
}

fn missing_file_error(root: &ConfinedRootDir, path: &Path) -> Result<String, String> {
    match root.read_link(path) {
        Ok(target) => Err(format!(
            " the symbolic link to {} does not resolve to a file under runtime/; put the file there",
            target.display()
        )),
        Err(_) => Err(String::new()),
    }
}

/// Converts the path of a metadata file to its list of keys in the metadata tree, by removing the extension
/// from each path component.
fn path_to_keys(path: &Path) -> Vec<String> {
    let extensions = || FORMATS.iter().map(|(extension, _)| *extension).chain([".d"]);
    path.iter()
        .map(|part| {
            let part = part.to_string_lossy();
            let stripped = extensions().find_map(|extension| part.strip_suffix(extension));
            stripped.unwrap_or(&part).to_string()
        })
        .collect()
}

/// Formats the warning for a duplicate key in an object.
fn duplicate_key_warning(key: &str) -> String {
    format!("duplicate key {key:?}; the last value is used")
}

fn parse_plain_text(parse_plain_text: &str) -> Result<(Value, Option<String>), String> {
    Ok((parse_plain_text.into(), None))
}

#[cfg(test)]
mod tests;
