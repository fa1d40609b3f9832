//! Locates the project, which is the nearest ancestor directory that contains a configuration file.

use std::path::{Path, PathBuf};

use crate::vagga::failure::{exit, Failure};

/// Main configuration files in order of preference. Only the first one that exists is used.
const MAIN: [&str; 2] = [".vagga/vagga.yaml", "vagga.yaml"];
/// Configuration files that are local to one checkout, highest precedence first.
const LOCAL: [&str; 3] = [".vagga/local.yaml", ".vagga.local.yaml", "vagga.local.yaml"];

/// Paths that show that vagga has built in a project: the image directory and the symlink to external
/// storage.
const BUILT: [&str; 2] = [".vagga/.roots", ".vagga/.lnk"];

/// Returns the nearest ancestor of `cwd` that has images but no configuration. Returns `None` if a
/// configuration is found first.
pub fn abandoned(cwd: &Path) -> Option<PathBuf> {
    let has = |dir: &Path, names: &[&str]| {
        let mut paths = names.iter().map(|name| dir.join(name));
        paths.any(|path| path.symlink_metadata().is_ok())
    };
    let configured = |dir: &Path| has(dir, &MAIN) || has(dir, &LOCAL);
    let nearest = cwd.ancestors().find(|dir| configured(dir) || has(dir, &BUILT))?;
    (!configured(nearest)).then(|| nearest.to_path_buf())
}

/// The location of a project and of its top-level configuration files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The project directory.
    pub root: PathBuf,
    /// The main configuration file. If `None`, there is at least one local file.
    pub main: Option<PathBuf>,
    /// Existing local configuration files, highest precedence first.
    pub local: Vec<PathBuf>,
    /// Directory that must contain every file the configuration refers to. This is the project directory,
    /// even when a single file is loaded on its own.
    pub top: PathBuf,
}

/// Logs a warning for each of `names` that exists in `dir` with the ignored extension `.yml`, even if the
/// `.yaml` file exists too.
pub fn warn_of_misspelt(dir: &Path, names: &[&str]) {
    for name in names {
        let path = dir.join(name).with_extension("yml");
        if path.symlink_metadata().is_ok() {
            log::warn!("ignoring {path:?}; rename it to {name:?} if vagga should read it");
        }
    }
}

/// Returns the nearest ancestor of `dir` that contains a configuration file.
pub fn top(dir: &Path) -> Option<&Path> {
    let names = MAIN.iter().chain(&LOCAL);
    dir.ancestors()
        .find(|dir| names.clone().any(|name| dir.join(name).exists()))
}

/// Searches `cwd` and its ancestors for the project's configuration files.
///
/// Fails with exit code 126 if there are none.
pub fn find(cwd: &Path) -> Result<Found, Failure> {
    for dir in cwd.ancestors() {
        warn_of_misspelt(dir, &MAIN);
        let existing = |name: &&str| Some(dir.join(name)).filter(|path| path.exists());
        let main = MAIN.iter().find_map(existing);
        let local: Vec<PathBuf> = LOCAL.iter().filter_map(existing).collect();
        if main.is_some() || !local.is_empty() {
            // Each name costs a system call on every start, so check only the local files that users put next
            // to `vagga.yaml`.
            warn_of_misspelt(dir, LOCAL.get(1..).unwrap_or_default());
            return Ok(Found {
                root: dir.to_path_buf(),
                main,
                local,
                top: dir.to_path_buf(),
            });
        }
    }
    let message = format!("no vagga.yaml found in {cwd:?} or its parent directories");
    Err(Failure::new(message)
        .with_exit(exit::CONFIG)
        .with_hint("change to a project directory that contains vagga.yaml, or create the file"))
}
